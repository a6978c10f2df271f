//! Bounds the offline persistent sessions that a reactor keeps in memory.
//!
//! A session in memory resumes quickly, but costs this node memory and every node a route for each
//! subscription. Only the sessions of the latest disconnects are therefore kept. It also costs the
//! tail some work for each of its messages, so a fleet that shares a busy filter is not kept either.

use std::collections::{BTreeMap, VecDeque};
use std::{iter, mem};

use crate::shared::Shared;
use crate::state::session::{PersistentSession, SessionEntry};
use crate::state::turn::{Timer, Turn};
use crate::util::ids::{SessionHandle, SessionKey};

/// Together with `UNLOAD_INTERVAL_MS`, paces the unloading after a mass disconnect.
const MAX_UNLOADS_PER_TIMER: usize = 512;
const UNLOAD_INTERVAL_MS: u64 = 50;
/// Bounds the work of one timer. The turn's budget cannot, because the tail may always use it up.
pub(super) const MAX_FILTERS_PER_TIMER: usize = 4_096;

/// A session and the `connect_seq` of the connection that ended. The entry is stale if the session
/// has since ended or resumed.
pub(super) type Disconnect = (SessionHandle, u64);

#[derive(Debug, Default)]
pub(super) struct OfflineSessions {
    /// Oldest first.
    disconnects: VecDeque<Disconnect>,
    /// The sessions that are to be unloaded whatever the limit.
    backlogged: BTreeMap<SessionKey, Disconnect>,
    is_timer_armed: bool,
}

impl OfflineSessions {
    pub(super) fn push(&mut self, disconnect: Disconnect, limit: usize, turn: &mut Turn) {
        self.disconnects.push_back(disconnect);
        self.arm_timer(limit, turn);
    }

    pub(super) fn push_backlogged(
        &mut self,
        disconnect: Disconnect,
        limit: usize,
        turn: &mut Turn,
    ) {
        let (session, _) = disconnect;
        self.backlogged.insert(session.key, disconnect);
        self.arm_timer(limit, turn);
    }

    /// Removes a bounded number of the sessions with a backlog.
    pub(super) fn take_backlogged(&mut self) -> Vec<Disconnect> {
        let entries = iter::from_fn(|| self.backlogged.pop_first());
        let taken = entries.take(MAX_UNLOADS_PER_TIMER);
        taken.map(|(_, disconnect)| disconnect).collect()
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
        let has_work = self.disconnects.len() > limit || !self.backlogged.is_empty();
        if has_work && !mem::replace(&mut self.is_timer_armed, true) {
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
