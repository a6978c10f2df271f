//! Clock jumps alone never get a node marked down, and cluster time does not run ahead as long as
//! only a minority of the cores jumps forwards. Otherwise join tokens and retained messages would
//! expire early.

use super::{FullClusterPlan, Invariant, RunSummary};
use crate::engine::fault::FaultKind;

/// How far cluster time may be ahead of true time. Allows for the latency of the requests with
/// which cores read each other's clocks.
const MAX_AHEAD_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct ClockSkewTolerance;

impl Invariant<FullClusterPlan> for ClockSkewTolerance {
    fn name(&self) -> &'static str {
        "clock skew tolerance"
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        let failed = summary.failures.times.keys().collect::<Vec<_>>();
        if summary.disruptions().next().is_none() && !failed.is_empty() {
            return Err(format!("nodes {failed:?} were marked down without a fault"));
        }
        let is_forward_core_jump = |kind: &FaultKind| match kind {
            FaultKind::ClockJump { node, by_ms } => *node <= summary.cores && *by_ms > 0,
            _ => false,
        };
        let jumps = summary
            .faults
            .iter()
            .filter(|(_, kind)| is_forward_core_jump(kind));
        let (cluster_time, true_time) = (summary.cluster_time, summary.true_time);
        if jumps.count() as u64 * 2 < summary.cores
            && cluster_time > true_time.plus_millis(MAX_AHEAD_MS)
        {
            let ahead_ms = cluster_time.get() - true_time.get();
            return Err(format!("cluster time is {ahead_ms} ms ahead of true time"));
        }
        Ok(())
    }
}
