//! Sessions that are to outlive their connection, and the node that serves it.
//!
//! ```text
//! ClaimSession ──> served ── LeaveSession, or the node is down ──> ends at some time
//!                    ^                                              |         |
//!                    `── ClaimSession: Entered, and it goes on ─────'         v
//!                                          Release, another kind of claim: it is over
//! ```

pub mod client_id;
pub(crate) mod cursors;
pub mod owner;
pub mod will;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, NodeId, Offset, Revision, SessionId, Timestamp};
use crate::retained::QoS;
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::will::Will;
use crate::state::digest::RowHasher;
use crate::topic::filter::TopicFilter;

/// As an expiry it means never.
pub(crate) const FOR_EVER_S: u32 = u32::MAX;
/// How long a node has to leave a session in order whose client has come to another one.
pub const LEAVE_MS: u64 = 192;

// Sizes charged against replicated limits. They must be equal on all cores, so they are not derived
// from the memory layout. Each is at least the encoded size.
const POSITION_BYTES: usize = 48;
const OFFSET_BYTES: usize = 8;
const PACKET_ID_BYTES: usize = 2;

/// How far a session is in one shard of the message log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Cursor {
    pub shard: u8,
    /// It is done with all messages before this one.
    pub next: Offset,
    /// Its client may have been sent those before this one.
    pub sent: Offset,
    /// Those of QoS 2 from there on that its client has for good.
    pub received: Vec<Offset>,
}

/// How far a session is, for another node to go on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionCheckpoint {
    /// By shard. What is known of other shards stays.
    pub positions: Vec<Cursor>,
    /// Ids of messages of QoS 2 that its client has published and not released. They are with
    /// their receivers, or on their way.
    pub taken: Vec<u16>,
}

/// What a claim says of the session.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionRequest {
    /// As of any claim.
    pub expected: Option<Epoch>,
    /// What there was is over.
    pub is_clean: bool,
    pub expiry_s: u32,
    /// Nobody else gets the session.
    pub user: Option<String>,
    pub will: Option<Will>,
    /// Where a new session begins: how far the log was at some time before.
    pub positions: Vec<Cursor>,
    /// The origin has served the session under the expected epoch, and knows all of it.
    pub is_known: bool,
    /// The node that serves the client has had its time to leave the session in order.
    pub is_urgent: bool,
}

/// What a session wants, and how.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Subscription {
    pub filter: TopicFilter,
    /// Messages of later entries are for it, and no others.
    pub since: Revision,
    pub terms: SubscriptionParams,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SubscriptionParams {
    pub qos: QoS,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// Its messages come out of the log, though they need not arrive any more: some may wait there from
    /// the time when they had to.
    pub was_logged: bool,
    /// 0 for none.
    pub id: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SubscriptionRequest {
    pub epoch: Epoch,
    /// When it begins, the cluster says.
    pub subscription: Subscription,
}

/// What whoever has claimed a session gets.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionGrant {
    pub epoch: Epoch,
    pub session: SessionId,
    /// Under which the session was served before; none for a new one. If it is that of its node, that
    /// knows the session.
    pub before: Option<Epoch>,
    pub progress: SessionCheckpoint,
    /// No node has sent its client what was published later.
    pub seen: Timestamp,
    /// None for who knows them.
    pub subscriptions: Vec<Subscription>,
    /// Of the last connection, for the claimer to publish.
    pub will: Option<Will>,
}

