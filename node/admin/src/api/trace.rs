//! Live traces: `/api/v1/trace`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Payload;

/// Request to start a trace on all nodes, or to continue one. Repeat it with the returned `cursor`
/// to get further events. A trace that is not polled for 10 seconds stops by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    /// Trace the client with this ID. At least one of `client` and `topic` is required.
    pub client: Option<String>,
    /// Trace the topics that match this filter. With `client`, both must match.
    pub topic: Option<String>,
    /// Record only the messages that are published, as `message` events with up to 16 KiB of
    /// payload. This shows what a subscriber would receive.
    #[serde(default)]
    pub messages_only: bool,
    /// The `cursor` of the previous response. Omit it to start a trace.
    pub cursor: Option<String>,
}

/// The events of a trace since the previous poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TraceBatch {
    /// ID of the trace, used to stop it.
    pub id: String,
    /// Value of `cursor` for the next request.
    pub cursor: String,
    /// The events, ordered by the clocks of their nodes.
    pub events: Vec<TraceEvent>,
    /// Number of events that were skipped since the previous poll, because a buffer was full.
    pub skipped: u64,
    /// Whether an unknown number of events is missing, because a node has restarted or the trace
    /// was not polled for 10 s.
    pub interrupted: bool,
    /// Names of the nodes that are up but did not respond or have too many traces.
    pub unreachable: Vec<String>,
}

/// Something that happened to a traced client or topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TraceEvent {
    /// Time in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Name of the node on which it happened.
    pub node: String,
    /// MQTT client ID; null for a message that no client published.
    pub client: Option<String>,
    /// What happened: a packet was `received` from the client or `sent` to it; the ACL rules
    /// `allowed` or `denied` a request; a message was `routed`, `queued` or `dropped`; the client
    /// was `connected`, `refused` or `disconnected`; or, with `messages_only`, a `message` was
    /// published.
    pub kind: String,
    /// Topic name or filter; null if the event concerns none.
    pub topic: Option<String>,
    /// The packet, decision or reason, such as `PUBLISH qos=1 id=7`.
    pub detail: String,
    /// The beginning of the message's payload; null if the event concerns no message.
    pub payload: Option<Payload>,
}
