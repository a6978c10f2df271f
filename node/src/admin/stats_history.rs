//! The samples of the cluster's activity that this core has collected.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_admin::api::{FaultTolerance, Sample, Stats};
use quorate_core::ShardBacklog;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// One hour.
const MAX_SAMPLES: usize = 1_800;
/// Outlasts the pause between two polls of the console.
const READER_MEMORY: Duration = Duration::from_secs(5);

/// What a core has noticed about other nodes while sampling them. Nodes are given by name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The nodes that are up, but have repeatedly failed to respond.
    pub(super) unreachable: Vec<String>,
    /// The nodes that have recently dropped messages for lack of space.
    pub(super) overflowing: Vec<String>,
    /// The nodes whose clients waited too long for responses in the latest sample.
    pub(super) slow: Vec<String>,
    /// The nodes that have repeatedly been unable to use a shard that others can.
    #[serde(default)]
    pub(super) lone_stalls: Vec<String>,
}

impl Findings {
    pub(super) fn is_empty(&self) -> bool {
        let lists = [
            &self.unreachable,
            &self.overflowing,
            &self.slow,
            &self.lone_stalls,
        ];
        lists.into_iter().all(Vec::is_empty)
    }
}

#[derive(Default)]
pub(crate) struct StatsHistory {
    samples: Mutex<VecDeque<Sample>>,
    read_at: Mutex<Option<Instant>>,
    pub(super) findings: Mutex<Findings>,
    pub(super) fault_tolerance: Mutex<Option<FaultTolerance>>,
    /// The latest measurements of the shards that this core leads.
    pub(super) backlogs: Mutex<Vec<ShardBacklog>>,
}

impl StatsHistory {
    pub(super) fn push(&self, sample: Sample) {
        let mut samples = self.samples.lock();
        // Keeps the samples in order if the clock is set back.
        while samples
            .back()
            .is_some_and(|last| last.time_ms >= sample.time_ms)
        {
            samples.pop_back();
        }
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    pub(super) fn clear(&self) {
        self.samples.lock().clear();
        *self.findings.lock() = Findings::default();
        *self.fault_tolerance.lock() = None;
        self.backlogs.lock().clear();
    }

    pub(super) fn has_reader(&self) -> bool {
        let read_at = *self.read_at.lock();
        read_at.is_some_and(|at| at.elapsed() < READER_MEMORY)
    }

    pub(super) fn after(&self, time_ms: u64) -> Stats {
        *self.read_at.lock() = Some(Instant::now());
        let samples = self.samples.lock();
        let first = samples.partition_point(|sample| sample.time_ms <= time_ms);
        Stats {
            interval_ms: SAMPLE_INTERVAL.as_millis() as u64,
            samples: samples.range(first..).cloned().collect(),
        }
    }
}
