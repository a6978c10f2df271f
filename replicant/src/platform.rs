//! The disk, network, randomness and clock of a replicant, which the simulator replaces.

use std::io;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

use crate::identity::ReplicantIdentity;

pub trait Platform: Send + Sync + 'static {
    /// Loads the node's persistent identity: its name, ID, private key and cluster membership.
    /// Returns `None` on the first start.
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, DiskError>;

    /// Saves the identity durably and atomically: a crash leaves either the old or the new one.
    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), DiskError>;

    /// Binds the socket at which other nodes reach this one.
    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Binds a temporary socket from which to ask to join the cluster.
    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Returns unpredictable random bits for IDs.
    fn random(&self) -> u128;

    /// Wall-clock time, for checking certificates.
    fn now(&self) -> quorate_model::ids::Timestamp;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(pub String);
