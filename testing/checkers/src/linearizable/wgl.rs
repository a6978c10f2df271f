//! The Wing and Gong linearizability search, with Lowe's memoisation.
//!
//! The search walks calls and returns in time order and tries to linearize each pending call. On
//! reaching the return of a call that is not yet linearized, it backtracks. Each pair of
//! (linearized calls, state) is visited only once.

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use super::{Span, Specification};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No linearization exists. The string describes where the longest attempt failed.
    Violation(String),
    /// The search reached its iteration limit, so the result is inconclusive.
    Exhausted,
}

/// Searches for a linearization of `spans`, giving up after `max_iterations`. Each iteration
/// examines one call or return.
pub fn check<S: Specification>(
    specification: &S,
    spans: &[Span<S::Step>],
    max_iterations: usize,
) -> Verdict {
    let mut search = Search::new(specification, spans);
    for _ in 0..max_iterations {
        match search.advance() {
            Progress::Continue => {}
            Progress::Linearized => return Verdict::Linearizable,
            Progress::Stuck => return Verdict::Violation(search.describe_failure()),
        }
    }
    Verdict::Exhausted
}

enum Progress {
    Continue,
    Linearized,
    Stuck,
}

/// A call or return in the doubly linked list of operations that are not yet linearized.
#[derive(Debug, Clone, Copy)]
struct Event {
    /// Index of the operation in `Search::spans`.
    span: usize,
    is_call: bool,
    previous: usize,
    next: usize,
}

/// Index of the list's sentinel node.
const HEAD: usize = 0;

struct Search<'a, S: Specification> {
    specification: &'a S,
    spans: &'a [Span<S::Step>],
    events: Vec<Event>,
    /// For each span, the index of its return in `events`, if it has one.
    returns: Vec<Option<usize>>,
    /// For each span, the index of its call in `events`.
    calls: Vec<usize>,
    /// Index in `events` of the next event to examine.
    cursor: usize,
    /// The state after applying the spans on `stack`.
    state: S::State,
    /// Bitset of the spans that are currently linearized.
    linearized: Vec<u64>,
    /// Number of spans that have a return and are not yet linearized. The search succeeds when it
    /// reaches zero, because the other spans need not take effect.
    remaining_returns: usize,
    /// The linearized spans in order, each with the state before it.
    stack: Vec<(usize, S::State)>,
    /// The (`linearized`, `state`) pairs that have already been explored.
    visited: HashSet<(Vec<u64>, S::State), FixedState>,
    /// Number of spans that the longest failed attempt had linearized.
    max_depth: usize,
    /// The span that blocked the longest attempt, and the state at that point.
    deepest_failure: Option<(usize, S::State)>,
}

impl<'a, S: Specification> Search<'a, S> {
    fn new(specification: &'a S, spans: &'a [Span<S::Step>]) -> Self {
        // Each element is (time, is a return, span index).
        let mut order: Vec<(u64, bool, usize)> = Vec::with_capacity(spans.len() * 2);
        for (index, span) in spans.iter().enumerate() {
            order.push((span.invoked, false, index));
            if let Some(completed) = span.completed {
                assert!(
                    span.invoked <= completed,
                    "span completes before it is invoked"
                );
                order.push((completed, true, index));
            }
        }
        // At equal times calls sort before returns, so touching intervals count as concurrent.
        order.sort_unstable();

        let mut events = vec![Event {
            span: usize::MAX,
            is_call: false,
            previous: HEAD,
            next: HEAD,
        }];
        let mut calls = vec![HEAD; spans.len()];
        let mut returns = vec![None; spans.len()];
        for (_, is_return, span) in order {
            let position = events.len();
            events[position - 1].next = position;
            events.push(Event {
                span,
                is_call: !is_return,
                previous: position - 1,
                next: HEAD,
            });
            if is_return {
                returns[span] = Some(position);
            } else {
                calls[span] = position;
            }
        }
        let last = events.len() - 1;
        events[HEAD].previous = last;
        Self {
            specification,
            spans,
            cursor: events[HEAD].next,
            events,
            remaining_returns: returns.iter().flatten().count(),
            returns,
            calls,
            state: specification.initial(),
            linearized: vec![0; spans.len().div_ceil(64)],
            stack: Vec::new(),
            visited: HashSet::with_hasher(FixedState::default()),
            max_depth: 0,
            deepest_failure: None,
        }
    }

