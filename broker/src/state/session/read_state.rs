//! How a persistent session reads one shard of the message log.
//!
//! The node's *tail* passes the newest messages to all sessions. A session that is behind ignores
//! them, and uses catch-up reads until it has passed every message that the tail will not bring.
//!
//! ```text
//! connect --> catching up --(covered by the tail, and past `tail_from`)--> tailing
//!                  ^                                                          |
//!                  `------------------- session's queue was full -------------'
//! ```

use quorate_model::ids::Offset;

/// Whether a session reads the log at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The client is offline, or this node has just claimed the session.
    Stopped,
    /// The session's outbound queue is full.
    Paused,
    Active,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadState {
    /// The session has had all messages before this offset. While it is tailing, it has also had
    /// those that the reactor has dispatched.
    next: Offset,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Tailing,
    CatchingUp {
        /// The tail has passed, or may have left out, the session's messages before this offset.
        tail_from: Offset,
        /// Whether the tail leaves out none from `tail_from` on.
        is_covered: bool,
    },
}

impl ReadState {
    /// A session at offset `next` that the tail may not know yet.
    pub(crate) const fn catching_up(next: Offset) -> Self {
        let mode = Mode::CatchingUp {
            tail_from: next,
            is_covered: false,
        };
        Self { next, mode }
    }

    /// A session that follows the tail from the shard's beginning.
    pub(crate) const fn tailing() -> Self {
        Self {
            next: Offset::new(0),
            mode: Mode::Tailing,
        }
    }

    pub(crate) const fn is_tailing(self) -> bool {
        matches!(self.mode, Mode::Tailing)
    }

    /// Returns the offset of the next message to read. `dispatched` is the offset up to which the
    /// reactor has dispatched the shard's tail.
    pub(crate) fn next_offset(self, dispatched: Offset) -> Offset {
        match self.mode {
            Mode::Tailing => self.next.max(dispatched),
            Mode::CatchingUp { .. } => self.next,
        }
    }

    /// Whether the session may have a message that only a catch-up read can bring.
    pub(crate) fn has_gap(self) -> bool {
        matches!(self.mode, Mode::CatchingUp { tail_from, .. } if self.next < tail_from)
    }

    /// Records that the tail has all of the session's messages from offset `from` on.
    pub(crate) fn cover(&mut self, from: Offset) {
        if let Mode::CatchingUp {
            tail_from,
            is_covered: false,
        } = self.mode
        {
            self.mode = Mode::CatchingUp {
                tail_from: tail_from.max(from),
                is_covered: true,
            };
        }
    }

    /// Handles a message of the tail, and returns whether the session is to get it from there.
    /// The session must have been offered all earlier ones.
    pub(crate) fn on_tail_message(&mut self, offset: Offset) -> bool {
        match &mut self.mode {
            // A catch-up read may have been ahead of the tail.
            Mode::Tailing if offset < self.next => false,
            Mode::Tailing => {
                self.next = offset;
                true
            }
            Mode::CatchingUp { tail_from, .. } => {
                *tail_from = offset.next().max(*tail_from);
                false
            }
        }
    }

    /// Records that the session has taken the message at `offset` from the tail. The reactor's
    /// `dispatched` does not show that while it waits for a broadcast.
    pub(crate) fn pass(&mut self, offset: Offset) {
        assert!(self.is_tailing(), "a lagging session has read the tail");
        self.next = offset.next();
    }

    /// Records that catch-up reads have brought all messages before `next`.
    pub(crate) fn advance(&mut self, next: Offset) {
        assert!(!self.is_tailing(), "a tailing session has caught up");
        self.next = self.next.max(next);
    }

    /// Starts tailing, if that leaves no gap. Returns whether it has.
    pub(crate) fn try_join_tail(&mut self) -> bool {
        let is_covered = matches!(self.mode, Mode::CatchingUp { is_covered, .. } if is_covered);
        let can_join = is_covered && !self.has_gap();
        if can_join {
            self.mode = Mode::Tailing;
        }
        can_join
    }

    /// Stops tailing, if the session was. It has had what the reactor has `dispatched`.
    pub(crate) fn leave_tail(&mut self, dispatched: Offset) {
        if self.is_tailing() {
            self.next = self.next_offset(dispatched);
            self.mode = Mode::CatchingUp {
                tail_from: self.next,
                is_covered: true,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_joins_the_tail_once_it_has_passed_what_the_tail_has_skipped() {
        let mut state = ReadState::catching_up(Offset::new(0));
        state.advance(Offset::new(10));
        assert!(!state.has_gap() && !state.try_join_tail());
        state.cover(Offset::new(12));
        assert!(state.has_gap() && !state.try_join_tail());
        assert!(!state.on_tail_message(Offset::new(15)));
        state.advance(Offset::new(15));
        assert!(!state.try_join_tail());
        state.advance(Offset::new(20));
        assert!(state.try_join_tail());
        assert!(!state.on_tail_message(Offset::new(19)));
        assert!(state.on_tail_message(Offset::new(20)));
    }

    #[test]
    fn session_that_leaves_the_tail_continues_where_it_was() {
        for (dispatched, next) in [(3, 5), (9, 9)] {
            let mut state = ReadState::catching_up(Offset::new(5));
            state.cover(Offset::new(0));
            assert!(state.try_join_tail());
            state.leave_tail(Offset::new(dispatched));
            assert_eq!(state.next_offset(Offset::new(99)), Offset::new(next));
            assert!(state.try_join_tail());
        }
    }
}
