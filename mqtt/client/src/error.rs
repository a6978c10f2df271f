//! The failures of a connection.

use std::fmt::Display;
use std::io;

use quorate_mqtt::codec::TooLarge;
use quorate_mqtt::packet::Diagnostics;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot connect to {0}: {1}")]
    Connect(String, io::Error),
    #[error("TLS handshake with {0} failed: {1}")]
    Tls(String, io::Error),
    #[error("connection lost: {reason}")]
    Lost { reason: String, was_accepted: bool },
    #[error("invalid packet from the server: {0}")]
    InvalidPacket(String),
    #[error("timed out waiting for {0}")]
    TimedOut(String),
    /// The server has sent an error reason code.
    #[error("{description}")]
    Refused {
        description: String,
        reason: ReasonCode,
        /// The refused request. The connection remains usable if there is one.
        request: Option<PacketId>,
    },
    /// The request was not sent.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The request was not sent.
    #[error("{0}")]
    Unsupported(String),
}

/// `what` says what the server did.
pub(crate) fn refused(
    what: &str,
    reason: ReasonCode,
    diagnostics: Diagnostics<'_>,
    request: Option<PacketId>,
) -> Error {
    let mut description = format!("the server {what}: {reason} (0x{:02x})", reason.byte());
    if let Some(detail) = diagnostics.reason_string {
        description.push_str(&format!(": {detail}"));
    }
    Error::Refused {
        description,
        reason,
        request,
    }
}

pub(crate) fn lost(reason: impl Display, was_accepted: bool) -> Error {
    let reason = reason.to_string();
    Error::Lost {
        reason,
        was_accepted,
    }
}

pub(crate) fn invalid(reason: impl Display) -> Error {
    Error::InvalidPacket(reason.to_string())
}

pub(crate) fn timed_out(awaited: &str) -> Error {
    Error::TimedOut(awaited.to_owned())
}
