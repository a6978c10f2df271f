//! The sessions owned by one reactor (broker thread), indexed by key and by client ID. A client ID
//! has at most one session.
//!
//! To serve a client, a node *claims* its client ID in the Raft-replicated cluster state. It claims
//! the ID again (*reclaims* it) after rejoining the cluster or restoring a snapshot.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::Session;
use quorate_mqtt::time::MonotonicTime;

use crate::authentication::Exchange;
use crate::connection::ConnectionKey;
use crate::filter_set::FilterSet;
use crate::persistent_session::PersistentSession;
use crate::retained_cursor::RetainedCursors;
use crate::slab::Slab;

/// The furthest ahead that a session's timer is set; `arm_timer` explains why.
const MAX_TIMER_DELAY_S: u32 = 600;

/// A session's index in the table. It is reused after the session is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionKey(u32);

/// A session together with what the reactor tracks about it.
#[derive(Debug)]
pub(crate) struct SessionEntry {
    /// The MQTT protocol state machine.
    pub(crate) session: Session,
    /// `None` while the client is offline.
    pub(crate) connection: Option<ConnectionKey>,
    /// The sequence number of the session's latest CONNECT, used to order racing connections.
    pub(crate) connect_seq: u64,
    /// The authenticated user that owns the session; no other user may resume it. `None` for
    /// anonymous clients.
    pub(crate) user: Option<Arc<str>>,
    /// The re-authentication exchange in progress, if any.
    pub(crate) reauthentication: Option<Box<dyn Exchange>>,
    /// The Raft index at which this node claimed ownership of the client ID. The cluster uses it to
    /// tell the current owner from earlier ones.
    pub(crate) epoch: Epoch,
    /// The client ID is being claimed again, so `epoch` is about to change.
    pub(crate) is_reclaiming: bool,
    /// Whether the cluster state holds the client's will under `epoch`.
    pub(crate) has_stored_will: bool,
    /// Present if the session is stored in the cluster state.
    pub(crate) persistent: Option<Box<PersistentSession>>,
    /// Set when a shared subscription's message has to be queued for this session, and cleared when
    /// the queue is empty. Meanwhile, other members of the group are preferred. The time is
    /// refreshed periodically while the client keeps acknowledging messages.
    pub(crate) backlogged_since: Option<MonotonicTime>,
    /// The filters under which the session is registered in the node's subscription table.
    pub(crate) filters: FilterSet,
    /// For each new subscription, how far the sending of retained messages has progressed.
    pub(crate) retained_cursors: Option<Box<RetainedCursors>>,
    /// The deadline of the session's earliest pending timer. The reactor resets it to `NEVER` when
    /// a timer fires.
    pub(crate) next_timer: MonotonicTime,
    /// The *stamp* (a number assigned to each routed message) of the last message that matched this
    /// session. It reveals a second match, so that overlapping subscriptions yield one delivery.
    match_stamp: u32,
    /// This session's position in that message's list of recipients.
    target_index: u32,
}

impl SessionEntry {
    /// Adopts the epoch of a new claim. A persistent session also forgets which cursors (its read
    /// positions in the cluster's message log) it last saved, because the cluster may have rejected
    /// that save under the old epoch.
    pub(crate) fn set_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
        if let Some(persistent) = &mut self.persistent {
            persistent.last_checkpoint.cursors.clear();
        }
    }

    /// Returns the epoch, or `None` while the client ID is being claimed again.
    pub(crate) fn stable_epoch(&self) -> Option<Epoch> {
        (!self.is_reclaiming).then_some(self.epoch)
    }
}

pub(crate) struct SessionTable {
    entries: Slab<SessionEntry>,
    /// The keys of `entries`, hashed by client ID. The IDs are stored only in the entries.
    by_client: HashTable<SessionKey>,
    hasher: FixedState,
    /// The stamp that `next_match_stamp` last returned. Zero is never a message's stamp.
    last_match_stamp: u32,
}

