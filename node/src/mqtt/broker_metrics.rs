//! A shared handle to the MQTT broker's metrics. The admin API starts before the broker, so the
//! handle is empty until the broker attaches to it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use quorate_admin::HealthCheck;
use quorate_broker::Metrics;

#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerMetricsHandle {
    broker: Arc<OnceLock<Arc<Metrics>>>,
}

impl BrokerMetricsHandle {
    pub(super) fn attach(&self, metrics: &Arc<Metrics>) {
        // A process starts at most one broker, so the cell is still empty.
        let _ = self.broker.set(Arc::clone(metrics));
    }

    /// Returns the metrics, or `None` if no broker has started.
    pub(crate) fn get(&self) -> Option<&Metrics> {
        self.broker.get().map(|metrics| &**metrics)
    }

    /// Returns the `serving` health check, which fails once the broker starts disconnecting its
    /// clients to shut down. Returns `None` if no broker has started.
    pub(crate) fn health_check(&self) -> Option<HealthCheck> {
        let is_draining = self.get()?.is_draining.load(Ordering::Relaxed);
        Some(HealthCheck {
            name: String::from("serving"),
            ok: !is_draining,
            detail: Some(String::from(if is_draining {
                "this node is shutting down"
            } else {
                "the MQTT broker is running"
            })),
        })
    }

    /// Returns the number of connected clients, or `None` if no broker has started.
    pub(crate) fn client_count(&self) -> Option<u64> {
        Some(self.get()?.clients.load(Ordering::Relaxed) as u64)
    }
}
