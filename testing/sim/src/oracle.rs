//! The test oracle of the simulator's Raft scenario, which runs Raft nodes and clients under
//! injected faults. It receives every event of a run, checks the invariants and keeps the first
//! violation.

use std::time::Duration;

use crate::coverage::CoverageTracker;
use crate::event::{Event, Observation};
use crate::history::{Action, History, Micros, OperationId, Outcome};
use crate::invariants::{self, FinalState, Invariant, RunRecord};
use crate::journal::Journal;
use crate::panics;
use crate::trace::Trace;
use quorate_checkers::linearizable::claims::NodeIncarnation;

/// Name of the invariant that a panic violates.
pub const NO_PANICS: &str = "no panics";

/// A failed invariant check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub at: Micros,
    pub invariant: &'static str,
    pub detail: String,
}

#[derive(Debug)]
pub struct Oracle {
    /// The clients' operations and their outcomes, for the linearizability check.
    pub history: History,
    /// The committed values at each revision (Raft log index): the reference for what reads must
    /// return.
    pub journal: Journal,
    /// A running hash of all events, by which two runs can be compared.
    pub trace: Trace,
    /// Counts how often the run reached elections, snapshots, crashes and so on.
    pub coverage: CoverageTracker,
    invariants: Vec<Box<dyn Invariant>>,
    violation: Option<Violation>,
    /// Human-readable process and fault events, if recording is enabled.
    timeline: Option<Vec<String>>,
    /// The last value returned by `unique_value`.
    last_unique_value: u64,
    /// The simulated time as last given to `set_time`. Used between simulation steps, when
    /// turmoil's clock is unavailable.
    driver_time: Micros,
}

impl Oracle {
    pub fn new(record_timeline: bool) -> Self {
        Self {
            history: History::default(),
            journal: Journal::default(),
            trace: Trace::default(),
            coverage: CoverageTracker::default(),
            invariants: invariants::all(),
            violation: None,
            timeline: record_timeline.then(Vec::new),
            last_unique_value: 0,
            driver_time: 0,
        }
    }

    /// Records an event on `node` (0 for the whole cluster) and checks the invariants against it.
    pub fn observe(&mut self, node: u64, observation: Observation) {
        let event = Event {
            at: self.now(),
            node,
            observation,
        };
        self.trace.record(&event);
        self.coverage.observe(&event);
        if let Some(timeline) = &mut self.timeline {
            timeline.extend(describe(&event));
        }
        if let Observation::Applied(summary) = &event.observation {
            self.journal.record(summary);
        }
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.observe(&event) {
                let name = invariant.name();
                self.violation.get_or_insert_with(|| Violation {
                    at: event.at,
                    invariant: name,
                    detail: format!("node {node}: {detail}"),
                });
            }
        }
    }

    /// Records the start of a client operation. `process` identifies the issuing node and its
    /// incarnation (restart count).
    pub fn invoke(&mut self, process: NodeIncarnation, action: Action) -> OperationId {
        let now = self.now();
        let id = self.history.invoke(process, now, action);
        self.observe(process.node, Observation::Invoked { id, action });
        id
    }

    pub fn complete(&mut self, id: OperationId, outcome: Outcome) {
        self.history.complete(id, outcome);
        let node = self.history.operation(id).process.node;
        self.observe(node, Observation::Completed { id, outcome });
    }

    pub fn set_time(&mut self, elapsed: Duration) {
        self.driver_time = elapsed.as_micros() as Micros;
    }

    /// Returns the simulated time, which is the same for all nodes.
    pub fn now(&self) -> Micros {
        turmoil::sim_elapsed().map_or(self.driver_time, |elapsed| elapsed.as_micros() as Micros)
    }

    /// Returns a value that is unique within this run.
    pub fn unique_value(&mut self) -> u64 {
        self.last_unique_value += 1;
        self.last_unique_value
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation, unless an earlier one exists.
    pub fn fail(&mut self, invariant: &'static str, detail: String) {
        let at = self.now();
        // If a task panicked, report the panic as the root cause.
        let panic_violation = panics::first_panic().map(|panic| (NO_PANICS, panic));
        let (invariant, detail) = panic_violation.unwrap_or((invariant, detail));
        self.violation.get_or_insert(Violation {
            at,
            invariant,
            detail,
        });
    }

    /// Runs the end-of-run checks. `recovery` is the time from the end of the faults until the
    /// cluster had recovered, or `None` if it did not.
    pub fn finish(&mut self, final_states: &[FinalState], recovery: Option<Duration>) {
        let at = self.now();
        let record = RunRecord {
            history: &self.history,
            journal: &self.journal,
            final_states,
            recovery,
        };
        for invariant in &mut self.invariants {
            if let Err(detail) = invariant.check_final(&record) {
                let name = invariant.name();
                self.violation.get_or_insert(Violation {
                    at,
                    invariant: name,
                    detail,
                });
            }
        }
    }

    pub fn timeline(&self) -> &[String] {
        self.timeline.as_deref().unwrap_or_default()
    }
}

/// Formats an event for the timeline, or returns `None` for routine events.
fn describe(event: &Event) -> Option<String> {
    let description = match &event.observation {
        Observation::Started { incarnation } => format!("starts as incarnation {incarnation}"),
        Observation::Stopped { error } => format!("stops: {error}"),
        Observation::Fault { description } => description.clone(),
        Observation::Crashed => "is killed".to_owned(),
        Observation::PowerLost { survived, unsynced } => {
            format!("loses power and keeps {survived} of {unsynced} unsynced batches")
        }
        Observation::Resumed => "resumes".to_owned(),
        Observation::DiskFailed { error } => format!("gets a disk error: {error}"),
        Observation::FailedDiskUsed { operation } => {
            format!("attempts to {operation} after its disk failed")
        }
        Observation::BecameLeader { term } => format!("becomes leader of term {term}"),
        Observation::NewSnapshot { revision } => {
            format!("has a snapshot of revision {revision}")
        }
        Observation::Restored(summary) => {
            format!("restores a snapshot of revision {}", summary.revision)
        }
        Observation::Ready
        | Observation::Paused
        | Observation::MembersChanged { .. }
        | Observation::Applied(_)
        | Observation::Invoked { .. }
        | Observation::Completed { .. } => return None,
    };
    let seconds = event.at as f64 / 1e6;
    Some(match event.node {
        0 => format!("{seconds:8.3} {description}"),
        node => format!("{seconds:8.3} node {node} {description}"),
    })
}
