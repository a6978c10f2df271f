//! The end of one shard of the log, as far as this node has read it for all its clients.
//!
//! ```text
//! Question ──> a core ──> Round ──> every reactor: sessions that read along get their messages
//!    ^                                        |
//!    `───────────── when all are done <───────'   and those that have caught up join them
//! ```
//!
//! One question is held back until there is something that some client wants. Each reactor says
//! when it has handed out the answer, so nothing piles up here.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{LogRead, MessageBatch};

/// Who is no further behind may read along.
const NEAR: u64 = 1_024;
/// Questions that wait at a core. Another one is asked in place of the last if a session wants to
/// read along that the last one did not know of.
const MOST_UNANSWERED: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// All reactors have handed out what comes before it. None while nobody knows the end.
    next: Option<Offset>,
    /// What has to be known of this node's clients.
    known: Revision,
    /// The first message that those want who are to read along from now on.
    wish: Option<Offset>,
    /// Of the last question.
    round: u64,
    /// Whether the last question waits for an answer that nobody holds back.
    is_urgent: bool,
    unanswered: usize,
    /// Reactors that have not handed out the last answer.
    busy: usize,
    /// The last answer was for those who are behind: the others have their turn.
    has_helped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchRequest {
    round: u64,
    pub(crate) from: Offset,
    pub(crate) known: Revision,
    /// A session waits for it, also if there is nothing.
    pub(crate) is_urgent: bool,
}

/// What has come to the shard, for all reactors.
#[derive(Debug)]
pub(crate) struct TailBatch {
    pub(crate) shard: u8,
    question: FetchRequest,
    pub(crate) portion: MessageBatch,
    /// With it, whoever reads along has all before that message.
    pub(crate) reach: Offset,
}

/// What follows from an answer.
#[derive(Debug)]
pub(crate) enum FetchOutcome {
    /// Another question was asked meanwhile.
    Nothing,
    /// Another question was asked meanwhile, and there is room for one more that somebody waits for.
    Ask(FetchRequest),
    /// It is known where the shard ends, and what is to be asked next.
    End(FetchRequest),
    Round(TailBatch),
}

impl TailBatch {
    /// Whether it has all that a session wants which has all before that message, and is served
    /// here since that entry.
    pub(crate) fn covers(&self, next: Offset, since: Revision) -> bool {
        self.question.from <= next && self.question.known >= since
    }

    /// Whether it has brought anybody further.
    pub(crate) fn is_progress(&self) -> bool {
        !self.portion.is_empty() || self.portion.next > self.question.from
    }

    /// Whether it says no more than that there is nothing: at that core, which may know less than
    /// others.
    pub(crate) fn is_idle(&self) -> bool {
        self.question.is_urgent && self.portion.is_empty()
    }
}

