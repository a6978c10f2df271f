//! This node's members (subscribed sessions) of one shared subscription, or *group*, and the choice
//! of which member gets a message.
//!
//! The configured *strategy* decides where the search for a member starts. A strategy has
//! *affinity* if it ties messages to a member: by a hash of the publisher or the topic or, with
//! `Sticky`, by keeping to the same member for as long as it stays connected.
//!
//! All reactors (broker threads) choose concurrently, holding only a read lock on the subscription
//! table, so the state that a choice updates is atomic.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use quorate_conf::SharedStrategy;
use quorate_model::retained::QoS;
use quorate_model::routing::affinity::RoutingKey;
use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::GroupIdentity;

use super::redispatch::RedispatchReason;
use super::subscriber::Subscriber;
use crate::util::ids::SessionAddr;

#[derive(Debug)]
pub(super) struct Group {
    /// Shared with each message sent to a member, so that the message can be redelivered even after
    /// this `Group` has been removed.
    pub(super) identity: Arc<GroupIdentity>,
    members: Vec<Member>,
    /// The index of each member in `members`.
    indices: BTreeMap<SessionAddr, u32>,
    /// The number of members with QoS 1 or 2.
    reliable_count: u32,
    /// The number of members with `is_counted` set.
    connected_count: AtomicU32,
    /// The member that is next in round-robin order or, with the sticky strategy, the current
    /// member.
    next_index: AtomicUsize,
    /// The number of choices that the random strategy has made.
    selection_count: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) subscriber: Subscriber,
    /// Distinguishes the session from a later one with the same `subscriber.addr`. That address is
    /// a slot in a reactor's session table, and slots are reused.
    pub(super) session_number: SessionNumber,
    state: Arc<MemberState>,
    /// Whether the member was connected when it joined, or at the latest [`Group::recount`].
    is_counted: AtomicBool,
}

/// Shared by all memberships of a session, so that a change costs the same however many groups the
/// session has joined. The default is a connected member without queued messages.
#[derive(Debug, Default)]
pub(super) struct MemberState {
    is_offline: AtomicBool,
    /// Zero unless the member is busy. Otherwise it is one more than the number of
    /// messages assigned since `set_busy` last reset it. It is not the queue length: it is
    /// reset as the member consumes messages, so it grows large only for a stalled member.
    load: AtomicU32,
    /// Whether a busy member has been sent all its messages.
    has_room: AtomicBool,
    /// The Maximum Packet Size of the member's latest connection.
    max_packet_bytes: AtomicU32,
}

/// How many connected members are compared when looking for the smallest load.
const MAX_CANDIDATES: usize = 64;

impl Member {
    pub(super) fn new(
        subscriber: Subscriber,
        session_number: SessionNumber,
        state: Arc<MemberState>,
    ) -> Self {
        Self {
            subscriber,
            session_number,
            is_counted: AtomicBool::new(!state.is_offline.load(Ordering::Relaxed)),
            state,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.state.is_offline.load(Ordering::Relaxed)
    }

    fn max_packet_bytes(&self) -> usize {
        self.state.max_packet_bytes.load(Ordering::Relaxed) as usize
    }

    fn is_counted(&self) -> bool {
        self.is_counted.load(Ordering::Relaxed)
    }

    fn is_reliable(&self) -> bool {
        self.subscriber.options.qos != QoS::AtMostOnce
    }

    fn load(&self) -> u32 {
        self.state.load.load(Ordering::Relaxed)
    }
}

impl MemberState {
    pub(super) fn set_has_room(&self, has_room: bool) {
        self.has_room.store(has_room, Ordering::Relaxed);
    }

    pub(super) fn set_max_packet_bytes(&self, bytes: u32) {
        self.max_packet_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_connected(&self, is_connected: bool) {
        self.is_offline.store(!is_connected, Ordering::Relaxed);
    }

    /// Resets the load to 1 if the member is busy, and to 0 otherwise.
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.load.store(u32::from(is_busy), Ordering::Relaxed);
    }
}

/// The inputs for choosing a member.
#[derive(Clone, Copy)]
pub(super) struct SelectionContext<'a> {
    pub(super) strategy: SharedStrategy,
    pub(super) hash_seed: u64,
    pub(super) topic: &'a str,
    pub(super) publisher: Option<ClientHash>,
    /// A member that was chosen for this message before but could not take it, and the reason. It
    /// is chosen again only if there is no other member.
    pub(super) failed_member: Option<(SessionAddr, RedispatchReason)>,
}

