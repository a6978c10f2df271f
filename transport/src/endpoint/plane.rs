//! Separates forwarded messages from all other traffic between two nodes.
//!
//! Each plane has connections of its own. A flood of messages therefore shares no congestion window
//! with Raft and the leases, and its connections can run on other threads.

use quinn::{ConnectionId, Incoming};
use ring::rand::{SecureRandom, SystemRandom};

use crate::rpc::service::Service;

/// A connection's threads must be chosen before its handshake, so the length of its first connection
/// ID tells its plane. quinn's own have 20 bytes.
const FORWARDING_ID_BYTES: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Plane {
    Cluster,
    Forwarding,
}

impl Plane {
    pub(crate) const ALL: [Self; 2] = [Self::Cluster, Self::Forwarding];

    pub(crate) const fn of_service(service: Service) -> Self {
        match service {
            Service::Messages | Service::Relay | Service::Relayed => Self::Forwarding,
            _ => Self::Cluster,
        }
    }

    pub(crate) fn of_incoming(incoming: &Incoming) -> Self {
        if incoming.orig_dst_cid().len() == FORWARDING_ID_BYTES {
            Self::Forwarding
        } else {
            Self::Cluster
        }
    }
}

pub(super) fn forwarding_connection_id() -> ConnectionId {
    let mut id = [0; FORWARDING_ID_BYTES];
    if let Err(error) = SystemRandom::new().fill(&mut id) {
        panic!("system random number generator failed: {error}");
    }
    ConnectionId::new(&id)
}
