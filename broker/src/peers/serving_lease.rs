//! The lease that allows a node to serve MQTT clients. Once it expires, the cluster may hand the
//! node's clients to other nodes.

use tokio::time::Instant;

/// How long this node may continue to serve clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingLease {
    /// The node acknowledges nothing and accepts no connections, because other nodes may have taken
    /// over its clients.
    Expired,
    /// Valid until this instant. The deadline is compared with the clock, so that a process that
    /// was suspended notices the expiry as soon as it resumes.
    Until(Instant),
    /// Never expires. Used when no other node could take over the clients, or when the node is
    /// configured to keep serving while it is isolated.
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