impl SelectionContext<'_> {
    /// Returns whether a member has refused the message because its queue is full. Others may
    /// refuse it too, so all are tried in turn, whatever their load.
    const fn was_refused(&self) -> bool {
        matches!(
            self.failed_member,
            Some((
                _,
                RedispatchReason::QueueFull { .. } | RedispatchReason::LoggedMessageRefused { .. }
            ))
        )
    }
}

impl Group {
    pub(super) fn new(identity: Arc<GroupIdentity>, first_member: Member) -> Self {
        Self {
            identity,
            indices: BTreeMap::from([(first_member.subscriber.addr, 0)]),
            reliable_count: u32::from(first_member.is_reliable()),
            connected_count: AtomicU32::new(u32::from(first_member.is_counted())),
            members: vec![first_member],
            next_index: AtomicUsize::new(0),
            selection_count: AtomicU64::new(0),
        }
    }

    /// Adds or replaces a member. Returns whether the session was already a member.
    pub(super) fn insert(&mut self, member: Member) -> bool {
        let addr = member.subscriber.addr;
        self.reliable_count += u32::from(member.is_reliable());
        *self.connected_count.get_mut() += u32::from(member.is_counted());
        if let Some(index) = self.index_of(addr) {
            let replaced = mem::replace(&mut self.members[index], member);
            self.reliable_count -= u32::from(replaced.is_reliable());
            *self.connected_count.get_mut() -= u32::from(replaced.is_counted());
            return true;
        }
        self.indices.insert(addr, self.members.len() as u32);
        self.members.push(member);
        false
    }

    /// Removes a member, whose place the last one takes. Returns whether the group is now empty.
    pub(super) fn remove(&mut self, addr: SessionAddr) -> bool {
        if let Some(index) = self.indices.remove(&addr) {
            let removed = self.members.swap_remove(index as usize);
            self.reliable_count -= u32::from(removed.is_reliable());
            *self.connected_count.get_mut() -= u32::from(removed.is_counted());
            if let Some(moved) = self.members.get(index as usize) {
                self.indices.insert(moved.subscriber.addr, index);
                // Keep pointing at the same member.
                let next_index = self.next_index.get_mut();
                if *next_index == self.members.len() {
                    *next_index = index as usize;
                }
            }
        }
        self.members.is_empty()
    }

    /// Updates the count of connected members. Only the member's own reactor may call this.
    pub(super) fn recount(&self, addr: SessionAddr) {
        let Some(member) = self.index_of(addr).map(|index| &self.members[index]) else {
            return;
        };
        let is_connected = member.is_connected();
        if member.is_counted.swap(is_connected, Ordering::Relaxed) != is_connected {
            if is_connected {
                self.connected_count.fetch_add(1, Ordering::Relaxed)
            } else {
                self.connected_count.fetch_sub(1, Ordering::Relaxed)
            };
        }
    }

    pub(super) fn connected_count(&self) -> u32 {
        self.connected_count.load(Ordering::Relaxed)
    }

    pub(super) fn has_connected_member(&self) -> bool {
        self.members.iter().any(Member::is_connected)
    }

