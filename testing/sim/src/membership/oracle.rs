//! Test oracle of the membership simulation, in which Raft nodes join and leave a cluster under
//! faults. It receives every event, updates the coverage counters and checks the invariants. Only
//! the first violation is kept.

use std::hash::Hash;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use crate::membership::coverage::MembershipCoverage;
use crate::membership::event::{Event, Observation};
use crate::membership::invariants::{self, Invariant, RunSummary};
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;

#[derive(Debug)]
pub struct Oracle {
    /// Counts the situations of interest that the run has reached.
    pub coverage: MembershipCoverage,
    invariants: Vec<Box<dyn Invariant>>,
    violation: Option<Violation>,
    trace_hasher: TraceHasher,
    event_count: u64,
    /// Human-readable events; `None` unless requested.
    event_log: Option<Vec<String>>,
    /// The time set by the simulation driver, in microseconds. Used between steps, when turmoil's
    /// clock is unavailable.
    driver_time: u64,
}

/// Running hash of all events, used to verify that a seed always produces the same run.
#[derive(Default)]
struct TraceHasher(Xxh3);

impl Oracle {
    pub fn new(log_events: bool) -> Self {
        Self {
            coverage: MembershipCoverage::default(),
            invariants: invariants::all(),
            violation: None,
            trace_hasher: TraceHasher::default(),
            event_count: 0,
            event_log: log_events.then(Vec::new),
            driver_time: 0,
        }
    }

    /// Records an observation from a simulated machine. Machine IDs start at 1; 0 is the simulation
    /// driver.
    pub fn observe(&mut self, machine: u64, observation: Observation) {
        let event = Event {
            at: self.now(),
            machine,
            observation,
        };
        event.hash(&mut self.trace_hasher.0);
        self.event_count += 1;
        self.coverage.observe(&event);
        if let Some(event_log) = &mut self.event_log {
            event_log.extend(format_event(&event));
        }
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.observe(&event) {
                let invariant = invariant.name();
                self.violation.get_or_insert_with(|| Violation {
                    at: event.at,
                    invariant,
                    detail: format!("machine {machine}: {detail}"),
                });
            }
        }
    }

    pub fn set_time(&mut self, elapsed: Duration) {
        self.driver_time = elapsed.as_micros() as u64;
    }

    /// Records a violation that was detected outside the oracle.
    pub fn fail(&mut self, invariant: &'static str, detail: String) {
        let at = self.now();
        // If a task panicked, report the panic: it is the root cause.
        let panicked = panics::first_panic().map(|panic| (NO_PANICS, panic));
        let (invariant, detail) = panicked.unwrap_or((invariant, detail));
        self.violation.get_or_insert(Violation {
            at,
            invariant,
            detail,
        });
    }

    /// Runs the checks that need the complete run.
    pub fn check_final(&mut self, summary: &RunSummary) {
        let at = self.now();
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.check_final(summary) {
                let invariant = invariant.name();
                self.violation.get_or_insert(Violation {
                    at,
                    invariant,
                    detail,
                });
            }
        }
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub fn trace_hash(&self) -> u64 {
        self.trace_hasher.0.digest()
    }

    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    pub fn event_log(&self) -> &[String] {
        self.event_log.as_deref().unwrap_or_default()
    }

    fn now(&self) -> u64 {
        turmoil::sim_elapsed().map_or(self.driver_time, |elapsed| elapsed.as_micros() as u64)
    }
}

impl std::fmt::Debug for TraceHasher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TraceHasher({:016x})", self.0.digest())
    }
}

/// Formats an event for the event log, or returns `None` for routine events. A revision is a Raft
/// log index.
fn format_event(event: &Event) -> Option<String> {
    let text = match &event.observation {
        Observation::Started { boot_count } => format!("starts (boot {boot_count})"),
        Observation::Stopped { error } => format!("stops: {error}"),
        Observation::Crashed => String::from("is killed"),
        Observation::PowerLost { survived, unsynced } => {
            format!("loses power and keeps {survived} of {unsynced} unsynced batches")
        }
        Observation::Log { text } => text.clone(),
        // A fault point is a protocol step at which a crash can be injected.
        Observation::FaultPointReached { point } => format!("reaches {point}"),
        // The phase is the node's membership state, such as joining or leaving.
        Observation::NodeStatus {
            phase,
            cluster,
            node,
        } => match (cluster, node) {
            (Some(cluster), Some(node)) => format!("is {phase}, node {node} of {cluster}"),
            _ => format!("is {phase}"),
        },
        Observation::Applied(state) if state.is_from_snapshot => {
            format!("installs a snapshot at revision {}", state.revision)
        }
        Observation::Applied(state) if !state.membership_events.is_empty() => {
            let events: Vec<String> = state
                .membership_events
                .iter()
                .map(ToString::to_string)
                .collect();
            format!("applies revision {}: {}", state.revision, events.join("; "))
        }
        Observation::Applied(_) | Observation::WriteAcked { .. } => return None,
    };
    let seconds = event.at as f64 / 1e6;
    Some(match event.machine {
        0 => format!("{seconds:8.3} {text}"),
        machine => format!("{seconds:8.3} machine {machine} {text}"),
    })
}
