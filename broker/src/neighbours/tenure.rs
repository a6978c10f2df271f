//! For how long a node may serve its clients.

use tokio::time::Instant;

/// What a node has of its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingLease {
    /// Others may have its clients: it acknowledges nothing, and lets nobody in.
    Over,
    /// A lease. A node that stood still must not go on before it has looked at the time.
    Until(Instant),
    /// There is nobody who could take them.
    #[default]
    Lasting,
}

impl ServingLease {
    pub(super) fn is_over(self) -> bool {
        match self {
            Self::Over => true,
            Self::Until(end) => end <= Instant::now(),
            Self::Lasting => false,
        }
    }
}
