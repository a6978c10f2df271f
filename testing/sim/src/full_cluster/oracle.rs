//! Test oracle of the full-cluster simulation: receives every event, updates the client history and
//! coverage counters, and checks the invariants. Only the first violation is kept.

use std::hash::Hash;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use crate::full_cluster::coverage::FullClusterCoverage;
use crate::full_cluster::event::{Event, Observation};
use crate::full_cluster::history::{History, Micros};
use crate::full_cluster::invariants::{self, Invariant, RunSummary};
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;

#[derive(Debug)]
pub struct Oracle {
    pub history: History,
    /// Counts the situations that the run has exercised.
    pub coverage: FullClusterCoverage,
    invariants: Vec<Box<dyn Invariant>>,
    violation: Option<Violation>,
    trace_hasher: TraceHasher,
    event_count: u64,
    /// Human-readable events; `None` unless requested.
    event_log: Option<Vec<String>>,
    /// The time set by the simulation driver. Used between steps, when the clock of turmoil (the
    /// simulation framework) is unavailable.
    driver_time: Micros,
}

/// Running hash of all events, used to verify that a seed always produces the same run.
#[derive(Default)]
struct TraceHasher(Xxh3);

impl Oracle {
    pub fn new(log_events: bool) -> Self {
        Self {
            history: History::default(),
            coverage: FullClusterCoverage::default(),
            invariants: invariants::all(),
            violation: None,
            trace_hasher: TraceHasher::default(),
            event_count: 0,
            event_log: log_events.then(Vec::new),
            driver_time: 0,
        }
    }

    /// Records an event on `machine`. Machine 0 stands for the clients and the simulation driver.
    pub fn observe(&mut self, machine: u64, observation: Observation) {
        let event = Event {
            at: self.now(),
            machine,
            observation,
        };
        event.hash(&mut self.trace_hasher.0);
        self.event_count += 1;
        self.coverage.observe(&event);
        self.history.observe(&event);
        if let Some(event_log) = &mut self.event_log {
            event_log.extend(format_event(&event));
        }
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.observe(&event, &self.history) {
                let invariant = invariant.name();
                self.violation.get_or_insert(Violation {
                    at: event.at,
                    invariant,
                    detail,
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

    /// Records that the cluster has recovered and no more faults will occur.
    pub fn mark_settled(&mut self) {
        self.history.settled_at = Some(self.now());
    }

    /// Runs the checks that need the complete run.
    pub fn check_final(&mut self, summary: &RunSummary) {
        let at = self.now();
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.check_final(&self.history, summary) {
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

    pub fn now(&self) -> Micros {
        turmoil::sim_elapsed().map_or(self.driver_time, |elapsed| elapsed.as_micros() as u64)
    }
}

impl std::fmt::Debug for TraceHasher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TraceHasher({:016x})", self.0.digest())
    }
}

/// Formats an event for the event log, or returns `None` for routine events.
fn format_event(event: &Event) -> Option<String> {
    let text = match &event.observation {
        Observation::Started { boot_count } => format!("starts (boot {boot_count})"),
        Observation::Crashed => String::from("is killed"),
        Observation::PowerLost { survived, unsynced } => {
            format!("loses power and keeps {survived} of {unsynced} unsynced batches")
        }
        Observation::Log { text } | Observation::FaultStarted { description: text } => text.clone(),
        // A Raft node applied the log up to the index `revision`. A member's incarnation increases
        // whenever it restarts or rejoins.
        Observation::Applied(state) if !state.members.is_empty() => {
            let members = state.members.iter().map(|member| {
                let status = if member.is_up { "up" } else { "down" };
                format!(
                    "machine {} is {status} in incarnation {}",
                    member.machine, member.incarnation
                )
            });
            let members: Vec<String> = members.collect();
            format!(
                "applies revision {}: {}",
                state.revision,
                members.join(", ")
            )
        }
        // Entries that change no member are routine. So are the periodic samples of a non-Raft
        // node's copy of the state (`ReplicantView`) and of the nodes that have subscribers
        // (`RouteOwners`).
        Observation::Applied(_)
        | Observation::ReplicantView { .. }
        | Observation::RouteOwners { .. } => {
            return None;
        }
        Observation::Client {
            client,
            client_event,
        } => format!("client {client}: {client_event:?}"),
    };
    let seconds = event.at as f64 / 1e6;
    Some(match event.machine {
        0 => format!("{seconds:8.3} {text}"),
        machine => format!("{seconds:8.3} machine {machine} {text}"),
    })
}
