//! Tests of the replicated state of a rebalance.

use super::*;
use crate::cluster::rebalance::RebalanceProgress;

#[test]
fn late_report_does_not_undo_a_restart_or_a_cancellation() {
    let mut cluster = TestCluster::formed();
    let moved = |cluster: &TestCluster| {
        let restored = cluster.snapshot_round_trip();
        let rebalance = restored.view().rebalance().copied();
        rebalance.map(|rebalance| rebalance.progress.moved)
    };
    cluster.accepts(Command::StartRebalance { rate: 10 });
    let started = cluster.state.revision();
    let mut progress = RebalanceProgress::START;
    progress.plan_round(&[100, 0], 20);
    let report = Command::ReportRebalance { started, progress };
    cluster.accepts(report.clone());
    assert_eq!(moved(&cluster), Some(20));

    cluster.accepts(Command::StartRebalance { rate: 50 });
    cluster.accepts(report.clone());
    assert_eq!(moved(&cluster), Some(0));

    cluster.accepts(Command::CancelRebalance);
    cluster.accepts(report);
    assert_eq!(moved(&cluster), None);
}
