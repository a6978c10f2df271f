//! Tests that a client ID moves only once its owner has closed the connection or is down.

use super::*;

/// Node 1 of three owns the client `a` through `first_claim`. Also returns the epoch.
fn cluster_with_owner(first_claim: Command) -> (TestCluster, Epoch) {
    let mut cluster = TestCluster::unformed();
    cluster.accepts(form([1, 2, 3].map(|id| member(core(id))).into()));
    cluster.run(first_claim);
    let epoch = cluster.epoch_of("a").unwrap();
    (cluster, epoch)
}

/// The nodes that are told to claim again, each with the epoch to expect.
fn completions(applied: Applied) -> Vec<(u64, Option<Epoch>)> {
    let completion = |(node, notice): (NodeId, Notice)| match notice {
        Notice::HandoverComplete { current, .. } => (node.get(), current),
        other => panic!("{other:?}"),
    };
    applied.notices.into_iter().map(completion).collect()
}

#[test]
fn takeover_waits_for_handover_by_the_owner() {
    let (mut cluster, epoch) = cluster_with_owner(claim_session("a", session(None, 60)));
    let resume = || claim_session("a", session(Some(epoch), 60));
    let requested = Notice::HandoverRequested {
        client: client("a"),
        epoch,
    };
    let applied = cluster.effects(2, resume());
    assert_eq!(applied.notices, [(NodeId::new(1), requested)]);
    // Neither time nor a clean start ends the wait.
    cluster.time += 60_000;
    assert_eq!(cluster.execute(2, 1, resume()), waits_for(1));
    assert_eq!(cluster.execute(2, 1, claim("a", Some(epoch))), waits_for(1));
    // Node 1 is still the owner, and can change the session.
    cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));
    cluster.snapshot_round_trip();
    let applied = cluster.effects(1, leave_session("a", epoch, Some(60)));
    assert_eq!(completions(applied), [(2, Some(epoch))]);
    // Node 1 keeps its reader route until another node claims the session.
    assert_eq!(cluster.targets("t"), ["Log", &reader(1)]);
    let grant = cluster.grant(2, "a", session(Some(epoch), 60));
    assert_eq!(grant.checkpoint.cursors, [cursor(0, 5, &[])]);
}

#[test]
fn every_competing_node_is_told_of_a_release() {
    let (mut cluster, epoch) = cluster_with_owner(claim("a", None));
    for node in [2, 3, 2] {
        assert_eq!(
            cluster.execute(node, 1, claim("a", Some(epoch))),
            waits_for(1)
        );
    }
    let applied = cluster.effects(1, release("a", epoch));
    assert_eq!(completions(applied), [(2, None), (3, None)]);
}

/// An owner that has missed the request claims its clients again in its resync.
#[test]
fn reclaim_by_the_owner_restarts_the_handover() {
    let (mut cluster, epoch) = cluster_with_owner(claim("a", None));
    cluster.execute(2, 1, claim("a", Some(epoch)));
    let applied = cluster.effects(1, claim("a", Some(epoch)));
    assert_eq!(completions(applied), [(2, cluster.epoch_of("a"))]);
}

#[test]
fn takeover_after_an_interrupted_takeover_still_waits() {
    let (mut cluster, epoch) = cluster_with_owner(claim("a", None));
    assert_eq!(cluster.execute(2, 1, claim("a", Some(epoch))), waits_for(1));
    cluster.execute(3, 1, member_down(2, 1));
    assert_eq!(cluster.execute(3, 1, claim("a", Some(epoch))), waits_for(1));
    // A node's failure costs no notice per waiting client.
    assert!(cluster.effects(3, member_down(1, 1)).notices.is_empty());
    let reply = cluster.execute(3, 1, claim("a", None));
    assert!(matches!(reply, Reply::Claimed { .. }), "{reply:?}");
}

#[test]
fn claim_with_an_outdated_epoch_requests_no_handover() {
    let (mut cluster, _) = cluster_with_owner(claim_session("a", session(None, 60)));
    let reclaim = claim_session("a", local_session(None));
    assert!(cluster.effects(2, reclaim).notices.is_empty());
}
