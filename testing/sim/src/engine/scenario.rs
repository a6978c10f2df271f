//! The interface between the engine and a scenario.

use std::fmt;
use std::hash::Hash;

use quorate_checkers::rng::Rng;
use quorate_core::CompactionConfig;

use crate::engine::coverage::Coverage;
use crate::engine::event::{Event, HostEvent};
use crate::engine::oracle::Outcome;

/// A kind of run, implemented by its *plan*: the cluster, load and faults that a seed generates.
pub trait Scenario: Clone + fmt::Display + Send + Sync + 'static {
    /// What the machines and clients report. Observations are hashed to verify that a plan always
    /// produces the same run, so `Hash` must skip unseeded randomness such as cryptographic keys.
    type Observation: Hash + From<HostEvent>;
    /// What the scenario accumulates from the events of a run.
    type Record: Default + Send;
    /// What the invariants check at the end of a run.
    type Summary;
    /// The scenario's own part of the [`World`](crate::engine::world::World).
    type State: Default + Send + Sync;

    /// If several invariants fail at once, the first in this list is reported.
    fn invariants() -> Invariants<Self>;

    fn snapshots(&self) -> SnapshotPolicy;

    fn record(record: &mut Self::Record, coverage: &mut Coverage, event: &Event<Self::Observation>);

    /// The text for the timeline, or `None` for a routine observation.
    fn describe(observation: &Self::Observation) -> Option<String>;

    /// Runs the plan to its end or to the first violation. Call it through
    /// [`runner::run`](crate::engine::runner::run), which also catches panics.
    fn run(&self, record_timeline: bool) -> Outcome;

    /// The plan without its `index`th removable element, or `None` if it has fewer.
    fn without(&self, index: usize) -> Option<Self>;

    /// The plan in the format of the corpus, if the scenario has one.
    fn plan_file(&self) -> Option<String> {
        None
    }
}

/// Invariants with their names.
pub type Invariants<S> = Vec<(&'static str, Box<dyn Invariant<S>>)>;

/// A property that must hold in every run. An `Err` describes the violation.
pub trait Invariant<S: Scenario>: Send {
    /// Checks one event as it happens.
    fn observe(&mut self, _event: &Event<S::Observation>) -> Result<(), String> {
        Ok(())
    }

    /// Checks the completed run.
    fn check_final(&mut self, _summary: &S::Summary) -> Result<(), String> {
        Ok(())
    }

    /// How many cases were checked, for an invariant that a run may leave untested.
    fn checked(&self) -> Option<u64> {
        None
    }
}

/// An invariant that needs only the summary of the completed run.
pub struct AtEnd<T>(pub fn(&T) -> Result<(), String>);

impl<S: Scenario> Invariant<S> for AtEnd<S::Summary> {
    fn check_final(&mut self, summary: &S::Summary) -> Result<(), String> {
        (self.0)(summary)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Minimum log size before a snapshot is built, and the step in which a shard is purged.
    pub min_log_bytes: u64,
    /// Number of entries kept in the log after a snapshot.
    pub tail_entries: u64,
}

impl SnapshotPolicy {
    /// Runs are too short to need a snapshot at the default thresholds, so two seeds in five have
    /// lower ones.
    pub fn for_seed(seed: u64, rng: &mut Rng) -> Self {
        let variation = Self {
            min_log_bytes: *rng.pick(&[4_000, 20_000, 200_000]),
            tail_entries: *rng.pick(&[0, 4, 50]),
        };
        if seed % 5 < 2 {
            variation
        } else {
            Self::default()
        }
    }
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        let compaction = CompactionConfig::default();
        Self {
            min_log_bytes: compaction.min_log_bytes,
            tail_entries: compaction.tail_entries,
        }
    }
}

impl fmt::Display for SnapshotPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return formatter.write_str("default snapshot thresholds");
        }
        write!(
            formatter,
            "variation: snapshots from {} bytes of log, {} entries kept",
            self.min_log_bytes, self.tail_entries
        )
    }
}
