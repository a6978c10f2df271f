//! The control protocol: RPCs between cluster members for membership changes, the watermark,
//! certificate renewal and admin queries.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::node_name::NodeName;
use crate::frame::{self, Format, FrameError};
use crate::ids::{NodeId, Revision, TenantId, Timestamp};

pub use crate::session::report::{ClientReports, ClientSelector, SessionBacklog, SessionReport};

const CONTROL_REQUEST: Format = Format::new(*b"QCRQ", 1);
const CONTROL_RESPONSE: Format = Format::new(*b"QCAN", 1);

/// The most bytes of plain names in a page of the admin API. A core's list of clients or sessions
/// ends with the first name beyond this, at which the next page starts.
pub const MAX_PAGE_KEY_BYTES: usize = 2 << 20;

/// A request from one member to another.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ControlRequest {
    /// To any node: report its status.
    Report,
    /// To the leader: remove `node`, which is leaving voluntarily.
    Leave { node: NodeId },
    /// To the leader: remove the named node, which is unreachable.
    ForceLeave { name: NodeName },
    /// To the leader: check that the core `node` is unreachable and that every Raft group can do
    /// without it.
    CheckReplacement { node: NodeId },
    /// To the leader: record the revision that each of these nodes has applied and acted on. The
    /// response is the `Watermark`.
    Progress { applied: Vec<(NodeId, Revision)> },
    /// To the leader: long-poll until the visibility watermark (the highest revision that every
    /// node with a lease has applied and acted on) exceeds `known`.
    Watermark { known: Revision },
    /// To any core: issue new credentials if those in `held` need renewal.
    RenewCertificate { held: Box<HeldCredentials> },
    /// To any core: list clients and their owning nodes, starting at the stored client ID `from`,
    /// and only in its tenant. A `limit` of 1 asks for that very client, and for no total.
    Clients {
        selector: Box<ClientSelector>,
        from: String,
        limit: u32,
    },
    /// To any core: list the message log shards that it leads.
    LedShards,
    /// To any core: read its clocks.
    Time,
    /// To any core: list the persistent sessions that contain `search`, from the client ID `from`.
    Sessions {
        search: String,
        from: String,
        limit: u32,
    },
    /// To any core: list the persistent sessions with the largest backlogs.
    SessionsByBacklog { limit: u32 },
    /// To any core: list a tenant's persistent sessions. The two above are for the default tenant.
    TenantSessions(Box<SessionQuery>),
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ControlResponse {
    Report(NodeReport),
    /// The removal has been committed and is in progress.
    Leaving,
    /// The node is no longer a member.
    Removed,
    /// The node that wants to leave is the leader and must transfer leadership first.
    MustTransferLeader,
    /// The core may be replaced.
    Replaceable,
    Refused(ControlRefusal),
    Watermark(Revision),
    /// New credentials, or `None` if the node's current ones need no renewal.
    Credentials(Option<IssuedCredentials>),
    Clients(ClientReports),
    LedShards(Vec<ShardLeaderReport>),
    Time(ClockReport),
    Sessions(SessionReports),
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionQuery {
    pub tenant: TenantId,
    pub order: SessionOrder,
    pub limit: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum SessionOrder {
    /// The sessions that contain `search`, in name order, starting at the plain name `from`.
    ByName { search: String, from: String },
    /// Largest backlog first.
    ByBacklog,
}

/// A core's clocks, read at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClockReport {
    /// Without `cluster_time`, the core has subtracted how far this clock was known to be ahead.
    pub wall_time: Timestamp,
    /// `None` if the core has not learnt the cluster time since it started.
    pub cluster_time: Option<Timestamp>,
}

/// A shard of the message log, as reported by its leader.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardLeaderReport {
    pub shard: u8,
    /// All voters and learners of the shard's Raft group.
    pub nodes: Vec<NodeId>,
    /// The number of voters, or `None` while they are being changed.
    pub voters: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionReports {
    pub sessions: Vec<SessionReport>,
    /// The number of selected sessions in the tenant, not only on this page.
    pub total: u64,
}

/// Describes the credentials that a node currently holds.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HeldCredentials {
    /// The serial of the CA that signed the node's certificate.
    pub signer: u32,
    /// The serials of the CAs that the node trusts.
    pub trusted: Vec<u32>,
    pub issued: Timestamp,
}

