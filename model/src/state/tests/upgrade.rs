//! Tests of the cluster version: it rises only once all cores and running replicants support it.

use super::*;

const FINALIZE: Command = Command::FinalizeUpgrade { version: 2 };

/// Restarts `node` with a release that supports versions up to `max_version`.
fn restart(cluster: &mut TestCluster, node: u64, max_version: u16) -> Reply {
    let incarnation = cluster.member(node).incarnation.next();
    let command = Command::MemberUp {
        max_version,
        memory_limit: None,
        incarnation,
        addresses: Vec::new(),
        version: String::new(),
    };
    cluster.execute(node, incarnation.get(), command)
}

fn too_old(node: u64) -> Reply {
    let node = NodeId::new(node);
    Reply::Rejected(Rejection::NodeTooOld { node, version: 2 })
}

#[test]
fn finalizing_needs_every_core_upgraded() {
    let mut cluster = TestCluster::formed();
    restart(&mut cluster, 1, 2);
    assert_eq!(cluster.execute(1, 2, FINALIZE), too_old(2));
    cluster.execute(1, 2, member_down(2, 1));
    assert_eq!(cluster.execute(1, 2, FINALIZE), too_old(2));
    assert_eq!(cluster.state.view().cluster_version(), 1);

    restart(&mut cluster, 2, 2);
    assert_eq!(cluster.execute(1, 2, FINALIZE), Reply::Done);
    assert_eq!(cluster.snapshot_round_trip().view().cluster_version(), 2);
}

#[test]
fn rollback_is_possible_only_before_finalizing() {
    let mut cluster = TestCluster::formed();
    restart(&mut cluster, 1, 2);
    restart(&mut cluster, 2, 2);
    assert_eq!(restart(&mut cluster, 2, 1), Reply::Done);
    assert_eq!(cluster.execute(1, 2, FINALIZE), too_old(2));

    restart(&mut cluster, 2, 2);
    cluster.execute(1, 2, FINALIZE);
    assert_eq!(restart(&mut cluster, 2, 1), too_old(2));
    let lower = Command::FinalizeUpgrade { version: 1 };
    assert_eq!(cluster.execute(1, 2, lower), Reply::Done);
    assert_eq!(cluster.state.view().cluster_version(), 2);
}