impl Tail {
    /// Where the shard ends, or ended a moment ago.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.lock().next
    }

    /// The first question, if it has not been asked.
    pub(crate) fn begin(&self) -> Option<FetchRequest> {
        let mut state = self.lock();
        (state.round == 0).then(|| state.ask(LogRead::END, false))
    }

    /// Whether a session that has all before that message should read along.
    pub(crate) fn is_near(&self, next: Offset) -> bool {
        let end = self.lock().next.unwrap_or_default();
        end.get().saturating_sub(next.get()) <= NEAR
    }

    /// A session is to read along. Returns what has to be asked for it at once: nothing while others
    /// are about to get an answer.
    pub(crate) fn join(&self, next: Offset, since: Revision) -> Option<FetchRequest> {
        let mut state = self.lock();
        state.wish(next);
        state.known = state.known.max(since);
        let may_ask = state.next.is_some() && state.unanswered < MOST_UNANSWERED;
        (may_ask && state.is_held_back()).then(|| state.ask_next())
    }

    /// None stands for no answer: it is asked again.
    pub(crate) fn on_answer(
        &self,
        shard: u8,
        question: FetchRequest,
        portion: Option<MessageBatch>,
        reactors: usize,
    ) -> FetchOutcome {
        let mut state = self.lock();
        state.unanswered -= 1;
        if question.round != state.round {
            return match state.is_held_back() && state.wish.is_some() {
                true => FetchOutcome::Ask(state.ask_next()),
                false => FetchOutcome::Nothing,
            };
        }
        state.is_urgent = false;
        let portion = portion.unwrap_or_else(|| MessageBatch::nothing(question.from));
        if question.from == LogRead::END {
            if portion.next != LogRead::END {
                state.advance(portion.next);
            }
            return FetchOutcome::End(state.ask_next());
        }
        state.has_helped = state.next > Some(portion.next);
        let reach = state.advance(portion.next);
        state.busy = reactors;
        FetchOutcome::Round(TailBatch {
            shard,
            question,
            portion,
            reach,
        })
    }

    /// A reactor has handed out the last answer. The last one gets the next question.
    pub(crate) fn finish(&self) -> Option<FetchRequest> {
        let mut state = self.lock();
        state.busy -= 1;
        (state.busy == 0).then(|| state.ask_next())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it is held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Whoever is behind does not have the others wait.
    fn advance(&mut self, next: Offset) -> Offset {
        let next = self.next.map_or(next, |before| before.max(next));
        self.next = Some(next);
        next
    }

    /// Whether the last question is answered only when there is something.
    const fn is_held_back(&self) -> bool {
        self.busy == 0 && !self.is_urgent
    }

    fn wish(&mut self, from: Offset) {
        self.wish = Some(self.wish.map_or(from, |wish| wish.min(from)));
    }

    fn ask_next(&mut self) -> FetchRequest {
        let next = self.next.unwrap_or(LogRead::END);
        if std::mem::take(&mut self.has_helped) {
            // In a storm, somebody is behind all the time.
            return self.ask(next, self.wish.is_some());
        }
        let wish = self.wish.take();
        let from = wish.map_or(next, |wish| wish.min(next));
        self.ask(from, wish.is_some())
    }

    fn ask(&mut self, from: Offset, is_urgent: bool) -> FetchRequest {
        self.round += 1;
        self.unanswered += 1;
        self.is_urgent = is_urgent;
        FetchRequest {
            round: self.round,
            from,
            known: self.known,
            is_urgent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u64) -> Offset {
        Offset::new(number)
    }

    fn portion(next: u64) -> Option<MessageBatch> {
        Some(MessageBatch::nothing(at(next)))
    }

    fn begun(end: u64) -> (Tail, FetchRequest) {
        let tail = Tail::default();
        let first = tail.begin().unwrap();
        assert!(tail.begin().is_none());
        assert_eq!((first.from, tail.end()), (LogRead::END, None));
        let FetchOutcome::End(next) = tail.on_answer(0, first, portion(end), 2) else {
            panic!("the end was asked for");
        };
        assert_eq!((next.from, tail.end()), (at(end), Some(at(end))));
        (tail, next)
    }

    #[test]
    fn the_next_is_asked_when_all_have_handed_out_the_last() {
        let (tail, question) = begun(7);
        let FetchOutcome::Round(round) = tail.on_answer(0, question, portion(9), 2) else {
            panic!("the last question was answered");
        };
        assert!(round.covers(at(7), Revision::default()));
        assert!(!round.covers(at(6), Revision::default()));
        assert_eq!(tail.finish(), None);
        assert_eq!(tail.finish().unwrap().from, at(9));
    }

    #[test]
    fn who_joins_is_asked_for_at_once() {
        let (tail, held_back) = begun(100);
        let question = tail.join(at(90), Revision::new(5)).unwrap();
        assert_eq!((question.from, question.known), (at(90), Revision::new(5)));
        assert!(matches!(
            tail.on_answer(0, held_back, portion(101), 1),
            FetchOutcome::Nothing
        ));
        let FetchOutcome::Round(round) = tail.on_answer(0, question, portion(101), 1) else {
            panic!("the last question was answered");
        };
        assert!(round.covers(at(90), Revision::new(5)));
        assert!(!round.covers(at(90), Revision::new(6)));
        // While it is handed out, nothing is asked.
        assert_eq!(tail.join(at(95), Revision::new(6)), None);
        let next = tail.finish().unwrap();
        assert_eq!((next.from, next.known), (at(95), Revision::new(6)));
    }

    #[test]
    fn who_joins_waits_for_others_and_not_for_news() {
        let (tail, held_back) = begun(100);
        let first = tail.join(at(90), Revision::default()).unwrap();
        assert_eq!(tail.join(at(80), Revision::default()), None);
        let FetchOutcome::Round(round) = tail.on_answer(0, first, portion(95), 1) else {
            panic!("the last question was answered");
        };
        // Nobody who has no more than that reads along.
        assert_eq!((round.portion.next, round.reach), (at(95), at(100)));
        let next = tail.finish().unwrap();
        // The others go on from where they were.
        assert_eq!((next.from, next.is_urgent), (at(100), true));
        assert_eq!(tail.join(at(99), Revision::default()), None);
        assert!(matches!(
            tail.on_answer(0, next, portion(100), 1),
            FetchOutcome::Round(_)
        ));
        let next = tail.finish().unwrap();
        assert_eq!((next.from, next.is_urgent), (at(80), true));
        assert!(matches!(
            tail.on_answer(0, held_back, portion(100), 1),
            FetchOutcome::Nothing
        ));
    }

    #[test]
    fn a_storm_is_asked_for_a_few_times() {
        let (tail, first) = begun(100);
        let join = || tail.join(at(99), Revision::default());
        while let Some(question) = join() {
            assert!(matches!(
                tail.on_answer(0, question, portion(100), 1),
                FetchOutcome::Round(_)
            ));
            tail.finish().unwrap();
        }
        assert_eq!(tail.lock().unanswered, MOST_UNANSWERED);
        // Whoever has found no room gets the next.
        let answered = tail.on_answer(0, first, portion(100), 1);
        assert!(matches!(answered, FetchOutcome::Ask(next) if next.from == at(99)));
    }

    #[test]
    fn what_is_not_answered_is_asked_again() {
        let tail = Tail::default();
        let first = tail.begin().unwrap();
        let FetchOutcome::End(again) = tail.on_answer(0, first, None, 2) else {
            panic!("the end was asked for");
        };
        assert_eq!((again.from, tail.end()), (LogRead::END, None));
        let (tail, question) = begun(7);
        let FetchOutcome::Round(round) = tail.on_answer(0, question, None, 1) else {
            panic!("the last question was answered");
        };
        assert!(round.portion.is_empty());
        assert_eq!(tail.finish().unwrap().from, at(7));
    }
}
