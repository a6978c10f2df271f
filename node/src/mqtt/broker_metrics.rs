//! A shared handle to the MQTT broker's metrics. The admin API starts before the broker, so the
//! handle is empty until the broker attaches to it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_admin::HealthCheck;
use quorate_broker::Metrics;

#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerMetricsHandle {
    broker: Arc<OnceLock<Arc<Metrics>>>,
    /// The broker's start was delayed because no access file had been applied.
    has_awaited_file: Arc<AtomicBool>,
}

impl BrokerMetricsHandle {
    pub(super) fn attach(&self, metrics: &Arc<Metrics>) {
        // A process starts at most one broker, so the cell is still empty.
        let _ = self.broker.set(Arc::clone(metrics));
    }

    /// Makes the node unready until the broker starts. Returns true the first time.
    pub(super) fn start_awaiting_file(&self) -> bool {
        !self.has_awaited_file.swap(true, Ordering::Relaxed)
    }

    /// Returns the metrics, or `None` if no broker has started.
    pub(crate) fn get(&self) -> Option<&Metrics> {
        self.broker.get().map(|metrics| &**metrics)
    }

    /// Returns the `serving` health check, which fails while the node waits for its access file and
    /// once the broker starts to shut down. Otherwise returns `None` if no broker has started.
    pub(crate) fn health_check(&self) -> Option<HealthCheck> {
        let (ok, detail) = match self.get() {
            Some(broker) if broker.is_draining.load(Ordering::Relaxed) => {
                (false, "this node is shutting down")
            }
            Some(_) => (true, "the MQTT broker is running"),
            None if self.has_awaited_file.load(Ordering::Relaxed) => {
                (false, "no core has applied auth.file yet")
            }
            None => return None,
        };
        Some(HealthCheck {
            name: String::from("serving"),
            ok,
            detail: Some(String::from(detail)),
        })
    }

    /// Returns the number of connected clients, or `None` if no broker has started.
    pub(crate) fn client_count(&self) -> Option<u64> {
        Some(self.get()?.clients.load(Ordering::Relaxed) as u64)
    }
}
