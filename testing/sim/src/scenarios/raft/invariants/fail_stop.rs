//! After a disk error, a process issues no further writes or syncs and stops within a bounded time.
//! The limit does not apply while the process is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Invariant, Plan, RunRecord};
use crate::engine::event::HostEvent;
use crate::scenarios::raft::event::{Event, Observation};
use quorate_checkers::history::Micros;

/// Time allowed to stop. It is short because stopping only requires tasks to be polled.
const STOP_TIMEOUT: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct FailStop {
    /// By node: when its disk failed or, if it was paused since then, when it resumed.
    failed_since: BTreeMap<u64, Micros>,
    paused: BTreeSet<u64>,
    now: Micros,
}

impl Invariant<Plan> for FailStop {
    fn name(&self) -> &'static str {
        "fail-stop on disk error"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        self.now = event.at;
        let node = event.machine;
        self.check_deadline(node)?;
        match &event.observation {
            Observation::DiskFailed { .. } => {
                self.failed_since.entry(node).or_insert(event.at);
            }
            Observation::FailedDiskUsed { operation } => {
                return Err(format!("attempted to {operation} after its disk failed"));
            }
            Observation::Host(HostEvent::Paused) => {
                self.paused.insert(node);
            }
            Observation::Host(HostEvent::Resumed) => {
                self.paused.remove(&node);
                self.failed_since
                    .entry(node)
                    .and_modify(|since| *since = event.at);
            }
            Observation::Stopped { .. } | Observation::Host(HostEvent::Crashed) => {
                self.failed_since.remove(&node);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, _: &RunRecord) -> Result<(), String> {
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
