//! Decides how long the next poll of a reactor (broker thread) may block, and when its event loop
//! exits during shutdown. At shutdown, each reactor *drains*: it disconnects its clients.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Reactor;
use crate::shared::POLL_INTERVAL;

/// How long a reactor without connections waits for the other conditions in `is_finished`, counted
/// from when it started to drain.
const MAX_DRAIN_WAIT_MS: u64 = 1_000;

impl Reactor {
    /// Returns `None` to block until an event arrives.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        // Do not block if work is left: unread socket data (`readable`), retained messages to send
        // to new subscribers (`scheduled_replays`), or received packets that had to wait and may
        // now be able to proceed (`woken_backlogs`).
        if !self.readable.is_empty()
            || !self.scheduled_replays.is_empty()
            || !self.woken_backlogs.is_empty()
        {
            return Some(Duration::ZERO);
        }
        let next_timer = self.deadlines.next_deadline().map(|next_timer| {
            let remaining_ms = self.shared.clock.now().millis_until(next_timer);
            Duration::from_millis(remaining_ms)
        });
        // Wake up periodically while waiting for something that no event signals: for the other
        // reactors to drain, or for a retained message that a replay needs to reach this node's
        // copy of the cluster state.
        match self.is_draining || !self.blocked_replays.is_empty() {
            true => {
                Some(next_timer.map_or(POLL_INTERVAL, |next_timer| next_timer.min(POLL_INTERVAL)))
            }
            false => next_timer,
        }
    }

    /// Whether the event loop can exit: all connections are closed, persistent sessions have been
    /// marked offline, and no other reactor can still put a shared-subscription message into this
    /// one's mailbox (event queue).
    pub(super) fn is_finished(&self) -> bool {
        if !self.is_draining || !self.connections.is_empty() {
            return false;
        }
        let shared = &self.shared;
        let all_drained = shared.drained_reactors.load(Ordering::SeqCst) == shared.mailboxes.len();
        // Whether the session's client has disconnected but the cluster has not been told yet.
        let is_leaving = |session| {
            let persistent = self.sessions[session].persistent.as_ref();
            persistent.is_some_and(|persistent| persistent.is_going_offline)
        };
        let is_idle = all_drained
            && shared.mailboxes[self.number.index()].is_empty()
            && !self.sessions.keys().into_iter().any(is_leaving);
        // The timeout covers a reactor that has panicked and so never drains.
        is_idle || self.now >= self.drain_started_at.plus_millis(MAX_DRAIN_WAIT_MS)
    }
}
