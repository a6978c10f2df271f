//! The lease that allows a node to serve MQTT clients. Once it expires, the cluster may hand the
//! node's clients to other nodes.

use tokio::time::Instant;

/// For how long this node may serve clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingLease {
    /// Other nodes may have taken over its clients, so the node acknowledges nothing and accepts no
    /// connections.
    Expired,
    /// Valid until this instant. A process that was suspended must check the clock before it
    /// continues.
    Until(Instant),
    /// Never expires: no other node could take over the clients.
    #[default]
    Unlimited,
}

impl ServingLease {
    pub(super) fn is_expired(self) -> bool {
        match self {
            Self::Expired => true,
            Self::Until(expiry) => expiry <= Instant::now(),
            Self::Unlimited => false,
        }
    }
}
