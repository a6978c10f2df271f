//! The observations of the full-cluster scenario.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use quorate_checkers::history::{self, Phase};
use quorate_checkers::objects::SinkDelivery;
use quorate_model::cluster::member::Member;

use crate::engine::event::{self, HostEvent};

pub type Event = event::Event<Observation>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Observation {
    Host(HostEvent),
    Phase(Phase),
    /// A periodic probe found the node ready.
    Ready,
    /// A core applied a Raft entry or installed a snapshot.
    Applied(AppliedState),
    /// A periodic sample of a replicant's copy of the cluster view.
    ReplicantView {
        revision: u64,
        digest: ViewDigest,
        /// How often the replicant has detected that its view differed from its core's.
        divergences: u64,
    },
    /// A periodic sample, taken on a core, of the `(machine, incarnation)` pairs that have routes.
    RouteOwners {
        incarnations: BTreeSet<(u64, u64)>,
    },
    /// An action or observation of the MQTT client with this number. The operation ID of a CONNECT
    /// is its connection ID, and that of a PUBLISH is its message ID.
    Client {
        client: u32,
        event: history::Event,
    },
    Operator(history::Event),
    /// The connectors' server has received a message from a sink.
    Sink(SinkDelivery),
    Rule(RuleEvent),
    Source(SourceEvent),
    /// Every machine has lost its data. The nodes that start next form a new cluster.
    Wiped,
    /// The broker closed a connection, with this reason code if it sent one.
    ClosedByBroker {
        connection: u32,
        reason: Option<u8>,
    },
    /// A successful PUBACK, or a QoS 1 or 2 message for a persistent session, arrived on a
    /// connection that the client has already replaced with a newer one.
    ServedOnOldConnection {
        client: u32,
        connection: u32,
        packet_type: &'static str,
    },
}

/// The life of a sink's rule, which is identified by its number.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RuleEvent {
    Requested { rule: u64 },
    Committed { sink: String, rule: u64 },
    Applied { sink: String, id: String, rule: u64 },
}

/// The progress of the source's records, which are identified by their payloads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SourceEvent {
    AckedByBroker(String),
    AckedUpstream(String),
    /// What the server has and what the cluster has stored, at the end of the run.
    Finished {
        offered: BTreeSet<String>,
        stored: BTreeSet<String>,
    },
}

impl From<HostEvent> for Observation {
    fn from(event: HostEvent) -> Self {
        Self::Host(event)
    }
}

impl Observation {
    pub(super) fn describe(&self) -> Option<String> {
        Some(match self {
            Self::Host(event) => event.to_string(),
            Self::Client { client, event } => format!("client {client}: {event:?}"),
            Self::Applied(state) if !state.members.is_empty() => {
                format!("applies revision {}: {:?}", state.revision, state.members)
            }
            Self::Phase(_)
            | Self::Operator(_)
            | Self::Sink(_)
            | Self::Rule(_)
            | Self::Source(_)
            | Self::Wiped
            | Self::ClosedByBroker { .. }
            | Self::ServedOnOldConnection { .. } => {
                format!("{self:?}")
            }
            Self::Ready
            | Self::Applied(_)
            | Self::ReplicantView { .. }
            | Self::RouteOwners { .. } => {
                return None;
            }
        })
    }
}

/// A summary of a core's replicated state after it applied an entry or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppliedState {
    pub revision: u64,
    pub digest: ViewDigest,
    /// The members that the entry changed, or all members after a snapshot.
    pub members: Vec<MemberStatus>,
    /// The cursors of all persistent sessions.
    pub cursors: Vec<Cursor>,
}

/// The read position of a persistent session or logged group in one shard of the message log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cursor {
    /// A session's ID, or a hash of a group's filter and the revision at which it was created.
    pub reader: u64,
    pub shard: u8,
    /// Offset of the next message to consume.
    pub next: u64,
}

/// Digest of the cluster view. The state contains random keys, so digests are comparable only
/// within one run and are excluded from `Hash`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ViewDigest(pub u128);

impl Hash for ViewDigest {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A node's incarnation and liveness, as recorded in the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MemberStatus {
    pub machine: u64,
    pub incarnation: u64,
    pub is_up: bool,
    pub is_suspended: bool,
}

impl MemberStatus {
    pub fn from_member(member: &Member) -> Self {
        Self {
            machine: machine_id(member),
            incarnation: member.incarnation.get(),
            is_up: member.is_up(),
            is_suspended: member.is_suspended(),
        }
    }
}

/// Parses the machine ID from a node name of the form `node<ID>@<address>`.
fn machine_id(member: &Member) -> u64 {
    let name = member.name.as_str();
    let id = name.trim_start_matches("node").split('@').next();
    let id = id.and_then(|id| id.parse().ok());
    id.unwrap_or_else(|| panic!("{name} is not the name of a simulated node"))
}

/// The name of the machine's node in the client history.
pub fn node_name(machine: u64) -> String {
    format!("node{machine}")
}
