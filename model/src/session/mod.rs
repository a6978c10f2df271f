//! Persistent MQTT sessions, which are stored in the cluster state so that they outlive both their
//! connection and the node that serves it. When the client moves to another node, the old owner
//! *hands the session over* by committing a final checkpoint of its progress.
//!
//! ```text
//! ClaimSession ──> connected ── LeaveSession, or its node goes down ──> offline
//!                     ^                                                  |    |
//!                     `────────────── ClaimSession resumes it ───────────'    v
//!                               expiry, Release or a non-persistent claim: deleted
//! ```
//!
//! `client_id`, `owner`, `will` and `event` hold the per-client types that also apply to
//! non-persistent sessions. `cursors` is the compact encoding of a session's cursors, and `replay`
//! is its progress through the retained messages of new subscriptions. `reactor_cursor` lets
//! many connected sessions share one cursor. A logged `group` has cursors too, and a `reader_id`
//! identifies either a session or a group. A `hold` keeps messages that a cursor has passed.

pub mod client_id;
pub(crate) mod cursors;
pub mod event;
pub(crate) mod group;
pub mod hold;
pub mod id_range;
pub mod owner;
pub mod publish_id;
pub(crate) mod reactor_cursor;
pub mod reader_id;
pub mod replay;
pub mod report;
pub mod will;

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::digest::RowHasher;
use crate::ids::{Epoch, ObjectId, Offset, Revision, SessionId, StreamOffset, Timestamp};
use crate::retained::QoS;
use crate::retained::replaced::RetainedId;
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::hold::{Hold, LoginRights};
use crate::session::id_range::IdRange;
pub use crate::session::reactor_cursor::ReactorCursor;
use crate::session::reactor_cursor::ReactorId;
use crate::session::replay::{ReplayCheckpoint, ReplayKey};
use crate::session::will::{PreviousWill, Will};
use crate::topic::filter::TopicFilter;

/// The session expiry interval that means "never expires".
pub(crate) const NEVER_EXPIRES_S: u32 = u32::MAX;

// Sizes charged against the cluster state's size limits. They must be equal on all replicas, so
// they are not derived from the memory layout. Each is at least the encoded size.
const CURSOR_BYTES: usize = 48;
const OFFSET_BYTES: usize = 8;
const PACKET_ID_BYTES: usize = 2;
/// Bounds the row that each `RetainOnce` rewrites. This is the default `mqtt.receive_maximum`.
const MAX_RETAINED_IDS: usize = 1_024;
const STREAM_CURSOR_BYTES: usize = 32;

/// A session's progress in one shard of the message log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Cursor {
    pub shard: u8,
    /// All messages before this offset have been consumed.
    pub next: Offset,
    /// Messages from `next` up to this offset may already have been sent to the client, so they are
    /// sent again as duplicates. `Offset::MAX` if it is unknown how far the owner got.
    pub sent: Offset,
    /// QoS 2 messages for which the client has sent PUBREC. They are at or after `next`, unless a
    /// quota has moved the cursor.
    pub received: Vec<Offset>,
    /// QoS 2 messages that the client may hold but has not confirmed with PUBREC. Each is listed
    /// before it is first sent. Their packet IDs must be released even if the session no longer
    /// subscribes to them or they have been dropped.
    pub unconfirmed: Vec<Offset>,
}

/// A session's delivery progress, committed so that another node can resume it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionCheckpoint {
    /// At most one cursor per shard. Shards that are not listed keep their stored cursor.
    pub cursors: Vec<Cursor>,
    /// Present while retained messages for new subscriptions are unsent or unacknowledged.
    pub replay: Option<Box<ReplayCheckpoint>>,
    /// The owner's reactor whose cursor the session follows until its next checkpoint or claim.
    pub follows: Option<u8>,
    /// One for each subscription to a stream, in the order of their `subscription`.
    pub streams: Vec<StreamCursor>,
}

/// Where a session's subscription to a stream resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamCursor {
    /// The stable hash of the subscription's filter.
    pub subscription: u64,
    pub stream: ObjectId,
    /// The first message that the client has not acknowledged, and where the shard has it.
    pub offset: StreamOffset,
    pub shard_offset: Offset,
}