/// A new node certificate, with the CA certificates to trust.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct IssuedCredentials {
    pub certificate: Vec<u8>,
    /// Serial and certificate of each trusted CA. The first one signed `certificate`.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub issued: Timestamp,
}

/// A core's current Raft role, or a replicant's readiness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Role {
    Learner,
    Follower,
    Candidate,
    Leader,
    /// The core's Raft task has stopped.
    Stopped,
    /// A replicant that is serving clients.
    Ready,
    /// A replicant whose view is incomplete or far behind.
    CatchingUp,
    /// A replicant whose lease may have expired, and which therefore acknowledges nothing.
    Fenced,
}

/// The condition of a core's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum DiskState {
    Ok,
    /// Less than `sessions.min_free_disk` is free.
    Low,
    /// It has recently been much slower than the disks of a majority.
    Slow,
}

/// A node's status, as reported by the node itself.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub name: NodeName,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    /// The index of the last applied Raft entry.
    pub applied: u64,
    /// The index of the last entry in a core's Raft log. A replicant reports the latest revision of
    /// the core that it replicates from.
    pub last_log: u64,
    pub version: String,
    /// The serial of the CA that signed the node's certificate.
    pub authority: u32,
    /// The serial of the newest CA that the node trusts.
    pub trusted: u32,
    /// The number of connected clients, or `None` if the node does not serve clients.
    pub clients: Option<u64>,
    /// The time for which the node may still serve clients, in milliseconds. 0 without a lease.
    pub lease_left_ms: u64,
    /// Whether the node is a core that has had no recent contact with the majority.
    pub may_be_cut_off: bool,
    /// `None` if the node is not a core.
    pub disk: Option<DiskState>,
    /// What keeps the node's broker from serving its clients, in words for an operator.
    pub broker_problems: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ControlRefusal {
    #[error("the contacted node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("there is no node {name} in the cluster")]
    UnknownNode { name: NodeName },
    #[error("{detail}")]
    NotAllowed { detail: String },
    #[error("the cluster is unavailable: {detail}")]
    Unavailable { detail: String },
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
}

impl ControlRequest {
    /// For the default tenant, returns a request that release 0.3 understands.
    pub fn sessions(tenant: TenantId, order: SessionOrder, limit: u32) -> Self {
        if !tenant.is_default() {
            let query = SessionQuery {
                tenant,
                order,
                limit,
            };
            return Self::TenantSessions(Box::new(query));
        }
        match order {
            SessionOrder::ByName { search, from } => Self::Sessions {
                search,
                from,
                limit,
            },
            SessionOrder::ByBacklog => Self::SessionsByBacklog { limit },
        }
    }

    /// Whether the core may visit every client, which takes seconds in a large fleet.
    pub fn is_search(&self) -> bool {
        match self {
            Self::Clients {
                selector,
                from,
                limit,
            } => {
                let counts_a_tenant = *limit > 1 && crate::tenant::is_qualified(from);
                counts_a_tenant || **selector != ClientSelector::default()
            }
            Self::Sessions { search, .. } => !search.is_empty(),
            Self::TenantSessions(_) => true,
            _ => false,
        }
    }
}

macro_rules! impl_codec {
    ($type:ty, $format:expr) => {
        impl $type {
            pub fn encode(&self) -> Vec<u8> {
                frame::encode($format, self)
            }

            pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
                frame::decode($format, bytes)
            }
        }
    };
}

impl_codec!(ControlRequest, CONTROL_REQUEST);
impl_codec!(ControlResponse, CONTROL_RESPONSE);