    /// Returns whether some member has subscribed with QoS 1 or 2.
    pub(super) const fn has_reliable_member(&self) -> bool {
        self.reliable_count > 0
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns whether some connected member is not busy.
    pub(super) fn has_ready_member(&self) -> bool {
        let mut members = self.members.iter();
        members.any(|member| member.is_connected() && member.load() == 0)
    }

    /// Returns whether some connected member is busy, but has been sent all its messages.
    pub(super) fn has_member_with_room(&self) -> bool {
        let mut members = self.members.iter();
        members.any(|member| {
            let has_room = member.state.has_room.load(Ordering::Relaxed);
            member.is_connected() && member.load() > 0 && has_room
        })
    }

    pub(super) fn subscriber(&self, addr: SessionAddr) -> Option<&Subscriber> {
        self.index_of(addr)
            .map(|index| &self.members[index].subscriber)
    }

    fn index_of(&self, addr: SessionAddr) -> Option<usize> {
        self.indices.get(&addr).map(|index| *index as usize)
    }

    /// Chooses the member for a message, preferring connected ones. Among those it prefers the
    /// member with the smallest load, unless the strategy ties the message to a member or
    /// another member has refused the message.
    pub(super) fn choose(&self, context: &SelectionContext<'_>) -> Option<&Member> {
        let count = self.members.len();
        let start = self.start_index(context)? % count;
        let indices = (start..count).chain(0..start);
        let failed_addr = context.failed_member.map(|(addr, _)| addr);
        let is_failed_member =
            |index: &usize| Some(self.members[*index].subscriber.addr) == failed_addr;
        let eligible = indices.filter(|index| !is_failed_member(index));
        let load = |index: &usize| self.members[*index].load();
        let mut connected = eligible
            .clone()
            .filter(|index| self.members[*index].is_connected());
        let candidates = connected.clone().take(MAX_CANDIDATES);
        let index = if context.strategy.has_affinity() || context.was_refused() {
            connected.next()
        } else {
            candidates
                .clone()
                .find(|index| load(index) == 0)
                .or_else(|| candidates.min_by_key(load))
        };
        // Fall back to a disconnected member, and lastly to the one that failed.
        let index = index.or_else(|| eligible.clone().next()).unwrap_or(start);
        // A member that is not busy stays at zero until its reactor calls `set_busy`.
        if load(&index) > 0 {
            let state = &self.members[index].state;
            state.load.fetch_add(1, Ordering::Relaxed);
        }
        let next_index = match context.strategy {
            SharedStrategy::Sticky => index,
            SharedStrategy::RoundRobin | SharedStrategy::Local => (index + 1) % count,
            SharedStrategy::Random | SharedStrategy::HashClientId | SharedStrategy::HashTopic => 0,
        };
        // Even an unchanged value would evict the cache line from the CPUs of the other reactors.
        if self.next_index.load(Ordering::Relaxed) != next_index {
            self.next_index.store(next_index, Ordering::Relaxed);
        }
        Some(&self.members[index])
    }

    /// The next connected member after `failed` that accepts packets of `bytes`. The choice does
    /// not affect that for later messages.
    pub(super) fn next_accepting(&self, failed: SessionAddr, bytes: usize) -> Option<&Member> {
        let start = self.index_of(failed).map_or(0, |index| index + 1);
        let (earlier, later) = self.members.split_at(start);
        let mut members = later.iter().chain(earlier);
        members.find(|member| member.is_connected() && member.max_packet_bytes() >= bytes)
    }

    /// Returns the index, modulo the member count, at which the search for a member starts.
    fn start_index(&self, context: &SelectionContext<'_>) -> Option<usize> {
        if self.members.is_empty() {
            return None;
        }
        if (context.strategy.has_affinity() || context.was_refused())
            && let Some(failed_index) = context
                .failed_member
                .and_then(|(addr, _)| self.index_of(addr))
        {
            // Continue after the failed member, so that every member is tried in turn.
            return Some(failed_index + 1);
        }
        let count = self.members.len();
        Some(match context.strategy {
            // `Local` prefers members on the publisher's node, and is round-robin within a node.
            SharedStrategy::RoundRobin | SharedStrategy::Sticky | SharedStrategy::Local => {
                self.next_index.load(Ordering::Relaxed)
            }
            // `select_member` hashes a `RoutingKey` to an index below `count`. Hashing a counter is
            // random enough, because clients do not know the seed.
            SharedStrategy::Random => {
                let selection = self.selection_count.fetch_add(1, Ordering::Relaxed);
                RoutingKey(context.hash_seed ^ selection).select_member(count)
            }
            SharedStrategy::HashClientId => {
                RoutingKey::from_publisher(context.publisher).select_member(count)
            }
            SharedStrategy::HashTopic => RoutingKey::from_name(context.topic).select_member(count),
        })
    }
}
