//! What members ask each other about membership, and how it is sealed.

use std::time::Duration;

use crate::cluster::node_name::NodeName;
use crate::ids::{NodeId, Origin, Revision, Timestamp};
use crate::protocol::frame::{self, Format, FrameError};
use crate::session::client_id::ClientId;
use crate::topic::filter::TopicFilter;
use rkyv::{Archive, Deserialize, Serialize};

/// Maximum age of a leader's decision that a lease has expired when it becomes an entry. Shorter
/// than any election, after which another leader may have renewed the lease.
pub const JUDGED_WITHIN: Duration = Duration::from_millis(500);

const CONTROL_REQUEST: Format = Format::new(*b"QCRQ", 1);
const CONTROL_ANSWER: Format = Format::new(*b"QCAN", 1);

/// What members ask of each other.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ControlRequest {
    /// How are you?
    Report,
    /// To the leader: this core is to leave.
    Leave { node: NodeId },
    /// To the leader: the named node is gone and is to be removed.
    ForceLeave { name: NodeName },
    /// To a voter, from the leader: take over.
    TakeOver,
    /// To the leader: these lives have been heard of just now.
    Renew { lives: Vec<Origin> },
    /// To the leader: so far these nodes have heeded what was decided.
    Progress { heeded: Vec<(NodeId, Revision)> },
    /// To the leader: what has every node heeded? Held back until it is more than that.
    Watermark { known: Revision },
    /// To any core: does this node need another certificate?
    Certify { held: Box<HeldCredentials> },
    /// To any core: which clients are served, from that id on?
    Clients { from: String, limit: u32 },
    /// To the node that serves them: what is there to be said of these clients?
    Describe { clients: Vec<ClientId> },
    /// To any core: which shards of the message log does it lead?
    LedShards,
    /// To any core: what does its clock say?
    Time,
    /// To any core: which sessions are kept, from that id on?
    Sessions { from: String, limit: u32 },
    /// The same of those with the most messages before them.
    NeediestSessions { limit: u32 },
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ControlResponse {
    Report(NodeReport),
    /// The removal is decided and under way.
    Leaving,
    /// The node is a member no more.
    Gone,
    /// The leader would leave: it has to hand over first.
    YouLead,
    TakingOver,
    Refused(ControlRefusal),
    /// A majority follows this leader, and it has taken note of these lives. The others are
    /// over.
    Renewed {
        lives: Vec<Origin>,
        /// What was decided before that.
        decided: Revision,
    },
    Watermark(Revision),
    /// None if what the node has is as good as new.
    Certified(Option<IssuedCredentials>),
    Clients(ClientReports),
    /// Those that are there.
    Described(Vec<ClientReport>),
    LedShards(Vec<ShardLeaderReport>),
    Time(Timestamp),
    Sessions(SessionReports),
}

/// A shard of the message log, by its leader's account.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardLeaderReport {
    pub number: u8,
    /// All who have a part in it, with a vote or without.
    pub nodes: Vec<NodeId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClientReports {
    pub clients: Vec<(ClientId, NodeId)>,
    /// Of all that there are.
    pub total: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionReports {
    pub sessions: Vec<SessionReport>,
    /// Of all that there are.
    pub total: u64,
}

/// A session that the cluster keeps.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionReport {
    pub client: ClientId,
    /// Where its client is connected.
    pub node: Option<NodeId>,
    /// When it is over, if its client stays away.
    pub ends: Option<Timestamp>,
    /// Messages in the log that it is not past; not all of them are for it.
    pub behind: u64,
    /// Those that are for it; none if nobody has counted them.
    pub waiting: Option<SessionBacklog>,
    pub subscriptions: u64,
    /// The first of its topic filters, if nobody else was asked about.
    pub filters: Vec<TopicFilter>,
}

/// What the log has for a client.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionBacklog {
    pub messages: u64,
    pub bytes: u64,
    /// There may be more if not.
    pub is_all: bool,
}

/// What a node knows of a client that it serves.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClientReport {
    pub client: ClientId,
    /// None if it is not connected.
    pub address: Option<String>,
    pub user: Option<String>,
    /// The version of MQTT.
    pub protocol: String,
    /// How long it may be silent while it is connected; 0 if for ever.
    pub keepalive_timeout_s: u32,
    pub expiry_s: u32,
    pub subscriptions: u64,
    pub queued: u64,
    pub inflight: u64,
    /// The first of its topic filters, if nobody else was asked about.
    pub filters: Vec<TopicFilter>,
}

/// The credentials that a node has.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HeldCredentials {
    /// The serial of the authority that made its certificate.
    pub signer: u32,
    /// The serials of those that it trusts.
    pub trusted: Vec<u32>,
    pub issued: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct IssuedCredentials {
    pub certificate: Vec<u8>,
    /// By serial; the first of them made the certificate.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub issued: Timestamp,
}

/// What a node is to the cluster at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Role {
    Learner,
    Follower,
    Candidate,
    Leader,
    /// The Raft group's task has ended.
    Stopped,
    /// A replicant that serves.
    Ready,
    /// A replicant whose view is not complete, or far behind.
    CatchingUp,
    /// A replicant that may have been given up by the cluster.
    Fenced,
}

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub name: NodeName,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub applied: u64,
    pub last_log: u64,
    pub version: String,
    /// The serial of the authority that made its certificate.
    pub authority: u32,
    /// The serial of the newest authority that it trusts.
    pub trusted: u32,
    /// Connected clients; none where it serves none.
    pub clients: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ControlRefusal {
    #[error("the node that was asked does not lead")]
    NotLeader { leader: Option<NodeId> },
    #[error("there is no node {name} in the cluster")]
    UnknownNode { name: NodeName },
    #[error("{detail}")]
    NotAllowed { detail: String },
    #[error("the cluster cannot decide now: {detail}")]
    Undecided { detail: String },
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
}

macro_rules! sealed {
    ($type:ty, $format:expr) => {
        impl $type {
            pub fn encode(&self) -> Vec<u8> {
                frame::seal($format, self)
            }

            pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
                frame::open($format, bytes)
            }
        }
    };
}

sealed!(ControlRequest, CONTROL_REQUEST);
sealed!(ControlResponse, CONTROL_ANSWER);