/// A session as the cluster keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct PersistentSession {
    pub id: SessionId,
    /// Of the last claim. If the session has lost messages since, it is another one: whoever had it
    /// does not know it any more.
    pub epoch: Epoch,
    pub user: Option<Box<str>>,
    pub expiry_s: u32,
    /// None while its client is connected.
    pub ends: Option<Timestamp>,
    pub positions: CompactCursors,
    /// Until when a node may have sent its client something: when that said last how far the session is,
    /// or when it was given up.
    pub seen: Timestamp,
    /// As of its progress.
    pub taken: Box<[u16]>,
    /// Who waits for its node to leave it.
    pub awaited: Option<Box<Awaited>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Awaited {
    /// The last of them.
    pub by: NodeId,
    /// The first of them.
    pub since: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct PersistentSubscription {
    pub since: Revision,
    pub terms: SubscriptionParams,
}

impl SessionCheckpoint {
    pub(crate) fn bytes(&self) -> usize {
        let positions = self.positions.iter().map(Cursor::bytes);
        positions.sum::<usize>() + self.taken.len() * PACKET_ID_BYTES
    }

    fn hash(&self, hasher: &mut RowHasher) {
        self.positions.iter().for_each(|it| it.hash(hasher));
        hash_taken(&self.taken, hasher);
    }
}

fn hash_taken(taken: &[u16], hasher: &mut RowHasher) {
    hasher.number(taken.len() as u64);
    taken.iter().for_each(|id| hasher.number(u64::from(*id)));
}

impl Cursor {
    /// Takes over what is told later, and does not go back: a message that the client has for good
    /// counts all the same.
    fn advance(&mut self, told: &Self) {
        let next = self.next.max(told.next);
        let received = told.received.iter().copied();
        *self = Self {
            shard: self.shard,
            next,
            sent: told.sent.max(next),
            received: received.filter(|message| *message >= next).collect(),
        };
    }

    pub(crate) fn bytes(&self) -> usize {
        POSITION_BYTES + self.received.len() * OFFSET_BYTES
    }

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.number(u64::from(self.shard));
        hasher.number(self.next.get());
        hasher.number(self.sent.get());
        hasher.number(self.received.len() as u64);
        let received = self.received.iter();
        received.for_each(|message| hasher.number(message.get()));
    }
}

impl SessionRequest {
    pub(crate) fn bytes(&self) -> usize {
        let positions = self.positions.iter().map(Cursor::bytes);
        let user = self.user.as_ref().map_or(0, String::len);
        user + self.will.as_ref().map_or(0, Will::bytes) + positions.sum::<usize>()
    }
}

impl Subscription {
    /// Whether its messages come out of the log: those that have to arrive, and are for one session
    /// alone.
    pub fn is_logged(&self) -> bool {
        is_logged(&self.filter, self.terms)
    }
}

/// The same of what is kept in two parts.
pub(crate) fn is_logged(filter: &TopicFilter, terms: SubscriptionParams) -> bool {
    let is_logged = terms.qos != QoS::AtMostOnce || terms.was_logged;
    is_logged && filter.share_group().is_none()
}

/// Whether its messages are in the log for all of its group.
pub(crate) fn is_for_group(filter: &TopicFilter, terms: SubscriptionParams) -> bool {
    terms.qos != QoS::AtMostOnce && filter.share_group().is_some()
}

impl SessionGrant {
    /// What the reply takes in the state.
    pub(crate) fn weight(&self) -> usize {
        let subscriptions = self.subscriptions.iter();
        let subscriptions =
            subscriptions.map(|it| PersistentSubscription::ROW_BYTES + it.filter.as_str().len());
        let will = self.will.as_ref().map_or(0, Will::bytes);
        subscriptions.sum::<usize>() + self.progress.bytes() + will
    }

    /// All but the will.
    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher.number(self.epoch.revision().get());
        hasher.number(self.session.get());
        hasher.optional(self.before.map(|epoch| epoch.revision().get()));
        self.progress.hash(hasher);
        hasher.number(self.seen.get());
        hasher.number(self.subscriptions.len() as u64);
    }
}

impl PersistentSession {
    /// What the row takes besides its texts, about.
    pub(crate) const ROW_BYTES: usize = 192;

