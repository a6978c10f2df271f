//! The script of one test client: its session options and its timed operations, as stored in
//! `plan.json`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Script {
    pub(crate) client_id: String,
    /// The user to log in as. Without one, the client is not subject to the plan's rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    /// Zero-based index of the node to connect to first, among the nodes that serve clients.
    pub(crate) replicant: u32,
    /// Whether the client retries the same replicant after a failed attempt to connect.
    #[serde(default)]
    pub(crate) is_pinned: bool,
    /// How long to wait for CONNACK before trying the next replicant.
    pub(crate) connect_timeout_ms: u64,
    /// When to connect for the first time, in milliseconds since the start of the load.
    #[serde(default)]
    pub(crate) start_ms: u64,
    #[serde(default = "default_keep_alive_s")]
    pub(crate) keep_alive_s: u16,
    /// Whether the client uses MQTT 3.1.1 instead of 5.0.
    #[serde(default)]
    pub(crate) is_mqtt3: bool,
    #[serde(default)]
    pub(crate) uses_tls: bool,
    /// Subscriptions to make at the start of every session.
    pub(crate) subscriptions: Vec<Subscription>,
    /// Whether the client uses a persistent session and retransmits unacknowledged publishes.
    pub(crate) is_persistent: bool,
    pub(crate) has_will: bool,
    /// Incompressible bytes in the payload of each message that the client publishes.
    #[serde(default)]
    pub(crate) padding: u32,
    /// Sorted by time.
    pub(crate) steps: Vec<Step>,
}

pub(crate) const fn default_keep_alive_s() -> u16 {
    10
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) filter: String,
    pub(crate) qos: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// Milliseconds since the start of the load.
    pub(crate) at_ms: u64,
    pub(crate) op: Op,
}

/// An operation that a client performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Op {
    Publish {
        topic: String,
        qos: u8,
        retain: bool,
    },
    Subscribe(Subscription),
    Unsubscribe {
        filter: String,
    },
    /// Subscribes to receive the topic's retained message, then unsubscribes.
    ReadRetained {
        topic: String,
    },
    /// Closes the connection and reconnects after `offline_ms`.
    Disconnect {
        /// Whether to send DISCONNECT first.
        graceful: bool,
        offline_ms: u64,
        /// Index of the replicant to reconnect to; `None` for the same one.
        next_replicant: Option<u32>,
    },
    /// Connects to `replicant` without closing the old connection, and keeps publishing on the old
    /// one to check that it is no longer served.
    Takeover {
        replicant: u32,
    },
}