/// The parameters of a claim: a node's request to own a client ID and its persistent session.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionRequest {
    /// The current owner's epoch, or `None` if there is no owner. The claim fails on a mismatch.
    pub expected: Option<Epoch>,
    /// Discard any existing session (MQTT Clean Start).
    pub clean_start: bool,
    /// The session expiry interval.
    pub expiry_s: u32,
    /// The client's principal. No other may claim the client ID until it is released.
    pub user: Option<UserName>,
    /// The claim may take over an offline session that has no user. Set where anonymous access has
    /// ended, so that the clients that created such sessions can resume them with credentials.
    pub adopts_anonymous: bool,
    pub will: Option<Will>,
    /// The initial cursors if the claim creates a new session: the end of each shard, as last seen
    /// by the claiming node.
    pub cursors: Vec<Cursor>,
    /// The claiming node served the session under the `expected` epoch and still has all of the
    /// session's state in memory.
    pub has_local_state: bool,
}

/// A subscription of a persistent session.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Subscription {
    pub filter: TopicFilter,
    /// The subscription matches only messages published after this revision.
    pub since: Revision,
    pub params: SubscriptionParams,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SubscriptionParams {
    pub qos: QoS,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// The subscription was downgraded to QoS 0 but is still served from the message log, which may
    /// hold messages for it from before the downgrade.
    pub was_logged: bool,
    /// The MQTT subscription identifier, or 0 if there is none.
    pub id: u32,
}

/// An owner's request to add a subscription to a session, or to replace one.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SubscriptionRequest {
    pub epoch: Epoch,
    /// Its `since` is ignored: the state machine assigns it.
    pub subscription: Subscription,
    /// The client is to get the matching retained messages.
    pub wants_retained: bool,
}

/// The session state returned to the node whose claim succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionGrant {
    pub epoch: Epoch,
    pub session: SessionId,
    /// The session's previous epoch, or `None` for a new session. If the claiming node held that
    /// epoch, its local state is still valid.
    pub previous_epoch: Option<Epoch>,
    pub checkpoint: SessionCheckpoint,
    /// No message published after this time has been sent to the client. Together with
    /// `Cursor::sent`, it tells the new owner which messages may be duplicates.
    pub sent_until: Timestamp,
    /// The session has been through a restore or recovery, so its client may hold packet IDs that
    /// no checkpoint lists.
    pub is_rolled_back: bool,
    /// Empty if the claiming node already has the subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Those of `subscriptions` that still await retained messages, in the order of their replays.
    pub replays: Vec<ReplayKey>,
    pub will: Option<PreviousWill>,
}

/// A session's row in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PersistentSession {
    pub id: SessionId,
    /// The epoch of the last claim. It also changes when a quota drops messages of the offline
    /// session, so that the last owner cannot resume from its outdated copy in memory.
    pub epoch: Epoch,
    pub user: Option<UserName>,
    /// The claim with which `user` created or adopted the session.
    pub user_since: Revision,
    /// The session expiry interval, which starts when the client disconnects.
    pub expiry_s: u32,
    /// When the session expires. `None` while its client is connected.
    pub expires: Option<Timestamp>,
    pub cursors: CompactCursors,
    /// The latest time at which a message may have been sent to the client: the time of the last
    /// checkpoint, or the time at which the owner was lost without a handover.
    pub sent_until: Timestamp,
    /// See `SessionCheckpoint::replay`.
    pub replay: Option<Box<ReplayCheckpoint>>,
    /// While set, the session has also consumed everything before that reactor's cursor.
    pub follows: Option<ReactorId>,
    pub streams: Vec<StreamCursor>,
    pub holds: Vec<Hold>,
    pub login: LoginRights,
    /// The range of the last claim.
    pub id_range: IdRange,
    /// The unreleased packet IDs of the client's retained QoS 2 messages, the oldest first.
    pub retained_ids: Vec<u16>,
    /// See `SessionGrant::is_rolled_back`.
    pub is_rolled_back: bool,
}

/// A subscription's row in the cluster state: a `Subscription` without its filter, which is part of
/// the row's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PersistentSubscription {
    pub since: Revision,
    /// The latest revision at which the client has asked for retained messages, or else zero.
    pub retained_requested_at: Revision,
    pub params: SubscriptionParams,
}

impl SessionCheckpoint {
    /// Whether the two are equal apart from the offsets that a reactor's cursor can stand in for.
    pub fn differs_only_in_offsets(&self, other: &Self) -> bool {
        let ours = self.cursors.iter();
        let theirs = other.cursors.iter();
        (ours.map(Cursor::qos2_offsets)).eq(theirs.map(Cursor::qos2_offsets))
            && self.replay == other.replay
            && self.follows == other.follows
            && self.streams == other.streams
    }

