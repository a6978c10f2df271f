//! Invariants checked in every run of the full-cluster simulation, one per submodule.
//!
//! The simulation runs nodes, each on a numbered *machine*, and MQTT clients while it injects
//! faults. The *message log* is the cluster's sharded store of messages for persistent sessions.
//!
//! - Delivery: `acked_delivery`, `subscriber_delivery` (both built on `expected_delivery`),
//!   `no_duplicates`, `ordering`, `shared_delivery`, `will_delivery`, `retained_convergence`.
//! - Sessions and the message log: `single_owner` (one served connection per client ID),
//!   `session_expiry`, `monotonic_cursors` (read positions never move back), `log_trimming`.
//! - Cluster state: `view_consistency` (all nodes' copies agree), `route_consistency`,
//!   `failure_detection`, `clock_skew`, `convergence` (recovery after the faults).

mod acked_delivery;
mod clock_skew;
mod convergence;
mod expected_delivery;
mod failure_detection;
mod log_trimming;
mod monotonic_cursors;
mod no_duplicates;
mod ordering;
mod retained_convergence;
mod route_consistency;
mod session_expiry;
mod shared_delivery;
mod single_owner;
mod subscriber_delivery;
mod view_consistency;
mod will_delivery;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

pub use convergence::SETTLE_TIMEOUT;

use quorate_model::ids::Timestamp;

use crate::fault::FaultKind;
use crate::full_cluster::event::Event;
use crate::full_cluster::history::{History, Micros};

/// A property of a run. A check that fails returns a description of the violation.
pub trait Invariant: Debug + Send {
    /// The name under which violations are reported.
    fn name(&self) -> &'static str;

    /// Checks one event. `history` already includes it.
    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let _ = (event, history);
        Ok(())
    }

    /// Checks the completed run.
    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        let _ = (history, summary);
        Ok(())
    }
}

/// How long after its end a fault may still delay the cluster.
const RECOVERY_MARGIN: Micros = 2_000_000;

/// The faults of a completed run and the final state of its cluster.
#[derive(Debug, Default)]
pub struct RunSummary {
    /// Time from the end of the faults until all nodes and clients had recovered; `None` if they
    /// did not.
    pub settle_time: Option<Duration>,
    /// Descriptions of whatever had not recovered.
    pub pending_problems: Vec<String>,
    /// The injected faults and their periods.
    pub faults: Vec<(Range<Micros>, FaultKind)>,
    /// Number of cores (Raft nodes). They are machines `1..=cores`.
    pub cores: u64,
    /// When a new client was started for each broker to read back the retained messages.
    pub retained_check_at: Option<Micros>,
    /// The true time at the end of the run, unaffected by clock jumps.
    pub true_time: Timestamp,
    /// The time in the replicated cluster state at the end of the run.
    pub cluster_time: Timestamp,
    pub routes: BTreeSet<Route>,
    /// The client IDs for which the cluster state records an owner, the node that serves them.
    pub owned_clients: BTreeSet<String>,
    /// The ID of the retained message of each topic.
    pub retained: BTreeMap<String, u32>,
    /// Descriptions of message log shards that store messages that no session needs.
    pub untrimmed_shards: Vec<String>,
}

/// Where a route directs matching messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteTarget {
    /// To subscribers connected to the machine.
    Clients,
    /// To persistent sessions on the machine, which read them from the message log.
    LogReaders,
    /// Into the message log.
    Log,
}

/// A route in the cluster state: a topic filter and the destination of matching messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub target: RouteTarget,
    /// The owning machine, or 0 for the message log.
    pub machine: u64,
    pub filter: String,
    /// Whether the owning node is up and, for a `Clients` route, has not restarted or rejoined
    /// since it added the route. Always `true` for a `Log` route.
    pub is_alive: bool,
}

impl RunSummary {
    /// The periods of the *disruptions*: the faults during which an invariant may relax its checks.
    /// These are all faults except clock jumps.
    fn disruptions(&self) -> impl Iterator<Item = &Range<Micros>> {
        let faults = self.faults.iter();
        let disruptions = faults.filter(|(_, kind)| !matches!(kind, FaultKind::ClockJump { .. }));
        disruptions.map(|(period, _)| period)
    }

    /// Whether `at` lies outside every disruption and its recovery margin.
    fn is_fault_free_at(&self, at: Micros) -> bool {
        let mut disruptions = self.disruptions();
        disruptions.all(|period| !(period.start..period.end + RECOVERY_MARGIN).contains(&at))
    }

    fn is_fault_free_during(&self, interval: Range<Micros>) -> bool {
        let mut disruptions = self.disruptions();
        disruptions.all(|period| {
            interval.end < period.start || period.end + RECOVERY_MARGIN < interval.start
        })
    }

    /// Whether the machine was suspended, as by SIGSTOP, at any time during `interval`.
    fn was_paused(&self, machine: u64, interval: &Range<Micros>) -> bool {
        self.faults.iter().any(|(period, kind)| {
            matches!(kind, FaultKind::Pause(paused) if paused.contains(&machine))
                && period.start < interval.end
                && interval.start < period.end
        })
    }
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(view_consistency::ViewConsistency::default()),
        Box::new(single_owner::SingleOwner::default()),
        Box::new(no_duplicates::NoDuplicates::default()),
        Box::new(ordering::MessageOrdering::default()),
        Box::new(acked_delivery::AckedDelivery),
        Box::new(subscriber_delivery::SubscriberDelivery),
        Box::new(shared_delivery::SharedDelivery),
        Box::new(will_delivery::WillDelivery),
        Box::new(retained_convergence::RetainedConvergence),
        Box::new(route_consistency::RouteConsistency),
        Box::new(failure_detection::FailureDetection::default()),
        Box::new(monotonic_cursors::MonotonicCursors::default()),
        Box::new(session_expiry::SessionExpiry::default()),
        Box::new(log_trimming::LogTrimming),
        Box::new(clock_skew::ClockSkewTolerance),
        Box::new(convergence::Convergence),
    ]
}
