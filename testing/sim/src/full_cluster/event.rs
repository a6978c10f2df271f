//! Events that the nodes and clients of the full-cluster simulation report for invariant checking.
//!
//! Events are hashed to verify that a seed always produces the same run, so their `Hash` must not
//! depend on unseeded randomness.
//!
//! Cores are the Raft nodes; replicants copy part of their state, the *view*. A revision is a Raft
//! log index. A node's *incarnation* increases whenever it restarts, or rejoins after its lease
//! from the leader has expired.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use quorate_model::cluster::member::Member;
use quorate_model::retained::QoS;

#[derive(Debug, Clone, Hash)]
pub struct Event {
    /// Simulated time in microseconds.
    pub at: u64,
    /// The ID of the reporting machine (the simulated host of one node), or 0 for events of clients
    /// and of the simulation driver.
    pub machine: u64,
    pub observation: Observation,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Observation {
    /// A process started; `boot_count` is 1 for the machine's first.
    Started { boot_count: u64 },
    /// The process was killed by a fault.
    Crashed,
    /// The machine lost power; `survived` of its `unsynced` write batches were preserved.
    PowerLost { survived: usize, unsynced: usize },
    /// A progress message from the simulation driver.
    Log { text: String },
    /// A planned fault took effect.
    FaultStarted { description: String },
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
    /// A route records that a node has subscribers for a topic filter.
    RouteOwners { incarnations: BTreeSet<(u64, u64)> },
    /// An action or observation of the MQTT client with this ID.
    Client {
        client: u32,
        client_event: ClientEvent,
    },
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

/// A persistent session's read position in one shard (partition) of the message log, the replicated
/// store of messages for such sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub session: u64,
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
}

impl MemberStatus {
    pub fn from_member(member: &Member) -> Self {
        Self {
            machine: machine_id(member),
            incarnation: member.incarnation.get(),
            is_up: member.is_up(),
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

/// Something that an MQTT client did or observed. Connections, sessions and messages are identified
/// by IDs that are unique within a run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClientEvent {
    /// The client is sending a CONNECT.
    ConnectSent { connection: u32, machine: u64 },
    /// The client received a successful CONNACK.
    Connected {
        connection: u32,
        session: u32,
        /// Session expiry interval in seconds; non-zero for a persistent session.
        expiry_s: u32,
    },
    /// The connection was closed.
    Disconnected {
        connection: u32,
        reason: CloseReason,
    },
    /// The client received a successful SUBACK.
    Subscribed {
        session: u32,
        filter: String,
        qos: QoS,
    },
    /// The client is sending an UNSUBSCRIBE.
    UnsubscribeSent { session: u32, filter: String },
    /// The client is sending a PUBLISH, or registering a will with its CONNECT.
    Published(Publication),
    /// The client sent an unacknowledged message again after reconnecting.
    Retransmitted { message_id: u32 },
    /// The client received a PUBACK or PUBREC; `is_accepted` is false for an error reason code.
    Acknowledged { message_id: u32, is_accepted: bool },
    /// A successful PUBACK, or a QoS 1 or 2 message for a persistent session, arrived on a
    /// connection that the client has already replaced with a newer one.
    ServedOnOldConnection {
        connection: u32,
        packet_type: &'static str,
    },
    /// The client received a message. A QoS 2 retransmission before the PUBREL is not reported.
    Received(Delivery),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// The client sent a DISCONNECT.
    Graceful,
    /// The client closed the socket without a DISCONNECT.
    Abrupt,
    /// The broker closed the connection, with this reason code if it sent one.
    ByBroker(Option<u8>),
}

/// A message as published. Its ID is also its payload.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Publication {
    pub message_id: u32,
    pub connection: u32,
    pub topic: String,
    pub qos: QoS,
    pub is_retained: bool,
    pub is_will: bool,
}

/// A message as received by a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Delivery {
    pub connection: u32,
    pub session: u32,
    pub message_id: u32,
    pub qos: QoS,
    /// The RETAIN flag was set: the message was sent in response to a new subscription.
    pub is_retained: bool,
    pub is_duplicate: bool,
}
