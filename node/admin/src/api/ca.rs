//! Rotation of the built-in CA: `/api/v1/cluster/ca`.

use crate::client::{AdminClient, ClientError};

impl AdminClient {
    /// Starts replacing the certificate authority (CA) that signs node certificates.
    pub async fn rotate_ca(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/cluster/ca/rotate").await
    }

    /// Completes the replacement that `rotate_ca` started: the cluster stops trusting the old CA.
    pub async fn finish_ca_rotation(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/cluster/ca/finish").await
    }
}
