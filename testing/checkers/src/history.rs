//! The history of one run of the fault-injection harness or the simulator: client operations,
//! injected faults and node observations. Checkers verify it after the run.
//!
//! A history is stored as one JSON [`Entry`] per line, ordered by a single monotonic clock. As in
//! Jepsen, an operation is an `Invoke` event that is later completed by `Ok`, `Fail` or `Info`.

use std::fmt;
use std::io::{self, BufRead};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::objects::{Object, QueueDump, SinkDelivery, Source};

/// Microseconds since the start of the run, measured by one monotonic clock.
pub type Micros = u64;

/// The interval at which the harness measures whether its machine is starved.
pub const NOISE_SAMPLE: Micros = 100_000;

/// An event and the time at which it was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    pub at: Micros,
    pub event: Event,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Wall-clock time at the start of the run, for correlating the history with node logs.
    Started { unix_ms: u64 },
    /// The run lowers `sessions.max_log_bytes` to this size, so the cluster may drop messages.
    LogLimit { bytes: u64 },
    /// A client started an operation. Later events refer to it by the `operation` ID.
    Invoke { operation: u64, action: Action },
    /// The operation took effect.
    Ok { operation: u64, response: Response },
    /// The operation was rejected.
    Fail { operation: u64, reason: String },
    /// The outcome is unknown: the operation may have taken effect, or may still do so.
    Info { operation: u64, reason: String },
    /// The client resent an unacknowledged PUBLISH on a new connection.
    Retransmitted { operation: u64, connection: u32 },
    /// A client received a PUBLISH.
    Received(ReceivedMessage),
    /// A client received a PUBLISH from the stream or queue to which it has subscribed.
    ReceivedFromObject {
        message: ReceivedMessage,
        source: Source,
    },
    /// The webhook receiver is about to respond to a sink.
    SinkDelivery(SinkDelivery),
    /// A stream, queue or sink exists from the start of the load.
    ObjectCreated(Object),
    /// What a queue or sink held once its workers had had time to empty it.
    QueueDump(QueueDump),
    /// The node or the network closed a connection.
    ConnectionLost { connection: u32, reason: String },
    /// A node's process started.
    Up { node: String, pid: u32 },
    /// A node's process exited as expected, for example because the harness stopped it.
    Down { node: String },
    /// A node's process exited unexpectedly.
    Crashed { node: String, cause: String },
    /// A periodic probe found the node ready.
    Ready { node: String },
    /// For the last `duration`, the test machine had no CPU to spare, or its disk was stalled.
    Starved { duration: Micros },
    /// An injected fault reached a new stage.
    Fault { fault_id: u32, stage: FaultStage },
    /// The digest of a node's replicated state at a revision.
    View {
        node: String,
        revision: u64,
        digest: String,
    },
    /// The Raft leader that the nodes reported, if any.
    Leader { node: Option<String>, term: u64 },
    /// The run entered a new phase.
    Phase(Phase),
    /// An admin command that ran while no other fault was active. `error` is set if it failed.
    AdminCommand {
        description: String,
        error: Option<String>,
    },
    /// The routes and clients that a node listed once the cluster was idle.
    StateDump(StateDump),
}

/// An operation of an MQTT client or of the operator. Connection IDs are unique within a run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Connect {
        connection: u32,
        client: String,
        /// The user that the client logs in as; `None` if it is anonymous.
        user: Option<String>,
        node: String,
        /// Whether the client asks for a session that outlives the connection.
        is_persistent: bool,
        will: Option<Message>,
    },
    Subscribe {
        connection: u32,
        filter: String,
        qos: u8,
    },
    Unsubscribe {
        connection: u32,
        filter: String,
    },
    Publish {
        connection: u32,
        message: Message,
    },
    /// Subscribes to `topic` in order to read its retained message.
    ReadRetained {
        connection: u32,
        topic: String,
    },
    /// Closes the connection after sending DISCONNECT.
    Disconnect {
        connection: u32,
    },
    /// Closes the connection without sending DISCONNECT.
    Abort {
        connection: u32,
    },
    /// One attempt to grant or revoke a right through the admin API of `node`.
    ChangeRight {
        node: String,
        right: Right,
        change: RightChange,
    },
}

/// Something that a user is allowed to do.
///
/// Within a run, no other right allows the same requests, and a revoked right is never granted
/// again. Otherwise a grant with an unknown outcome could excuse any later delivery.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Right {
    pub user: String,
    pub access: Access,
    /// A topic filter. For [`Access::Login`], it matches every topic that the user's clients use.
    pub topic: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    Publish,
    Subscribe,
    /// The user exists. Publishing and subscribing depend on this right as well as on their own.
    Login,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightChange {
    /// Adds an allow rule.
    Grant,
    /// Revokes the right by removing its allow rule or, for [`Access::Login`], the user.
    Remove,
    /// Revokes the right by adding a deny rule that precedes all allow rules.
    Deny,
}

impl fmt::Display for Right {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, topic, .. } = self;
        match self.access {
            Access::Publish => write!(formatter, "the right of {user} to publish to {topic}"),
            Access::Subscribe => write!(formatter, "the right of {user} to receive from {topic}"),
            Access::Login => write!(formatter, "the right of {user} to log in"),
        }
    }
}

