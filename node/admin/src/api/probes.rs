//! The health probes: `/livez` and `/readyz`.

use crate::client::{AdminClient, ClientError};

/// The result of one readiness check, shown as one line of `/readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub name: String,
    pub ok: bool,
    pub detail: Option<String>,
}

impl AdminClient {
    /// Returns whether the liveness probe succeeds.
    pub async fn is_alive(&self) -> Result<bool, ClientError> {
        let (is_alive, _) = self.probe("/livez").await?;
        Ok(is_alive)
    }

    /// Returns whether the node is ready, and a report with one line per health check.
    pub async fn readiness(&self) -> Result<(bool, String), ClientError> {
        self.probe("/readyz?verbose").await
    }
}
