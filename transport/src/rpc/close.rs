//! Closing a QUIC connection with a reason.

use std::sync::Arc;

use quinn::VarInt;

use crate::refusal_log::RefusalLog;
use crate::rpc::frame::FrameError;

/// The QUIC application error code with which a connection is closed. Part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum CloseCode {
    Stopping = 1,
    Refused = 2,
    ProtocolViolation = 3,
    /// The peer opened a stream to a service that it may not use.
    NotAllowed = 4,
    /// Newer connections, or a newer run of either node, supersede this connection.
    Replaced = 5,
}

/// What a stream needs to close its connection and log a protocol violation.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionContext {
    pub(crate) quic: quinn::Connection,
    pub(crate) refusals: Arc<RefusalLog>,
}

impl ConnectionContext {
    /// Logs the peer's protocol violation and closes the connection.
    pub(crate) fn close_on_violation(&self, error: &FrameError) {
        let detail = format!("protocol violation: {error}");
        self.refusals
            .record_connection(self.quic.remote_address(), &detail);
        close(&self.quic, CloseCode::ProtocolViolation, &error.to_string());
    }
}

pub(crate) fn close(quic: &quinn::Connection, code: CloseCode, reason: &str) {
    quic.close(VarInt::from_u32(code as u32), reason.as_bytes());
}