/// The result of a successful operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Done,
    Connected {
        session_present: bool,
    },
    Retained {
        message_id: String,
    },
    /// A marker showed that the replay of retained messages was over, and none had arrived.
    NothingRetained,
}

/// A published message or a will. Its `id` is unique within the run, even across restarts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    pub id: String,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// The number of incompressible bytes that the payload has besides the ID.
    #[serde(default)]
    pub padding: u32,
}

/// A PUBLISH as a subscriber received it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReceivedMessage {
    pub connection: u32,
    /// The message ID read from the payload. A corrupt payload yields an ID that was never sent.
    pub id: String,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// The DUP flag.
    pub duplicate: bool,
}

impl ReceivedMessage {
    /// Stands for the ID in an empty message with the RETAIN flag, by which a broker tells a
    /// subscriber that the topic has no retained message.
    pub const NOTHING_RETAINED: &str = "nothing retained";

    /// The ID of the value that the subscriber is left with, if any.
    pub fn value(&self) -> Option<&str> {
        Some(self.id.as_str()).filter(|id| *id != Self::NOTHING_RETAINED)
    }
}

/// The lifecycle of an injected fault.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultStage {
    Injected {
        description: String,
        /// The nodes that fail, or the side of a partition that lacks a majority of the cores.
        /// Checkers derive the effect on other nodes, including that of a lost majority.
        nodes: Vec<String>,
        effect: FaultEffect,
    },
    /// The fault was observed to have its intended effect.
    Confirmed {
        evidence: String,
    },
    Healed,
}

/// How a fault affects its nodes, which determines the anomalies that checkers tolerate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultEffect {
    /// The process exits and loses its in-memory state.
    Crash,
    /// A backup begins with the fault. All nodes are then destroyed, and restored from it.
    Rollback,
    /// The process is asked to stop, and hands its work over first.
    Stop,
    /// The node cannot communicate with other nodes, in one or both directions.
    Unreachable,
    /// The core keeps running, but its disk is slow.
    SlowDisk,
    /// The network loses or delays packets, or some links are cut. The fault's nodes are the cores
    /// that lose their link to the leader, and with it their lease.
    Delay,
    /// The fault must have no visible effect.
    None,
}

/// The phases of a run, in chronological order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The cluster has formed and clients start the workload.
    Load,
    /// All faults have been removed.
    Healed,
    /// All nodes are serving at the same revision, and all clients are connected.
    Converged,
    /// Each client publishes one more message to each of its topics.
    FinalPublish,
    /// The run completed; no further deliveries are expected.
    Finished,
    /// The run was aborted early. Checkers ignore all later entries.
    Aborted,
}

/// The route and client tables of the whole cluster, as listed by one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StateDump {
    pub node: String,
    /// Each topic filter with the nodes that have subscribers for it.
    pub routes: Vec<(String, Vec<String>)>,
    /// Each client ID with the node that serves its session.
    pub clients: Vec<(String, String)>,
}

#[derive(Debug, Error)]
pub enum HistoryError {
    #[error("cannot read the history: {0}")]
    Io(#[from] io::Error),
    #[error("line {line} of the history is not a valid entry: {error}")]
    InvalidEntry {
        line: usize,
        error: serde_json::Error,
    },
    #[error("line {line} of the history has an out-of-order or implausibly large timestamp")]
    InvalidTimestamp { line: usize },
}

/// One year. Larger timestamps indicate a corrupt history.
const MAX_TIMESTAMP: Micros = 365 * 24 * 3_600 * 1_000_000;

/// Parses a history. A final line that was truncated by a crash is ignored.
pub fn read(mut reader: impl BufRead) -> Result<Vec<Entry>, HistoryError> {
    let mut entries = Vec::new();
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        let previous_at = entries.last().map_or(0, |entry: &Entry| entry.at);
        match serde_json::from_slice::<Entry>(&line) {
            Ok(entry) if entry.at < previous_at || entry.at > MAX_TIMESTAMP => {
                let line = entries.len() + 1;
                return Err(HistoryError::InvalidTimestamp { line });
            }
            Ok(entry) => entries.push(entry),
            Err(_) if line.last() != Some(&b'\n') => break,
            Err(error) => {
                let line = entries.len() + 1;
                return Err(HistoryError::InvalidEntry { line, error });
            }
        }
        line.clear();
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ignores_truncated_last_line_but_rejects_invalid_entries() {
        let entry = Entry {
            at: 7,
            event: Event::Down {
                node: "core1".to_owned(),
            },
        };
        let line = serde_json::to_string(&entry).unwrap();
        assert_eq!(line, r#"{"at":7,"event":{"down":{"node":"core1"}}}"#);
        let complete = format!("{line}\n{line}\n");
        assert_eq!(read(complete.as_bytes()).unwrap(), [entry.clone(), entry]);
        let truncated = format!("{line}\n{}", &line[..20]);
        assert_eq!(read(truncated.as_bytes()).unwrap().len(), 1);
        let corrupt = format!("{}\n{line}\n", &line[..20]);
        let error = read(corrupt.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("line 1 of the history"), "{error}");
        let out_of_order = complete + &line.replace('7', "6") + "\n";
        let error = read(out_of_order.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("line 3 of the history"), "{error}");
    }
}