    pub(crate) fn weight(&self, client: &ClientId) -> usize {
        let user = self.user.as_ref().map_or(0, |user| user.len());
        let progress = self.positions.bytes() + self.taken.len() * PACKET_ID_BYTES;
        Self::ROW_BYTES + client.as_str().len() + user + progress
    }

    pub(crate) fn progress(&self) -> SessionCheckpoint {
        SessionCheckpoint {
            positions: self.positions.iter().collect(),
            taken: self.taken.to_vec(),
        }
    }

    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher.number(self.id.get());
        hasher.number(self.epoch.revision().get());
        hasher.optional(self.user.as_ref().map(|user| user.len() as u64));
        hasher.text(self.user.as_deref().unwrap_or_default());
        hasher.number(u64::from(self.expiry_s));
        hasher.optional(self.ends.map(Timestamp::get));
        let awaited = self.awaited.as_deref();
        hasher.optional(awaited.map(|awaited| awaited.by.get()));
        hasher.optional(awaited.map(|awaited| awaited.since.get()));
        self.positions.iter().for_each(|it| it.hash(hasher));
        hasher.number(self.seen.get());
        hash_taken(&self.taken, hasher);
    }

    /// Its client goes at that time.
    pub(crate) fn end_after(&mut self, time: Timestamp) {
        self.ends = Some(match self.expiry_s {
            FOR_EVER_S => Timestamp::NEVER,
            seconds => time.plus_millis(u64::from(seconds) * 1_000),
        });
    }

    pub(crate) fn is_over(&self, time: Timestamp) -> bool {
        self.ends.is_some_and(|ends| ends <= time)
    }

    /// Takes over what its node says at that time.
    pub(crate) fn advance(&mut self, progress: &SessionCheckpoint, time: Timestamp) {
        self.positions.change(|known_positions| {
            for position in &progress.positions {
                let mut known = known_positions.iter_mut();
                match known.find(|known| known.shard == position.shard) {
                    Some(known) => known.advance(position),
                    None => known_positions.push(position.clone()),
                }
            }
        });
        self.seen = time;
        self.taken = progress.taken.as_slice().into();
    }

    /// It goes on from that message of the shard, under the epoch `lost` if it wants some of those
    /// before. Not one that is served, or of which something is half done: only its node knows how
    /// far that is.
    pub(crate) fn pass_over(&mut self, shard: u8, next: Offset, lost: Option<Epoch>) {
        if self.ends.is_none() {
            return;
        }
        let mut positions: Vec<Cursor> = self.positions.iter().collect();
        if !positions.iter().any(|position| position.shard == shard) {
            positions.push(Cursor {
                shard,
                ..Cursor::default()
            });
        }
        let mut behind = positions.iter_mut().filter(|it| it.next < next);
        if let Some(position) = behind.find(|it| it.shard == shard && it.received.is_empty()) {
            position.next = next;
            position.sent = position.sent.max(next);
            self.positions = CompactCursors::of(&positions);
            self.epoch = lost.unwrap_or(self.epoch);
        }
    }

    /// Its node has not left it in order: nobody knows what its client was sent until that time.
    pub(crate) fn lose_sight(&mut self, time: Timestamp) {
        self.seen = time;
        self.positions.change(|positions| {
            for position in positions {
                position.sent = Offset::LAST;
            }
        });
    }
}

impl PersistentSubscription {
    /// What the row takes besides its text, about, with what is derived from it.
    const ROW_BYTES: usize = 160;

    pub(crate) fn weight(client: &ClientId, filter: &TopicFilter) -> usize {
        Self::ROW_BYTES + client.as_str().len() + filter.as_str().len()
    }

    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        let terms = self.terms;
        hasher.number(self.since.get());
        hasher.number(terms.qos as u64);
        hasher.number(u64::from(terms.no_local));
        hasher.number(u64::from(terms.retain_as_published));
        hasher.number(u64::from(terms.was_logged));
        hasher.number(u64::from(terms.id));
    }
}
