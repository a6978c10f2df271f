//! The test oracle: receives every event of a run, checks the invariants and keeps the first
//! violation.

use std::hash::Hash;
use std::time::Duration;

use quorate_checkers::history::Micros;
use quorate_model::state::ClusterState;
use xxhash_rust::xxh3::Xxh3;

use crate::engine::coverage::Coverage;
use crate::engine::event::{Event, HostEvent, NO_MACHINE};
use crate::engine::panics;
use crate::engine::scenario::{Invariant, Invariants, Scenario};

// The invariants that the engine checks in every scenario.
pub const NO_PANICS: &str = "no panics";
pub const NO_UNEXPECTED_EXIT: &str = "no unexpected node exit";
const CONVERGENCE: &str = "convergence";

/// Number of Raft entries between full consistency checks of the state, which are slow.
const VALIDATE_INTERVAL: u64 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub at: Micros,
    pub invariant: &'static str,
    pub detail: String,
}

#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// Hash of all events and their times. Equal plans produce equal hashes.
    pub trace_hash: u64,
    pub event_count: u64,
    pub simulated: Duration,
    /// Time from the end of the faults until the cluster had recovered; `None` if it did not.
    pub settle_time: Option<Duration>,
    pub coverage: Coverage,
    /// The number of cases checked, for each invariant that counts them.
    pub checks: Coverage,
    /// Human-readable events; empty unless requested.
    pub timeline: Vec<String>,
}

pub struct Oracle<S: Scenario> {
    pub record: S::Record,
    pub coverage: Coverage,
    invariants: Invariants<S>,
    violation: Option<Violation>,
    trace: Xxh3,
    event_count: u64,
    timeline: Option<Vec<String>>,
    /// Used between simulation steps, when turmoil's clock is unavailable.
    driver_time: Duration,
}

impl<S: Scenario> Oracle<S> {
    pub fn new(record_timeline: bool) -> Self {
        Self {
            record: S::Record::default(),
            coverage: Coverage::default(),
            invariants: S::invariants(),
            violation: None,
            trace: Xxh3::new(),
            event_count: 0,
            timeline: record_timeline.then(Vec::new),
            driver_time: Duration::ZERO,
        }
    }

    pub fn observe(&mut self, machine: u64, observation: S::Observation) {
        let event = Event {
            at: self.now(),
            machine,
            observation,
        };
        event.hash(&mut self.trace);
        self.event_count += 1;
        S::record(&mut self.record, &mut self.coverage, &event);
        let attribute = |text: String| match machine {
            NO_MACHINE => text,
            _ => format!("machine {machine}: {text}"),
        };
        if let Some(timeline) = &mut self.timeline
            && let Some(text) = S::describe(&event.observation)
        {
            timeline.push(format!("{:8.3} {}", event.at as f64 / 1e6, attribute(text)));
        }
        self.check(|invariant| invariant.observe(&event).map_err(attribute));
    }

    pub fn observe_host(&mut self, machine: u64, event: HostEvent) {
        match &event {
            HostEvent::Crashed => self.coverage.count("crashes"),
            HostEvent::PowerLost { survived, unsynced } if survived < unsynced => {
                self.coverage.count("lossy power losses");
            }
            HostEvent::FaultPointReached { point } => self.coverage.count(point),
            _ => {}
        }
        self.observe(machine, event.into());
    }

    fn check(&mut self, check: impl Fn(&mut Box<dyn Invariant<S>>) -> Result<(), String>) {
        if self.violation.is_none() {
            let at = self.now();
            self.violation =
                self.invariants
                    .iter_mut()
                    .find_map(|&mut (name, ref mut invariant)| {
                        let detail = check(invariant).err()?;
                        Some(Violation {
                            at,
                            invariant: name,
                            detail,
                        })
                    });
        }
    }

    /// Records a violation, unless an earlier one exists.
    pub fn fail(&mut self, invariant: &'static str, detail: String) {
        let at = self.now();
        // If a task panicked, report the panic as the root cause.
        let panicked = panics::first_panic().map(|panic| (NO_PANICS, panic));
        let (invariant, detail) = panicked.unwrap_or((invariant, detail));
        self.violation.get_or_insert(Violation {
            at,
            invariant,
            detail,
        });
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// The simulated time, which is the same for all machines.
    pub fn now(&self) -> Micros {
        turmoil::sim_elapsed()
            .unwrap_or(self.driver_time)
            .as_micros() as Micros
    }

    pub(super) fn set_time(&mut self, elapsed: Duration) {
        self.driver_time = elapsed;
    }

    /// Runs the end-of-run checks. `problems` describes what is left if the cluster did not settle.
    pub fn finish(
        &mut self,
        summary: &S::Summary,
        settle_time: Option<Duration>,
        problems: &[String],
    ) -> Outcome {
        self.check(|invariant| invariant.check_final(summary));
        if settle_time.is_none() {
            let detail = format!("the cluster did not settle: {}", problems.join("; "));
            self.fail(CONVERGENCE, detail);
        }
        let mut checks = Coverage::default();
        for (name, invariant) in &self.invariants {
            if let Some(checked) = invariant.checked() {
                checks.add(name, checked);
            }
        }
        Outcome {
            violation: self.violation.clone(),
            trace_hash: self.trace.digest(),
            event_count: self.event_count,
            simulated: self.driver_time,
            settle_time,
            coverage: self.coverage.clone(),
            checks,
            timeline: self.timeline.take().unwrap_or_default(),
        }
    }
}

/// Asserts the state's own invariants at some revisions. Call it after each applied entry.
pub fn validate_periodically(state: &ClusterState) {
    if state.revision().get().is_multiple_of(VALIDATE_INTERVAL) {
        state.validate();
    }
}
