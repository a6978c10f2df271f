//! A shared handle to the MQTT broker's metrics. The admin API starts before the broker, so the
//! handle is empty until the broker attaches to it, and again while the node changes its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use quorate_admin::HealthCheck;
use quorate_admin::api::DrainStatus;
use quorate_broker::{BrokerAdmin, Condition, Metrics};
use quorate_conf::Config;

use super::drain::Drainer;
use super::file_reload::Reloader;

/// How long a broker thread must be stuck before only a restart is likely to help.
const DEAD_AFTER_S: u64 = 60;

/// Whether the broker accepts clients, or why it does not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServingState {
    Starting,
    AwaitingAccessFile,
    NoListener,
    Running,
    Draining,
    ShuttingDown,
}

impl ServingState {
    const fn description(self) -> &'static str {
        match self {
            Self::Starting => "the MQTT listeners are not open yet",
            Self::AwaitingAccessFile => "no core has applied auth.file yet",
            Self::NoListener => "no MQTT listener is open",
            Self::Running => "the MQTT broker is running",
            Self::Draining => "this node is draining",
            Self::ShuttingDown => "this node is shutting down",
        }
    }
}

#[derive(Clone)]
pub(crate) struct BrokerMetricsHandle {
    /// The node's own configuration had a listener at startup.
    expects_listeners: bool,
    broker: Arc<RwLock<Option<Arc<Metrics>>>>,
    admin: Arc<RwLock<Option<BrokerAdmin>>>,
    /// The broker's start was delayed because no access file had been applied.
    has_awaited_file: Arc<AtomicBool>,
    pub(crate) drainer: Arc<Drainer>,
    pub(crate) reloader: Arc<Reloader>,
}

