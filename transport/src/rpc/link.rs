//! The [`Link`] trait: request/response calls to other nodes, independent of the network that
//! carries them.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_model::ids::NodeId;

/// Sends a request to a node and returns its response. The caller encodes and validates the bytes;
/// the link authenticates the sender to the receiving node.
///
/// A link bounds the number of calls in flight. Dropping the future abandons the call, but the
/// other node may still serve it.
pub trait Link: Send + Sync + 'static {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>>;
}

/// Why a call got no response. Except for `TooLarge`, it is unknown whether the other node received
/// the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    #[error("node {to} cannot be reached: {detail}")]
    Unreachable { to: NodeId, detail: String },
    #[error("node {to} did not respond within {timeout_ms} ms")]
    Timeout { to: NodeId, timeout_ms: u64 },
    #[error("a message of {bytes} bytes to node {to} exceeds the link's limit of {limit}")]
    TooLarge {
        to: NodeId,
        bytes: usize,
        limit: usize,
    },
}

impl LinkError {
    pub(crate) fn timeout(to: NodeId, timeout: Duration) -> Self {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        Self::Timeout { to, timeout_ms }
    }
}
