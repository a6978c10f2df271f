//! Until when this node may serve. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_model::ids::Revision;
use tokio::time::Instant;

/// Questions that follow each other faster count as the first of them: under load there are
/// thousands a second, and the leader hears of one.
const APART: Duration = Duration::from_millis(10);

/// A lease is renewed by a question that the leader has heard of, and lasts from the moment
/// at which that was asked. It counts once this node has heeded all that was decided before it
/// was granted: others may have got this node's clients while it was silent.
#[derive(Debug)]
pub(crate) struct Lease {
    duration: Duration,
    /// By their numbers, the oldest first.
    asked: VecDeque<(u64, Instant)>,
    next: u64,
    /// Until when, and what has to be heeded first.
    granted: Option<(Instant, Revision)>,
    /// The last question that the leader is known to have heard of.
    heard: u64,
    until: Option<Instant>,
}

impl Lease {
    pub(crate) fn new(duration: Duration) -> Self {
        Self {
            duration,
            asked: VecDeque::new(),
            next: 0,
            granted: None,
            heard: 0,
            until: None,
        }
    }

    /// A question is about to be asked.
    pub(crate) fn ask(&mut self, now: Instant) -> u64 {
        let useless = self
            .asked
            .partition_point(|(_, at)| *at + self.duration <= now);
        self.asked.drain(..useless);
        if let Some((number, at)) = self.asked.back()
            && now < *at + APART
        {
            return *number;
        }
        self.next += 1;
        self.asked.push_back((self.next, now));
        self.next
    }

    /// The leader had heard of the question `leased` when the core was at `end`, or before, and
    /// this node has `heeded` so much.
    pub(crate) fn hear(&mut self, leased: Option<u64>, end: Revision, heeded: Revision) {
        self.heard = self.heard.max(leased.unwrap_or_default());
        // One that waits is not replaced by a later one: it could go on so for ever.
        if self.granted.is_none() {
            self.granted = leased
                .and_then(|question| self.take(question))
                .map(|asked| (asked + self.duration, end));
        }
        if let Some((until, _)) = self.granted.take_if(|(_, needed)| *needed <= heeded) {
            self.until = Some(until);
        }
    }

    /// When that was asked; none if it is old news.
    fn take(&mut self, question: u64) -> Option<Instant> {
        let place = self
            .asked
            .binary_search_by_key(&question, |(number, _)| *number);
        let (_, at) = self.asked.drain(..=place.ok()?).next_back()?;
        Some(at)
    }

    pub(crate) const fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) const fn heard(&self) -> u64 {
        self.heard
    }

    /// This life is over, or this view, and the lease with it.
    pub(crate) fn end(&mut self) {
        self.asked.clear();
        self.granted = None;
        self.until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(5_500);
    const SOME: Revision = Revision::new(5);

    #[test]
    fn it_lasts_from_the_question_that_the_leader_has_heard() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut lease = Lease::new(LEASE);
        let first = lease.ask(at(0));
        let second = lease.ask(at(100));
        assert_eq!(lease.ask(at(105)), second);
        let third = lease.ask(at(200));
        lease.hear(None, SOME, SOME);
        assert_eq!(lease.until(), None);
        lease.hear(Some(second), SOME, SOME);
        assert_eq!(lease.until(), Some(at(100) + LEASE));
        // Old news, and questions that were never asked, change nothing.
        lease.hear(Some(first), SOME, SOME);
        lease.hear(Some(third + 5), SOME, SOME);
        assert_eq!(lease.until(), Some(at(100) + LEASE));
        lease.end();
        assert_eq!(lease.until(), None);
        let fourth = lease.ask(at(300));
        assert!(fourth > third);
        lease.hear(Some(fourth), SOME, SOME);
        assert_eq!(lease.until(), Some(at(300) + LEASE));
    }

    #[test]
    fn it_counts_when_all_is_heeded_that_came_before() {
        let start = Instant::now();
        let mut lease = Lease::new(LEASE);
        let first = lease.ask(start);
        lease.hear(Some(first), Revision::new(9), Revision::new(7));
        assert_eq!(lease.until(), None);
        // The core goes on faster than this node, and the leader hears of it again.
        let second = lease.ask(start + APART);
        lease.hear(Some(second), Revision::new(12), Revision::new(8));
        assert_eq!(lease.until(), None);
        lease.hear(Some(second), Revision::new(13), Revision::new(9));
        assert_eq!(lease.until(), Some(start + LEASE));
        lease.hear(Some(second), Revision::new(13), Revision::new(13));
        assert_eq!(lease.until(), Some(start + APART + LEASE));
    }

    #[test]
    fn many_questions_are_remembered_until_they_are_of_no_use() {
        let start = Instant::now();
        let mut lease = Lease::new(LEASE);
        let first = lease.ask(start);
        for step in 0..50_000 {
            lease.ask(start + step * Duration::from_micros(100));
        }
        assert!(lease.asked.len() <= 501);
        lease.hear(Some(first), SOME, SOME);
        assert_eq!(lease.until(), Some(start + LEASE));
        lease.ask(start + 2 * LEASE);
        assert_eq!(lease.asked.len(), 1);
    }
}
