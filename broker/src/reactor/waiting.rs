//! How long a reactor may sleep, and whether it has come to its end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Reactor;
use crate::shared::LOOK_EVERY;

/// How long a reactor without clients waits for the others to be drained.
const LONGEST_MS: u64 = 1_000;

impl Reactor {
    /// None for as long as nothing happens.
    pub(super) fn patience(&self) -> Option<Duration> {
        if !self.ready.is_empty() || !self.replaying.is_empty() || !self.woken_backlogs.is_empty() {
            return Some(Duration::ZERO);
        }
        let next = self.deadlines.next().map(|next| {
            let left = self.shared.clock.now().millis_until(next);
            Duration::from_millis(left)
        });
        // Nobody says so when other reactors are drained, or the view has what is waited for.
        match self.is_draining || !self.awaiting.is_empty() {
            true => Some(next.map_or(LOOK_EVERY, |next| next.min(LOOK_EVERY))),
            false => next,
        }
    }

    /// Whether all clients have gone, their sessions were left in order, and those of other reactors have left nothing behind for a
    /// group that had members here.
    pub(super) fn is_over(&self) -> bool {
        if !self.is_draining || !self.connections.is_empty() {
            return false;
        }
        let shared = &self.shared;
        let are_drained = shared.drained.load(Ordering::SeqCst) == shared.mailboxes.len();
        let is_leaving = |session| {
            let kept = self.sessions[session].kept.as_ref();
            kept.is_some_and(|kept| kept.is_leaving)
        };
        let has_all = are_drained
            && shared.mailboxes[self.number.index()].is_empty()
            && !self.sessions.keys().into_iter().any(is_leaving);
        // One that has panicked is never drained.
        has_all || self.now >= self.drained.plus_millis(LONGEST_MS)
    }
}
