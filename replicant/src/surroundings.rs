//! What a replicant takes from the machine that it runs on.

use std::io;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

use crate::identity::ReplicantIdentity;

pub trait Platform: Send + Sync + 'static {
    /// None at the first start.
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, DiskError>;

    /// Returns when it is durable. Either the old or the new one is there after a crash.
    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), DiskError>;

    /// The socket that other nodes reach this one at.
    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// A socket for asking to be let in.
    fn bind_for_visit(&self) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Random bits for ids; nobody may be able to guess them.
    fn random(&self) -> u128;

    /// The wall clock, for certificates.
    fn now(&self) -> quorate_model::ids::Timestamp;
}

/// The disk did not do what it should.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(pub String);
