//! Bounds the offline persistent sessions that a reactor keeps in memory.
//!
//! A session in memory resumes quickly, but costs this node memory and every node a route for each
//! subscription. Only the sessions of the latest disconnects are therefore kept.

use std::collections::VecDeque;
use std::mem;

use crate::shared::Shared;
use crate::state::session::{PersistentSession, SessionEntry};
use crate::state::turn::{Timer, Turn};
use crate::util::ids::SessionHandle;

/// Together with `UNLOAD_INTERVAL_MS`, paces the unloading after a mass disconnect.
const MAX_UNLOADS_PER_TIMER: usize = 512;
const UNLOAD_INTERVAL_MS: u64 = 50;

/// A session and the `connect_seq` of the connection that ended. The entry is stale if the session
/// has since ended or resumed.
type Disconnect = (SessionHandle, u64);

#[derive(Debug, Default)]
pub(super) struct OfflineSessions {
    /// Oldest first.
    disconnects: VecDeque<Disconnect>,
    is_timer_armed: bool,
}

impl OfflineSessions {
    pub(super) fn push(&mut self, disconnect: Disconnect, limit: usize, turn: &mut Turn) {
        self.disconnects.push_back(disconnect);
        self.arm_timer(limit, turn);
    }

    /// Removes a bounded number of the oldest entries beyond `limit`. Call when the timer fires.
    pub(super) fn take_excess(&mut self, limit: usize, turn: &mut Turn) -> Vec<Disconnect> {
        let count = self.disconnects.len().saturating_sub(limit);
        let excess = self
            .disconnects
            .drain(..count.min(MAX_UNLOADS_PER_TIMER))
            .collect();
        self.is_timer_armed = false;
        self.arm_timer(limit, turn);
        excess
    }

    fn arm_timer(&mut self, limit: usize, turn: &mut Turn) {
        if self.disconnects.len() > limit && !mem::replace(&mut self.is_timer_armed, true) {
            turn.set_timer_in(UNLOAD_INTERVAL_MS, Timer::Unload);
        }
    }
}

/// One reactor's part of `mqtt.max_offline_sessions`.
pub(super) fn limit(shared: &Shared) -> usize {
    shared.limits.key(|mqtt| mqtt.max_offline_sessions) as usize / shared.mailboxes.len()
}

/// Whether the cluster state has everything that another node would need to resume the session.
pub(super) fn is_fully_stored(entry: &SessionEntry) -> bool {
    let persistent = entry.persistent.as_deref();
    persistent.is_some_and(PersistentSession::is_stored)
        && entry.connection.is_none()
        && !entry.is_reclaiming
        && !entry.has_stored_will
        && entry.session.volatile_messages() == 0
}