impl SessionTable {
    #[allow(clippy::disallowed_methods, reason = "in-memory table")]
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self {
            entries: Slab::new(),
            by_client: HashTable::new(),
            hasher: FixedState::with_seed(hash_seed),
            last_match_stamp: 0,
        }
    }

    /// # Panics
    /// If the client already has a session.
    pub(crate) fn insert(
        &mut self,
        session: Session,
        epoch: Epoch,
        user: Option<Arc<str>>,
    ) -> SessionKey {
        let hash = self.hasher.hash_one(session.client_id());
        assert!(
            self.find(session.client_id()).is_none(),
            "client already has a session"
        );
        let key = self.entries.insert(SessionEntry {
            session,
            connection: None,
            connect_seq: 0,
            user,
            reauthentication: None,
            epoch,
            is_reclaiming: false,
            backlogged_since: None,
            has_stored_will: false,
            persistent: None,
            filters: FilterSet::new(),
            retained_cursors: None,
            next_timer: MonotonicTime::NEVER,
            match_stamp: 0,
            target_index: 0,
        });
        let key = SessionKey(key);
        let (entries, hasher) = (&self.entries, &self.hasher);
        self.by_client.insert_unique(hash, key, |key| {
            hasher.hash_one(entries[key.0].session.client_id())
        });
        key
    }

    pub(crate) fn find(&self, client_id: &ClientId) -> Option<SessionKey> {
        let hash = self.hasher.hash_one(client_id);
        let has_client_id = |key: &SessionKey| self.entries[key.0].session.client_id() == client_id;
        self.by_client.find(hash, has_client_id).copied()
    }

    pub(crate) fn remove(&mut self, key: SessionKey) -> SessionEntry {
        let entry = self.entries.remove(key.0);
        let hash = self.hasher.hash_one(entry.session.client_id());
        if let Ok(occupied) = self
            .by_client
            .find_entry(hash, |candidate| *candidate == key)
        {
            occupied.remove();
        }
        entry
    }

    pub(crate) fn get(&self, key: SessionKey) -> Option<&SessionEntry> {
        self.entries.get(key.0)
    }

    pub(crate) fn get_mut(&mut self, key: SessionKey) -> Option<&mut SessionEntry> {
        self.entries.get_mut(key.0)
    }

    /// Returns the session's number which, unlike its key, is never reused on this node.
    pub(crate) fn session_number(&self, key: SessionKey) -> SessionNumber {
        self.entries[key.0].session.number()
    }

    pub(crate) fn keys(&self) -> Vec<SessionKey> {
        let keys = self.entries.iter();
        keys.map(|(key, _)| SessionKey(key)).collect()
    }

    /// Returns a stamp that no session carries yet, for routing one message.
    pub(crate) fn next_match_stamp(&mut self) -> u32 {
        self.last_match_stamp = self.last_match_stamp.wrapping_add(1);
        if self.last_match_stamp == 0 {
            // The counter wraps around once in four billion messages. Clear the old stamps, so that
            // none can equal a new one.
            self.entries
                .iter_mut()
                .for_each(|entry| entry.match_stamp = 0);
            self.last_match_stamp = 1;
        }
        self.last_match_stamp
    }

    /// Records that the session is entry `target_index` in the list of recipients of the message
    /// that `stamp` identifies, and returns `None`. If the session has already matched this
    /// message, returns the earlier index instead.
    pub(crate) fn stamp(
        &mut self,
        key: SessionKey,
        stamp: u32,
        target_index: usize,
    ) -> Option<usize> {
        let entry = &mut self.entries[key.0];
        if entry.match_stamp == stamp {
            return Some(entry.target_index as usize);
        }
        entry.match_stamp = stamp;
        entry.target_index = target_index as u32;
        None
    }
}

impl SessionEntry {
    /// Returns the deadline of a timer that the caller must set for the session's next timeout,
    /// such as its keep-alive. Returns `None` if there is no timeout or a pending timer fires soon
    /// enough. The delay is capped because timers cannot be cancelled: a removed session's timer
    /// stays queued until it fires.
    pub(crate) fn arm_timer(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        let timeout = self.session.next_timeout();
        if timeout == MonotonicTime::NEVER {
            return None;
        }
        let deadline = timeout.min(now.plus_seconds(MAX_TIMER_DELAY_S));
        if deadline >= self.next_timer {
            return None;
        }
        self.next_timer = deadline;
        Some(deadline)
    }
}

impl std::ops::Index<SessionKey> for SessionTable {
    type Output = SessionEntry;

    fn index(&self, key: SessionKey) -> &SessionEntry {
        &self.entries[key.0]
    }
}

impl std::ops::IndexMut<SessionKey> for SessionTable {
    fn index_mut(&mut self, key: SessionKey) -> &mut SessionEntry {
        &mut self.entries[key.0]
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use quorate_model::ids::Revision;
    use quorate_mqtt::limits::Limits;
    use quorate_mqtt::packet::Connect;
    use quorate_mqtt::session::ConnectParams;
    use quorate_mqtt::version::Version;

    use super::*;

    const START: MonotonicTime = MonotonicTime::from_millis(1_000);

    /// Returns a session with the given keep-alive, and the time at which it times out.
    fn session(keep_alive_s: u16) -> (Session, MonotonicTime) {
        let mut connect = Connect::new(Version::V5, "client");
        connect.keep_alive_s = keep_alive_s;
        let params = ConnectParams::negotiate(&connect, &Limits::default(), || {
            panic!("the CONNECT has a client ID")
        });
        let session = Session::open(params.unwrap(), SessionNumber(1), START);
        let timeout = session.next_timeout();
        (session, timeout)
    }

    /// Returns the deadlines of all timers set until the keep-alive times out.
    fn timer_deadlines(keep_alive_s: u16) -> Vec<MonotonicTime> {
        let (session, timeout) = session(keep_alive_s);
        // The hash seed and the epoch are arbitrary, and the client is anonymous.
        let mut table = SessionTable::new(7);
        let key = table.insert(session, Epoch::new(Revision::new(1)), None);
        let entry = &mut table[key];
        let mut deadlines = Vec::new();
        let mut now = START;
        while now < timeout
            && let Some(deadline) = entry.arm_timer(now)
        {
            assert!(now < deadline && deadline <= timeout);
            assert_eq!(entry.arm_timer(now), None, "timer was armed twice");
            // Simulate the timer firing.
            entry.next_timer = MonotonicTime::NEVER;
            deadlines.push(deadline);
            now = deadline;
        }
        deadlines
    }

    #[test]
    fn timer_fires_at_keep_alive_timeout() {
        let (_, timeout) = session(60);
        assert_eq!(timer_deadlines(60), [timeout]);
        assert_eq!(timer_deadlines(0), []);
    }

    /// If timers were not capped, a client that keeps reconnecting with new sessions would pile up
    /// stale timers.
    #[test]
    fn long_timeout_is_split_into_bounded_timers() {
        let (_, timeout) = session(u16::MAX);
        let deadlines = timer_deadlines(u16::MAX);
        assert_eq!(deadlines.last(), Some(&timeout));
        let mut previous = START;
        for deadline in deadlines {
            assert!(previous.millis_until(deadline) <= 600_000);
            previous = deadline;
        }
    }
}
