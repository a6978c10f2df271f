//! Tests of the record of hints: a node learns of every loss of messages that were held for it.

use super::*;
use crate::cluster::hints::HintStatus;

fn report(status: HintStatus) -> Command {
    let peer = Origin {
        node: NodeId::new(2),
        incarnation: Incarnation::new(1),
    };
    Command::ReportHints { peer, status }
}

/// Node 1 holds hints for node 2.
fn holding() -> TestCluster {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    cluster.accepts(report(HintStatus::Held));
    cluster.snapshot_round_trip();
    cluster
}

fn has_lost_hints(cluster: &TestCluster) -> bool {
    let hints = cluster.state.view().hints(NodeId::new(2));
    hints.is_some_and(|hints| hints.lost_at.is_some())
}

#[test]
fn hints_are_lost_when_their_holder_fails_or_restarts() {
    let mut cluster = holding();
    assert!(!has_lost_hints(&cluster));
    cluster.execute(2, 1, member_down(1, 1));
    assert!(has_lost_hints(&cluster));
    let mut cluster = holding();
    cluster.start(1, 2);
    assert!(has_lost_hints(&cluster));
}

#[test]
fn delivered_hints_cannot_be_lost() {
    let mut cluster = holding();
    cluster.accepts(report(HintStatus::Delivered));
    cluster.execute(2, 1, member_down(1, 1));
    assert_eq!(cluster.state.view().hints(NodeId::new(2)), None);
}

#[test]
fn loss_is_recorded_until_the_peer_is_marked_down() {
    let mut cluster = holding();
    cluster.accepts(report(HintStatus::Overflowed));
    cluster.accepts(report(HintStatus::Delivered));
    assert!(has_lost_hints(&cluster));
    cluster.accepts(member_down(2, 1));
    cluster.accepts(report(HintStatus::Held));
    assert_eq!(cluster.state.view().hints(NodeId::new(2)), None);
}
