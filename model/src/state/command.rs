//! What nodes ask of the cluster. Always in batches: one [`Batch`] is one Raft
//! entry, made by the leader out of the requests that were waiting.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::ClusterName;
use crate::cluster::authority::SecretKey;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::member::Member;
use crate::cluster::token::{TOKEN_KEY_BYTES, TokenRole};
use crate::ids::{
    ClusterId, Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, SessionId,
    Timestamp, TokenId,
};
use crate::message_log::PublishId;
use crate::retained::{Message, RetainedQuota};
use crate::session::client_id::ClientId;
use crate::session::will::Will;
use crate::session::{SessionCheckpoint, SessionRequest, SubscriptionRequest};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// One Raft entry. `time` is the leader's wall clock: no replica reads its own.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Batch {
    pub time: Timestamp,
    pub requests: Vec<Request>,
}

/// What one node has in flight. It is retried under the same sequence until it
/// is answered, and applied once.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Request {
    pub origin: Origin,
    pub sequence: Sequence,
    pub commands: Vec<Command>,
}

/// Every archived command takes the room of the largest one, so what is large
/// and rare is archived apart.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Command {
    /// Makes the cluster; the first command of all. The founders are up.
    Form {
        #[rkyv(with = AsBox)]
        id: ClusterId,
        name: ClusterName,
        founders: Vec<Member>,
    },
    /// Admits a node, which is down until its own `MemberUp`. Repeating it for
    /// a member with the same key updates addresses and version, and asks no more
    /// what let it in.
    AddMember {
        #[rkyv(with = AsBox)]
        candidate: Candidate,
        admission: JoinCredential,
    },
    /// A node says that a life of it has begun. What its earlier lives left is
    /// dropped. The one command that a new incarnation may begin with.
    MemberUp {
        incarnation: Incarnation,
        addresses: Vec<String>,
        version: String,
    },
    /// The lease of that life ran out: its routes go, its clients are free.
    MemberDown {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The node is to leave; the leader removes it when it has no vote any more.
    RetireMember {
        node: NodeId,
        /// The leader proposes it for whoever has asked.
        asked_by: NodeId,
    },
    /// The node has left or is forced out; its id is entombed.
    RemoveMember {
        node: NodeId,
    },

    /// The token works from now on, for that long.
    CreateToken {
        id: TokenId,
        role: TokenRole,
        #[rkyv(with = AsBox)]
        key: [u8; TOKEN_KEY_BYTES],
        lifetime_ms: u64,
    },
    RevokeToken {
        id: TokenId,
    },
    /// The newest authority, which is to sign from now on. Its serial is the
    /// one after the newest so far, or 1.
    AddAuthority {
        serial: u32,
        certificate: Vec<u8>,
        key: SecretKey,
    },
    /// Ends a rotation: what that authority signed is trusted no more. Refused while
    /// there is a member that has not been `renewed`, as one that has just come.
    RemoveAuthority {
        serial: u32,
        renewed: Vec<NodeId>,
    },

    /// Some client of the origin subscribed to the filter.
    AddRoute {
        filter: TopicFilter,
    },
    /// No client of the origin is subscribed to the filter any more.
    RemoveRoute {
        filter: TopicFilter,
    },

    /// The origin serves the client from now on, if `expected` is the epoch of
    /// the present claim (none: nobody holds it).
    Claim {
        client: ClientId,
        expected: Option<Epoch>,
    },
    /// Ends the claim of that epoch.
    Release {
        client: ClientId,
        epoch: Epoch,
    },

    /// Rejected if it would go beyond the bound. In the place of one that is there, the
    /// number of messages is no obstacle.
    Retain {
        topic: TopicName,
        #[rkyv(with = AsBox)]
        message: Message,
        within: RetainedQuota,
    },
    ClearRetained {
        topic: TopicName,
    },

    Ban {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
        #[rkyv(with = AsBox)]
        ban: Ban,
    },
    Unban {
        #[rkyv(with = AsBox)]
        subject: BanSubject,
    },

    SetSetting {
        key: String,
        value: String,
    },
    RemoveSetting {
        key: String,
    },

    /// A claim of a client that has a will.
    ClaimWithWill {
        client: ClientId,
        #[rkyv(with = AsBox)]
        will: Will,
        expected: Option<Epoch>,
    },
    /// The will that came with that claim has no effect any more, or the origin publishes it:
    /// if this is granted, and nobody else does.
    TakeWill {
        client: ClientId,
        epoch: Epoch,
    },
    /// The node is told of wills that are due, so that it takes them.
    OfferWills {
        to: NodeId,
    },
    /// The node that serves the client is told to end its connection and its session.
    Kick {
        client: ClientId,
    },
    /// As `MemberDown`, by a leader that had not heard of that life for a lease at that time.
    /// Much later another leader may have heard of it, so it counts no more.
    GiveUp {
        node: NodeId,
        incarnation: Incarnation,
        at: Timestamp,
    },

    /// To a shard of the message log: keeps what a [`MessageWriter`](crate::message_log::MessageWriter)
    /// has put together. The origin's view was at that revision.
    KeepMessages {
        view: Revision,
        messages: Vec<u8>,
    },
    /// To a shard: their publishers will not send those messages again.
    ReleaseIds {
        ids: Vec<PublishId>,
    },
    /// To a shard: nobody needs the messages before that one, and those nodes and sessions will
    /// not be heard of again.
    FreeMessages {
        before: Offset,
        gone: Vec<NodeId>,
        ended: Vec<SessionId>,
    },

    /// A claim of a client whose session the cluster keeps, or is to keep from now on. After any
    /// other claim it keeps none.
    ClaimSession {
        client: ClientId,
        #[rkyv(with = AsBox)]
        wish: SessionRequest,
    },
    /// The session of a client that the origin serves has a subscription.
    Subscribe {
        client: ClientId,
        #[rkyv(with = AsBox)]
        wish: SubscriptionRequest,
    },
    Unsubscribe {
        client: ClientId,
        epoch: Epoch,
        filter: TopicFilter,
    },
    /// How far such a session is.
    NoteProgress {
        client: ClientId,
        epoch: Epoch,
        #[rkyv(with = AsBox)]
        progress: SessionCheckpoint,
    },
    /// Its client has gone. If it does not come back, the session is over after so long.
    LeaveSession {
        client: ClientId,
        epoch: Epoch,
        /// None if the origin has not let it in, and does not serve it any longer: then what the
        /// claim has said holds.
        expiry_s: Option<u32>,
    },
    /// Ends those that nobody has come back for in time.
    EndSessions,
    /// These go on from that message of the shard, while their clients are away.
    PassOver {
        shard: u8,
        sessions: Vec<(ClientId, Offset)>,
        /// They do not get what they want of those before it. Otherwise they want none.
        is_loss: bool,
    },
}

const _: () = assert!(size_of::<ArchivedCommand>() <= 32);