    pub(crate) fn bytes(&self) -> usize {
        let cursors = self.cursors.iter().map(Cursor::bytes);
        let replay = self.replay.as_deref().map_or(0, ReplayCheckpoint::bytes);
        cursors.sum::<usize>() + replay + self.streams.len() * STREAM_CURSOR_BYTES
    }
}

impl Cursor {
    /// Merges the cursor from a newer checkpoint into this stored one. `next` never moves
    /// backwards. The other fields come from `newer` even if its `next` is lower, so that
    /// unfinished QoS 2 deliveries are recorded even after a quota has moved the cursor.
    fn advance(&mut self, newer: &Self) {
        let next = self.next.max(newer.next);
        *self = Self {
            shard: self.shard,
            next,
            sent: newer.sent.max(next),
            received: newer.received.clone(),
            unconfirmed: newer.unconfirmed.clone(),
        };
    }

    fn qos2_offsets(&self) -> [&[Offset]; 2] {
        [&self.received, &self.unconfirmed]
    }

    pub(crate) fn bytes(&self) -> usize {
        CURSOR_BYTES + (self.received.len() + self.unconfirmed.len()) * OFFSET_BYTES
    }

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(self.shard));
        hasher.write_u64(self.next.get());
        hasher.write_u64(self.sent.get());
        for offsets in self.qos2_offsets() {
            hasher.write_u64(offsets.len() as u64);
            for offset in offsets {
                hasher.write_u64(offset.get());
            }
        }
    }
}

impl SessionRequest {
    /// An anonymous request to resume or create a session, without a will or cursors.
    pub const fn new(expected: Option<Epoch>, expiry_s: u32) -> Self {
        Self {
            expected,
            clean_start: false,
            expiry_s,
            user: None,
            adopts_anonymous: false,
            will: None,
            cursors: Vec::new(),
            has_local_state: false,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let cursors = self.cursors.iter().map(Cursor::bytes);
        let user = self.user.as_ref().map_or(0, |user| user.as_str().len());
        user + self.will.as_ref().map_or(0, Will::bytes) + cursors.sum::<usize>()
    }
}

impl Subscription {
    /// Whether this subscription is served from the session shards: it has a plain filter, and its
    /// QoS is or was above 0.
    pub fn is_logged(&self) -> bool {
        is_logged(&self.filter, self.params)
    }
}

/// Like `Subscription::is_logged`, for a filter and parameters that are stored separately.
pub(crate) fn is_logged(filter: &TopicFilter, params: SubscriptionParams) -> bool {
    let qos_needs_log = params.qos != QoS::AtMostOnce || params.was_logged;
    qos_needs_log && filter.share_group().is_none() && !filter.is_for_object()
}

/// Whether this is a shared subscription with QoS above 0, whose messages are logged for the group
/// as a whole.
pub(crate) fn is_logged_for_group(filter: &TopicFilter, params: SubscriptionParams) -> bool {
    params.qos != QoS::AtMostOnce && filter.share_group().is_some()
}

impl SessionGrant {
    /// The approximate size of this grant while it is cached as a reply in the cluster state.
    pub(crate) fn size(&self) -> usize {
        let subscriptions = self.subscriptions.iter();
        let subscriptions = subscriptions.map(|subscription| {
            PersistentSubscription::ROW_OVERHEAD_BYTES + subscription.filter.as_str().len()
        });
        let will = self
            .will
            .as_ref()
            .map_or(0, |previous| previous.will.bytes());
        let replays: usize = self.replays.iter().map(ReplayKey::bytes).sum();
        subscriptions.sum::<usize>() + replays + self.checkpoint.bytes() + will
    }
}

impl PersistentSession {
    /// Approximate memory of a session's row, its owner and their index entries, excluding the
    /// variable-length fields.
    const ROW_OVERHEAD_BYTES: usize = 96;
    /// The same for the entry in the index by user and the user's counters.
    const USER_OVERHEAD_BYTES: usize = 32;

    /// The size of an anonymous session without cursors. Up to two indexes repeat its ID.
    pub(crate) fn min_size(client: &ClientId) -> usize {
        Self::ROW_OVERHEAD_BYTES + 3 * client.as_str().len()
    }

    /// The principal against whose quota the session and its subscriptions count.
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_ref().map(UserName::as_str)
    }

