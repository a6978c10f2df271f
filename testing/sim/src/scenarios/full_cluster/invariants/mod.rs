//! The invariants of the full-cluster scenario.
//!
//! What clients can observe is checked by the properties that the fault-injection harness also
//! uses, with the narrower excuses in `tolerance`. Each other submodule is an invariant that needs
//! the nodes' internal state or exact timing.

mod clock_skew;
mod failure_detection;
mod log_trimming;
mod monotonic_cursors;
mod retained_state;
mod route_consistency;
mod session_expiry;
mod single_owner;
mod tolerance;
mod view_consistency;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_checkers::history::{Micros, Phase};
use quorate_checkers::indexed::{IndexedHistory, RetainedRead, Session};
use quorate_checkers::properties::{self, Property};
use quorate_model::ids::Timestamp;

use crate::engine::fault::FaultKind;
use crate::engine::scenario::Invariant;
use crate::scenarios::full_cluster::plan::FullClusterPlan;
use crate::scenarios::full_cluster::record::Failures;

/// The shared properties that apply. `single_owner`, `view_consistency`, `route_consistency` and
/// the engine check stricter forms of most others. Retained messages are read only at the end.
const PROPERTIES: [&str; 9] = [
    "no duplicates",
    "in order",
    "message integrity",
    "acknowledged delivery",
    "visible after SUBACK",
    "shared delivery",
    "will delivery",
    "retained convergence",
    "session persistence",
];

/// How long after its end a fault may still delay the cluster.
const RECOVERY_MARGIN: Micros = 2_000_000;
/// Tolerance around a session's expiry time: the cluster learns of a disconnect with some delay.
const EXPIRY_MARGIN: Micros = 1_000_000;

/// The history and faults of a completed run, and the final state of its cluster.
#[derive(Debug, Default)]
pub struct RunSummary {
    pub history: IndexedHistory,
    pub failures: Failures,
    /// The session expiry interval of each planned client, by client ID.
    pub session_expiries: BTreeMap<String, Micros>,
    /// The injected faults and their periods.
    pub faults: Vec<(Range<Micros>, FaultKind)>,
    /// Number of cores. They are machines `1..=cores`.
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
    pub retained: BTreeMap<String, String>,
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
    /// `None` for the message log, and for a route that belongs to no member.
    pub node: Option<String>,
    pub filter: String,
    /// Whether the owning node is up and, for a `Clients` route, has not restarted or rejoined
    /// since it added the route. Always `true` for a `Log` route.
    pub is_alive: bool,
}

impl RunSummary {
    /// Whether the cluster settled and the run completed. If not, deliveries may be outstanding.
    fn is_finished(&self) -> bool {
        self.history.phase(Phase::Finished).is_some()
    }

    /// The sessions of the clients that read back the retained messages.
    fn retained_readers(&self) -> impl Iterator<Item = &Session> {
        let started_at = self.retained_check_at.filter(|_| self.is_finished());
        self.history.sessions.iter().filter(move |session| {
            let first = &self.history.connections[&session.connections[0]];
            started_at.is_some_and(|started_at| first.connect_sent_at >= started_at)
        })
    }

    /// Adds each reader's wildcard subscription to the history as one read per retained topic.
    pub(super) fn index_retained_reads(&mut self) {
        let messages = self.history.messages.values().map(|sent| &sent.message);
        let retained = messages.filter(|message| message.retain);
        let topics: BTreeSet<&str> = retained.map(|message| message.topic.as_str()).collect();
        let mut reads = Vec::new();
        for session in self.retained_readers() {
            let connection = session.connections[0];
            for topic in &topics {
                let mut messages = session.received.iter();
                let response =
                    messages.rfind(|(_, received)| received.retain && received.topic == *topic);
                reads.push(RetainedRead {
                    connection,
                    topic: (*topic).to_owned(),
                    sent_at: self.history.connections[&connection].connect_sent_at,
                    response: response.map(|(at, received)| (*at, received.id.clone())),
                });
            }
        }
        self.history.reads = reads;
    }

    /// Whether a majority of the cores kept the correct time, as session expiry requires.
    fn is_time_reliable(&self) -> bool {
        let core_jumps = self.faults.iter().filter(
            |(_, kind)| matches!(kind, FaultKind::ClockJump { node, .. } if *node <= self.cores),
        );
        core_jumps.count() as u64 * 2 < self.cores
    }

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
}

struct SharedProperty(&'static Property);

impl Invariant<FullClusterPlan> for SharedProperty {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        let result = self.0.check_with(&summary.history, summary);
        let first = result.violations.into_iter().next();
        first.map_or(Ok(()), |violation| Err(violation.description))
    }
}

pub fn all() -> Vec<Box<dyn Invariant<FullClusterPlan>>> {
    let shared = PROPERTIES.map(|name| -> Box<dyn Invariant<FullClusterPlan>> {
        let property = properties::ALL
            .iter()
            .find(|property| property.name == name);
        Box::new(SharedProperty(
            property.unwrap_or_else(|| panic!("no property `{name}`")),
        ))
    });
    let internal: [Box<dyn Invariant<FullClusterPlan>>; 9] = [
        Box::new(view_consistency::ViewConsistency::default()),
        Box::new(single_owner::SingleOwner::default()),
        Box::new(retained_state::RetainedState),
        Box::new(route_consistency::RouteConsistency),
        Box::new(failure_detection::FailureDetection::default()),
        Box::new(monotonic_cursors::MonotonicCursors::default()),
        Box::new(session_expiry::SessionExpiry),
        Box::new(log_trimming::LogTrimming),
        Box::new(clock_skew::ClockSkewTolerance),
    ];
    shared.into_iter().chain(internal).collect()
}
