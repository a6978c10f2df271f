//! An invariant of the Raft simulation: after a disk error, a node's process issues no further
//! writes or syncs and stops within a bounded time. The limit does not apply while the simulator
//! has the process paused, as if by SIGSTOP.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Invariant, RunRecord};
use crate::event::{Event, Observation};
use crate::history::Micros;

/// Time allowed to stop. It is short because stopping only requires tasks to be polled.
const STOP_TIMEOUT: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct FailStop {
    /// By node: when its disk failed or, if it was paused since then, when it resumed.
    failed_since: BTreeMap<u64, Micros>,
    paused: BTreeSet<u64>,
    now: Micros,
}

impl Invariant for FailStop {
    fn name(&self) -> &'static str {
        "fail-stop on disk error"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        self.now = event.at;
        let node = event.node;
        self.check_deadline(node)?;
        match &event.observation {
            Observation::DiskFailed { .. } => {
                self.failed_since.entry(node).or_insert(event.at);
            }
            Observation::FailedDiskUsed { operation } => {
                return Err(format!("attempted to {operation} after its disk failed"));
            }
            Observation::Paused => {
                self.paused.insert(node);
            }
            Observation::Resumed => {
                self.paused.remove(&node);
                self.failed_since
                    .entry(node)
                    .and_modify(|since| *since = event.at);
            }
            Observation::Stopped { .. } | Observation::Crashed => {
                self.failed_since.remove(&node);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, _: &RunRecord<'_>) -> Result<(), String> {
        let nodes: Vec<u64> = self.failed_since.keys().copied().collect();
        nodes
            .into_iter()
            .try_for_each(|node| self.check_deadline(node))
    }
}

impl FailStop {
    fn check_deadline(&self, node: u64) -> Result<(), String> {
        let since = self.failed_since.get(&node).copied();
        let since = since.filter(|_| !self.paused.contains(&node));
        match since.map(|since| Duration::from_micros(self.now - since)) {
            Some(elapsed) if elapsed > STOP_TIMEOUT => {
                Err(format!("still running {elapsed:?} after its disk failed"))
            }
            Some(_) | None => Ok(()),
        }
    }
}
