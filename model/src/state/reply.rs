//! The results of applying a Raft entry. An entry is a batch of requests from nodes, and a request
//! is a list of commands, so there is one outcome per request and, within it, one reply per
//! command.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::access::RuleId;
use crate::access::command::AccessRejection;
use crate::admin::AdminRejection;
use crate::cluster::rules::{JoinRefusal, TokenRefusal};
use crate::cluster::shard_map::ResizeRejection;
use crate::ids::{Epoch, Incarnation, NodeId, Origin, Revision, Sequence, TokenId};
use crate::limits::MAX_CORES;
use crate::object::CatalogRejection;
use crate::quota::Exceeded;
use crate::session::SessionGrant;
use crate::session::hold::Withholding;
use crate::session::id_range::IdRange;
use crate::session::will::PreviousWill;
use crate::state::change::Change;
use crate::state::notice::Notice;

pub use crate::limits::CommandLimit;

/// The result of applying one entry to the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub revision: Revision,
    /// One outcome per request, in batch order.
    pub outcomes: Vec<RequestOutcome>,
    /// Changes to the view, in order.
    pub changes: Vec<Change>,
    /// Events that individual nodes must act on, such as a client takeover, in order.
    pub notices: Vec<(NodeId, Notice)>,
    /// The widest reach of the entry's commands, changes and notices.
    pub reach: Reach,
    /// The nodes that wait for their views to include the entry: those that have proposed more
    /// than cursor commits.
    pub waiting_nodes: Vec<NodeId>,
}

/// Which nodes have to learn of an entry promptly. Each variant includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Only [`Applied::waiting_nodes`]. Such a *quiet* entry has no effect outside the cores.
    Proposers,
    /// Every view, but nothing waits for the watermark to reach the entry.
    Views,
    /// The leader must also learn when every serving node has processed the entry.
    Watermark,
}

/// The replies to all commands of a request, or the reason why none was executed.
pub type RequestOutcome<R = Replies> = Result<R, RequestRejection>;

/// The replies to a request. They are cached so that a retry gets the same response.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Replies {
    /// The entry in which the request took effect. For a retried request, this is the entry that
    /// first applied it.
    pub revision: Revision,
    pub replies: Vec<Reply>,
}

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The proposing node now owns the client ID under `epoch`.
    Claimed {
        epoch: Epoch,
    },
    Rejected(Rejection),
    /// Like `Claimed`, and the new owner has taken the will of the client's previous connection.
    ClaimedWithPreviousWill {
        epoch: Epoch,
        #[rkyv(with = AsBox)]
        will: PreviousWill,
    },
    /// The client ID and its persistent session were claimed.
    SessionClaimed(#[rkyv(with = AsBox)] SessionGrant),
    /// The claim must wait for `holder` to close the client's previous connection, or to publish
    /// its will. The proposing node must claim again when it is notified, or when `holder` is down.
    HandoverPending {
        holder: Origin,
    },
    /// The subscription is stored and has been in effect since revision `since`.
    Subscribed {
        since: Revision,
    },
    RuleAdded {
        id: RuleId,
    },
    /// Like `SessionClaimed`, for an existing session at cluster version 4.
    SessionResumed(
        #[rkyv(with = AsBox)] SessionGrant,
        Box<Withholding>,
        IdRange,
    ),
}

impl Reply {
    pub fn into_result(self) -> Result<Self, Rejection> {
        match self {
            Self::Rejected(rejection) => Err(rejection),
            reply => Ok(reply),
        }
    }
}

/// Why a command was rejected. A rejected command changes nothing, except that a rejected step of
/// an import discards its draft.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the cluster is already formed")]
    AlreadyFormed,
    #[error(
        "invalid founders: a cluster needs 1 to {MAX_CORES} live cores; all founders need unique \
         IDs and names, and none may be leaving"
    )]
    InvalidFounders,
    #[error("{0}")]
    Join(JoinRefusal),
    #[error("{0}")]
    Token(TokenRefusal),
    #[error("token ID {id} is already in use; choose another")]
    TokenIdInUse { id: TokenId },
    #[error("token lifetime must be between 1 second and 366 days")]
    InvalidTokenLifetime,
    #[error(
        "two certificate authorities are trusted already; \
         remove the old one once every node has a certificate from the new one"
    )]
    RotationInProgress,
    #[error(
        "the next certificate authority must have serial {expected}; reload the list and retry"
    )]
    WrongAuthoritySerial { expected: u32 },
    #[error("cannot remove the newest certificate authority; add its successor first")]
    NewestAuthority,
    #[error("node {node} is not a member")]
    NotAMember { node: NodeId },
    #[error("incarnation mismatch: node {node} is at incarnation {current}")]
    IncarnationMismatch { node: NodeId, current: Incarnation },
    #[error("cannot remove the last core: the cluster state would be lost")]
    LastCore,
    /// The command was based on an outdated epoch. `current` is the owner's epoch, if there is an
    /// owner.
    #[error("the client ID is claimed under a different epoch")]
    ClaimLost { current: Option<Epoch> },
    #[error("{kind} exceeds the limit of {limit}")]
    TooLarge { kind: CommandLimit, limit: u64 },
    #[error(
        "node {node} may still need the old certificate authority: it has just joined or has not \
         renewed its certificate"
    )]
    AuthorityInUse { node: NodeId },
    #[error("no such will; another node may have published it")]
    NoSuchWill,
    #[error("no client with that ID is known to the cluster")]
    NoSuchClient,
    #[error("the lease, or the support for it, has changed since the decision")]
    StaleLease,
    #[error("the client ID belongs to another user")]
    UserMismatch,
    #[error("{0}")]
    Access(AccessRejection),
    #[error("{0}")]
    Admin(AdminRejection),
    #[error("node {node} does not support cluster version {version}; upgrade it first")]
    NodeTooOld { node: NodeId, version: u16 },
    #[error("the configuration was changed concurrently; try again")]
    ConfigChanged,
    #[error(transparent)]
    Catalog(CatalogRejection),
    #[error("too many client events are waiting to be published")]
    NoRoomForEvent,
    #[error(transparent)]
    Resize(ResizeRejection),
    #[error("the tenant has been deleted")]
    TenantDeleted,
}

impl From<Exceeded> for Rejection {
    fn from(Exceeded { kind, limit }: Exceeded) -> Self {
        Self::TooLarge { kind, limit }
    }
}

/// Why a whole request was rejected without executing any of its commands. `node` is the sender,
/// and `found` is the value that its request carried.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum RequestRejection {
    #[error("the cluster is not formed yet")]
    NotFormed,
    #[error("node {node} was removed from the cluster and cannot rejoin with the same identity")]
    Removed { node: NodeId },
    #[error("node {node} is not a member of the cluster")]
    UnknownNode { node: NodeId },
    #[error("incarnation {found} of node {node} is superseded; the current one is {current}")]
    OldIncarnation {
        node: NodeId,
        found: Incarnation,
        current: Incarnation,
    },
    #[error(
        "incarnation {incarnation} of node {node} was marked down; rejoin with a new incarnation"
    )]
    Down {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The first command of a new incarnation must be `MemberUp`, which registers it.
    #[error("incarnation {found} of node {node} has not registered yet")]
    NotRegistered { node: NodeId, found: Incarnation },
    #[error("request {found} is older than the node's last applied request, {last}")]
    StaleSequence { found: Sequence, last: Sequence },
    #[error("a request of {commands} commands exceeds the limit of {limit}")]
    TooManyCommands { commands: u64, limit: u64 },
    #[error("the request is too old for its QoS 2 messages to be deduplicated")]
    Outdated,
}