    fn advance(&mut self) -> Progress {
        if self.remaining_returns == 0 {
            return Progress::Linearized;
        }
        // While returns remain, the walk reaches one before the end of the list.
        assert_ne!(
            self.cursor, HEAD,
            "reached the end of the list while returns remain"
        );
        let event = self.events[self.cursor];
        if event.is_call {
            self.try_call(event);
            return Progress::Continue;
        }
        // This operation returns without having been linearized, so the current attempt has failed.
        self.record_failure(event.span);
        self.backtrack()
    }

    /// Makes this call the next operation of the linearization, if the specification allows it and
    /// the result has not been explored yet. Otherwise moves on to the next event.
    fn try_call(&mut self, event: Event) {
        let step = &self.spans[event.span].step;
        if let Some(state) = self.specification.apply(&self.state, step) {
            self.toggle_linearized(event.span);
            if self
                .visited
                .insert((self.linearized.clone(), state.clone()))
            {
                let previous_state = std::mem::replace(&mut self.state, state);
                self.stack.push((event.span, previous_state));
                self.lift(event.span);
                self.cursor = self.events[HEAD].next;
                return;
            }
            self.toggle_linearized(event.span);
        }
        self.cursor = event.next;
    }

    /// Undoes the most recently linearized call and resumes the walk just after it.
    fn backtrack(&mut self) -> Progress {
        let Some((span, state)) = self.stack.pop() else {
            return Progress::Stuck;
        };
        self.state = state;
        self.toggle_linearized(span);
        self.unlift(span);
        self.cursor = self.events[self.calls[span]].next;
        Progress::Continue
    }

    fn toggle_linearized(&mut self, span: usize) {
        self.linearized[span / 64] ^= 1 << (span % 64);
    }

    /// Removes the call and return of `span` from the list.
    fn lift(&mut self, span: usize) {
        self.unlink(self.calls[span]);
        if let Some(position) = self.returns[span] {
            self.unlink(position);
            self.remaining_returns -= 1;
        }
    }

    /// Reverses `lift`.
    fn unlift(&mut self, span: usize) {
        if let Some(position) = self.returns[span] {
            self.relink(position);
            self.remaining_returns += 1;
        }
        self.relink(self.calls[span]);
    }

    fn unlink(&mut self, position: usize) {
        let Event { previous, next, .. } = self.events[position];
        self.events[previous].next = next;
        self.events[next].previous = previous;
    }

    /// Reverses `unlink`. An unlinked event keeps its own links, which are valid again because
    /// events are relinked in reverse order.
    fn relink(&mut self, position: usize) {
        let Event { previous, next, .. } = self.events[position];
        self.events[previous].next = position;
        self.events[next].previous = position;
    }

    fn record_failure(&mut self, blocked: usize) {
        if self.deepest_failure.is_none() || self.stack.len() > self.max_depth {
            self.max_depth = self.stack.len();
            self.deepest_failure = Some((blocked, self.state.clone()));
        }
    }

    fn describe_failure(&self) -> String {
        let Some((blocked, state)) = &self.deepest_failure else {
            return "no operation could be linearized".to_owned();
        };
        let blocked = &self.spans[*blocked];
        let concurrent: Vec<String> = self
            .spans
            .iter()
            .filter(|span| !span.precedes(blocked) && !blocked.precedes(span))
            .take(8)
            .map(|span| format!("{span:?}"))
            .collect();
        format!(
            "after {} of {} operations the state is {state:?} and {blocked:?} cannot be \
             linearized; concurrent operations: {}",
            self.max_depth,
            self.spans.len(),
            concurrent.join(", "),
        )
    }
}
