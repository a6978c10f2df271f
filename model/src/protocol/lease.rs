//! The requests with which a node renews its lease, and the leader collects withdrawals. See
//! `docs/design/liveness.md`.

use std::time::Duration;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::lease::Lease;
use crate::frame::{self, Format, FrameError};
use crate::ids::{Incarnation, NodeId, Revision};

const REQUEST: Format = Format::new(*b"QLSQ", 2);
const RESPONSE: Format = Format::new(*b"QLSA", 2);
/// A message of this size can list every member.
const MAX_MESSAGE_BYTES: usize = 256 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LeaseRequest {
    /// Asks for a promise.
    Renew {
        /// Without a lease, the request only keeps its sender from being marked down.
        lease: Option<Lease>,
        /// An upper bound on the core's uptime when the request was sent, if the sender has one.
        max_uptime: Option<Duration>,
    },
    /// From the leader: withdraw from those of these leases whose promises have run out.
    Withdraw(Vec<(NodeId, Revision)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LeaseResponse {
    Renewal {
        outcome: RenewalOutcome,
        /// The voters of the metadata group, as far as the core has applied it.
        voters: Vec<NodeId>,
        /// How long the core had been running when it handled the request.
        uptime: Duration,
    },
    Withdrawn {
        nodes: Vec<NodeId>,
        /// The withdrawals hold only while this incarnation of the core is its latest.
        incarnation: Incarnation,
    },
    /// The request is malformed, or the caller may not make it.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RenewalOutcome {
    Promised,
    /// The core will never renew this lease again.
    Withdrawn,
    /// The core promises nothing for now.
    Unavailable,
}

impl LeaseRequest {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(REQUEST, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::check_size(REQUEST, bytes, MAX_MESSAGE_BYTES)?;
        frame::decode(REQUEST, bytes)
    }
}

impl LeaseResponse {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(RESPONSE, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::check_size(RESPONSE, bytes, MAX_MESSAGE_BYTES)?;
        frame::decode(RESPONSE, bytes)
    }
}