impl BrokerMetricsHandle {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            expects_listeners: !config.listeners.enabled.is_empty(),
            broker: Arc::default(),
            admin: Arc::default(),
            has_awaited_file: Arc::default(),
            drainer: Arc::default(),
            reloader: Arc::default(),
        }
    }

    pub(super) fn attach(&self, metrics: &Arc<Metrics>) {
        *self.broker.write() = Some(Arc::clone(metrics));
    }

    pub(super) fn attach_admin(&self, admin: BrokerAdmin) {
        *self.admin.write() = Some(admin);
    }

    /// Forgets the broker, which has stopped, and any drain or rebalance of its clients.
    pub(crate) fn detach(&self) {
        *self.broker.write() = None;
        *self.admin.write() = None;
        self.has_awaited_file.store(false, Ordering::Relaxed);
        self.drainer.undrain();
    }

    /// `None` if no broker has started.
    pub(crate) fn admin(&self) -> Option<BrokerAdmin> {
        self.admin.read().clone()
    }

    pub(crate) fn has_listeners(&self) -> bool {
        self.admin().map_or(self.expects_listeners, |admin| {
            !admin.listeners().is_empty()
        })
    }

    /// `None` unless a drain has been started.
    pub(crate) fn drain_status(&self) -> Option<DrainStatus> {
        self.drainer.status(self.client_count().unwrap_or(0))
    }

    /// Records why the broker has not started. Returns true the first time.
    pub(super) fn start_awaiting_file(&self) -> bool {
        !self.has_awaited_file.swap(true, Ordering::Relaxed)
    }

    /// Returns the metrics, or `None` if no broker has started.
    pub(crate) fn get(&self) -> Option<Arc<Metrics>> {
        self.broker.read().clone()
    }

    /// `None` if the node has no listeners, and was started without any.
    fn serving_state(&self) -> Option<ServingState> {
        match self.get() {
            _ if !self.has_listeners() => {
                self.expects_listeners.then_some(ServingState::NoListener)
            }
            Some(broker) if broker.is_shutting_down.load(Ordering::Relaxed) => {
                Some(ServingState::ShuttingDown)
            }
            _ if self.drain_status().is_some() => Some(ServingState::Draining),
            Some(_) => Some(ServingState::Running),
            None if self.has_awaited_file.load(Ordering::Relaxed) => {
                Some(ServingState::AwaitingAccessFile)
            }
            None => Some(ServingState::Starting),
        }
    }

    /// Returns the `serving` health check, which fails until the listeners are open and once the
    /// node drains or shuts down. Returns `None` if the node has no listeners.
    fn serving_check(&self) -> Option<HealthCheck> {
        let state = self.serving_state()?;
        Some(HealthCheck {
            name: String::from("serving"),
            ok: state == ServingState::Running,
            detail: Some(String::from(state.description())),
        })
    }

    /// Returns the `serving` check, and a failed check for each condition that makes this node a
    /// worse choice for a client than another.
    pub(crate) fn health_checks(&self) -> Vec<HealthCheck> {
        let failed = self.conditions().into_iter().filter_map(|condition| {
            let name = match condition {
                Condition::StuckReactor { .. } => "threads",
                Condition::LowMemory { has_room, .. } if !has_room => "memory",
                Condition::LowMemory { .. }
                | Condition::StalledWrites { .. }
                | Condition::StalledReads { .. }
                | Condition::LogFull => return None,
            };
            Some(HealthCheck {
                name: String::from(name),
                ok: false,
                detail: Some(condition.to_string()),
            })
        });
        self.serving_check().into_iter().chain(failed).collect()
    }

    /// Returns a line for `/readyz` for each fault of the message log. Those can concern all
    /// nodes, and failing their probes would only stop the traffic that does not need it. Low
    /// memory is also only a warning while the clients that could relieve it can connect.
    pub(crate) fn warnings(&self) -> String {
        let lines = self.conditions().into_iter().filter_map(|condition| {
            let name = match condition {
                Condition::StalledWrites { .. } | Condition::StalledReads { .. } => "delivery",
                Condition::LogFull => "log writes",
                Condition::LowMemory { has_room: true, .. } => "memory",
                Condition::StuckReactor { .. } | Condition::LowMemory { .. } => return None,
            };
            Some(format!("[!] {name}: {condition}\n"))
        });
        lines.collect()
    }

    /// Returns the condition that fails the liveness probe, if any.
    pub(crate) fn fatal_condition(&self) -> Option<Condition> {
        self.conditions().into_iter().find(|condition| {
            matches!(condition, Condition::StuckReactor { seconds, .. } if *seconds >= DEAD_AFTER_S)
        })
    }

    /// Describes everything that keeps the broker from serving, for the cluster status.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.problems_except(&[ServingState::Running])
    }

    /// Like `problems`, but without the steps of a planned restart.
    pub(crate) fn faults(&self) -> Vec<String> {
        self.problems_except(&[
            ServingState::Starting,
            ServingState::Running,
            ServingState::Draining,
            ServingState::ShuttingDown,
        ])
    }

    fn problems_except(&self, expected: &[ServingState]) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(state) = self.serving_state()
            && !expected.contains(&state)
        {
            problems.push(String::from(state.description()));
        }
        problems.extend(self.conditions().iter().map(ToString::to_string));
        problems
    }

    fn conditions(&self) -> Vec<Condition> {
        self.get()
            .map_or_else(Vec::new, |broker| broker.health.conditions())
    }

    /// Returns the number of connected clients, or `None` if no broker has started.
    pub(crate) fn client_count(&self) -> Option<u64> {
        Some(self.get()?.clients.load(Ordering::Relaxed) as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn handle(expects_listeners: bool) -> BrokerMetricsHandle {
        BrokerMetricsHandle {
            expects_listeners,
            broker: Arc::default(),
            admin: Arc::default(),
            has_awaited_file: Arc::default(),
            drainer: Arc::default(),
            reloader: Arc::default(),
        }
    }

    #[test]
    fn drain_does_not_carry_over_into_the_next_cluster() {
        let handle = handle(true);
        handle.attach(&Arc::default());
        handle.drainer.drain(None, Duration::ZERO);
        assert!(!handle.health_checks()[0].ok);
        handle.detach();
        handle.attach(&Arc::default());
        assert!(handle.health_checks()[0].ok);
    }

    #[test]
    fn node_with_listeners_is_not_ready_until_they_are_open() {
        assert!(handle(false).health_checks().is_empty());
        let handle = handle(true);
        assert!(!handle.health_checks()[0].ok);
        assert_eq!(handle.problems(), ["the MQTT listeners are not open yet"]);
        assert!(handle.faults().is_empty());
        handle.attach(&Arc::default());
        assert!(handle.health_checks()[0].ok && handle.problems().is_empty());
    }
}
