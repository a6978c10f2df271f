//! An invariant of the full-cluster simulation: the cluster tolerates wall clock jumps.
//!
//! Clock jumps alone must never get a node marked down. Also, *cluster time*, the time in the
//! replicated state, must not run ahead as long as only a minority of the cores (Raft nodes) jumps
//! forwards. Otherwise, join tokens and retained messages, for example, would expire early.

use crate::fault::FaultKind;
use crate::full_cluster::history::History;
use crate::full_cluster::invariants::{Invariant, RunSummary};

/// How far cluster time may be ahead of true time. Allows for the latency of the requests with
/// which cores read each other's clocks.
const MAX_AHEAD_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct ClockSkewTolerance;

impl Invariant for ClockSkewTolerance {
    fn name(&self) -> &'static str {
        "clock skew tolerance"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // The machines whose node crashed, was marked down or had to rejoin the cluster.
        let failed = history.failed_machines();
        // Disruptions are all faults other than clock jumps.
        if summary.disruptions().next().is_none() && !failed.is_empty() {
            return Err(format!(
                "machines {failed:?} were marked down without a fault"
            ));
        }
        // The cores are the nodes numbered `1..=summary.cores`.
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