    pub(crate) fn size(&self, client: &ClientId) -> usize {
        let user = self.user();
        let user = user.map_or(0, |user| {
            Self::USER_OVERHEAD_BYTES + client.as_str().len() + 4 * user.len()
        });
        let replay = self.replay.as_deref().map_or(0, ReplayCheckpoint::bytes);
        let streams = self.streams.len() * STREAM_CURSOR_BYTES;
        let holds = hold::total_bytes(&self.holds) + self.login.bytes();
        let progress = self.cursors.bytes() + replay + streams + holds;
        Self::min_size(client) + user + progress + self.retained_ids.len() * PACKET_ID_BYTES
    }

    /// A full list keeps its oldest IDs, which are the first to be retransmitted.
    pub(crate) fn add_retained_id(&mut self, packet_id: u16) {
        if self.retained_ids.len() < MAX_RETAINED_IDS && !self.retained_ids.contains(&packet_id) {
            self.retained_ids.push(packet_id);
        }
    }

    pub(crate) fn checkpoint(&self) -> SessionCheckpoint {
        SessionCheckpoint {
            cursors: self.cursors.iter().collect(),
            replay: self.replay.clone(),
            follows: None,
            streams: self.streams.clone(),
        }
    }

    /// The retained messages that the client may have been sent, but has not acknowledged.
    pub(crate) fn unacknowledged_retained(&self) -> impl Iterator<Item = RetainedId> {
        let messages = self.replay.iter().flat_map(|replay| &replay.messages);
        messages.map(|message| (message.topic.clone(), message.revision))
    }

    /// Starts the expiry interval for a client that disconnected at `time`.
    pub(crate) fn start_expiry(&mut self, time: Timestamp) {
        self.expires = Some(match self.expiry_s {
            NEVER_EXPIRES_S => Timestamp::NEVER,
            seconds => time.plus_millis(u64::from(seconds) * 1_000),
        });
    }

    pub(crate) fn has_expired(&self, time: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= time)
    }

    /// Takes the holds of a checkpoint that is about to be merged. They cannot bring back what a
    /// quota has dropped, of which the owner does not know.
    pub(crate) fn replace_holds(&mut self, mut holds: Vec<Hold>) {
        for new in &mut holds {
            let cursor = self.cursors.next(new.shard);
            new.start = new
                .start
                .max(hold::first_owed(&self.holds, new.shard, cursor));
        }
        holds.retain(|new| !new.is_empty());
        self.holds = holds;
    }

    /// Merges a checkpoint that the owner committed at `time`.
    pub(crate) fn apply_checkpoint(&mut self, checkpoint: &SessionCheckpoint, time: Timestamp) {
        self.cursors.update(|stored_cursors| {
            for cursor in &checkpoint.cursors {
                let mut stored = stored_cursors.iter_mut();
                match stored.find(|stored| stored.shard == cursor.shard) {
                    Some(stored) => stored.advance(cursor),
                    None => stored_cursors.push(cursor.clone()),
                }
            }
        });
        self.sent_until = time;
        self.replay.clone_from(&checkpoint.replay);
        self.streams.clone_from(&checkpoint.streams);
    }

    /// Whether the client has been offline since `mark_owner_lost` was called.
    pub(crate) fn was_owner_lost(&self) -> bool {
        self.expires.is_some() && self.cursors.iter().any(|cursor| cursor.sent == Offset::MAX)
    }

    /// Records that the owner was lost without a handover, so any message up to `time` may already
    /// have been sent to the client.
    pub(crate) fn mark_owner_lost(&mut self, time: Timestamp) {
        self.sent_until = time;
        if let Some(replay) = &mut self.replay {
            replay.cursor.sent = Offset::MAX;
        }
        self.cursors.update(|cursors| {
            for cursor in cursors {
                cursor.sent = Offset::MAX;
            }
        });
    }
}

impl PersistentSubscription {
    /// Approximate size of a subscription row and its index entries, excluding its strings.
    const ROW_OVERHEAD_BYTES: usize = 40;

    pub(crate) fn with_filter(&self, filter: TopicFilter) -> Subscription {
        Subscription {
            filter,
            since: self.since,
            params: self.params,
        }
    }

    /// The index by filter repeats the client ID and the filter. The row itself repeats the ID only
    /// if it starts a page, as every row with a long ID does.
    pub(crate) fn size(client: &ClientId, filter_len: usize) -> usize {
        Self::ROW_OVERHEAD_BYTES + 2 * (client.as_str().len() + filter_len)
    }
}
