//! Paces the ends of the connections that clients have dropped, or on which they have gone silent.
//!
//! Each costs up to four commands, and backpressure cannot slow a client that has gone. Without
//! pacing, a mass disconnect would queue millions of commands ahead of every CONNECT. A reactor
//! therefore ends a *round* of connections, and starts the next once those commands have been
//! submitted. Until its round, a connection is like one whose loss has not been detected yet.

use std::collections::VecDeque;

use crate::internode::proposals::Proposals;
use crate::util::ids::ConnectionKey;

/// The sum of all reactors' rounds. Their commands fill half of the proposal queue.
const ROUND_PER_NODE: usize = 2_048;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Hangup {
    /// The socket was closed or has failed.
    Closed,
    /// The keep-alive has run out, as it does for a whole fleet in a network outage.
    TimedOut,
}

#[derive(Debug)]
pub(crate) struct Hangups {
    round_len: usize,
    ended_in_round: usize,
    /// The position in the proposal queue that the next round waits for.
    round_end: Option<u64>,
    /// Oldest first. A connection is listed at most once, and may have closed since.
    waiting: VecDeque<(ConnectionKey, Hangup)>,
}

impl Hangups {
    pub(crate) const fn new(reactors: usize) -> Self {
        Self {
            round_len: ROUND_PER_NODE.div_ceil(reactors),
            ended_in_round: 0,
            round_end: None,
            waiting: VecDeque::new(),
        }
    }

    /// Whether another connection may end now.
    pub(crate) fn has_room(&self, proposals: &Proposals) -> bool {
        self.round_end
            .is_none_or(|end| proposals.has_submitted(end))
    }

    /// Whether a new hangup must queue.
    pub(crate) fn must_wait(&self, proposals: &Proposals) -> bool {
        self.has_waiting() || !self.has_room(proposals)
    }

    /// Call this after the connection's commands have been queued.
    pub(crate) fn record_end(&mut self, proposals: &Proposals) {
        self.round_end = None;
        self.ended_in_round += 1;
        if self.ended_in_round == self.round_len {
            self.ended_in_round = 0;
            self.round_end = Some(proposals.end_position());
        }
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn push(&mut self, key: ConnectionKey, hangup: Hangup) {
        self.waiting.push_back((key, hangup));
    }

    pub(crate) fn pop(&mut self) -> Option<(ConnectionKey, Hangup)> {
        let oldest = self.waiting.pop_front()?;
        if self.waiting.is_empty() {
            // Free the capacity left over from a burst.
            self.waiting = VecDeque::new();
        }
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::session::client_id::ClientId;
    use quorate_model::state::command::Command;

    use super::*;
    use crate::internode::proposals::Continuation;
    use crate::runtime::fixture::{Fixture, epoch};

    fn propose(fixture: &mut Fixture) {
        let release = Command::Release {
            client: ClientId::new("a").unwrap(),
            epoch: epoch(1),
        };
        fixture.turn.propose(release, Continuation::Nothing);
    }

    #[test]
    fn round_waits_for_the_previous_one_but_not_for_later_commands() {
        let mut fixture = Fixture::new();
        let mut hangups = Hangups::new(ROUND_PER_NODE / 2);
        for _ in 0..2 {
            assert!(hangups.has_room(&fixture.shared.proposals));
            propose(&mut fixture);
            hangups.record_end(&fixture.shared.proposals);
        }
        assert!(!hangups.has_room(&fixture.shared.proposals));
        assert_eq!(fixture.proposed().len(), 2);
        propose(&mut fixture);
        assert!(hangups.has_room(&fixture.shared.proposals));
    }
}
