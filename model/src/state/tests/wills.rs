//! Tests of wills in the cluster state machine: exactly one node gets to publish a will, whichever
//! node fails.

use super::*;
use crate::limits::MAX_CLAIM_BYTES;
use crate::session::will::Will;

fn take_will(name: &str, epoch: Epoch) -> Command {
    let client = client(name);
    Command::TakeWill { client, epoch }
}

fn granted_epoch(reply: &Reply) -> Epoch {
    match reply {
        Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => *epoch,
        other => panic!("{other:?}"),
    }
}

fn inherited_will(reply: &Reply) -> &Will {
    match reply {
        Reply::ClaimedWithPreviousWill { will, .. } => will,
        other => panic!("{other:?}"),
    }
}

const NO_WILL: Reply = Reply::Rejected(Rejection::NoSuchWill);

#[test]
fn only_the_owner_takes_the_will_and_only_once() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    assert_eq!(cluster.execute(2, 1, take_will("c", claimed)), NO_WILL);
    assert_eq!(cluster.run(take_will("c", epoch(1))), NO_WILL);
    cluster.accepts(take_will("c", claimed));
    assert_eq!(cluster.run(take_will("c", claimed)), NO_WILL);
    assert!(cluster.owner_of("c").is_some());
    cluster.snapshot_round_trip();
}

#[test]
fn next_owner_inherits_the_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    let inherited = cluster.execute(2, 1, claim_with_will("c", Some(claimed), will("y", 0)));
    assert_eq!(inherited_will(&inherited), &will("x", 0));
    // The previous owner can no longer take its will; the new will has replaced it.
    assert_eq!(cluster.run(take_will("c", claimed)), NO_WILL);
    let reply = cluster.run(claim("c", Some(granted_epoch(&inherited))));
    assert_eq!(inherited_will(&reply), &will("y", 0));
    let last = cluster.execute(2, 1, claim("c", Some(granted_epoch(&reply))));
    assert!(matches!(last, Reply::Claimed { .. }));
}

#[test]
fn releasing_a_claim_discards_its_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    cluster.accepts(release("c", claimed));
    cluster.execute(2, 1, member_down(1, 1));
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn wills_of_a_down_node_are_offered_until_taken() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("at-once", None, will("x", 0))));
    cluster.run(claim_with_will("later", None, will("y", 10)));
    cluster.execute(2, 1, member_down(1, 1));
    let offer = |cluster: &mut TestCluster, to| {
        let to = NodeId::new(to);
        let notices = cluster.effects(2, Command::OfferWills { to }).notices;
        let offers = notices.into_iter().map(|(node, notice)| match notice {
            Notice::WillDue { client, .. } => (node.get(), client.as_str().to_owned()),
            other => panic!("{other:?}"),
        });
        offers.collect::<Vec<_>>()
    };
    // Node 1 is down, so it is offered nothing.
    assert_eq!(offer(&mut cluster, 1), []);
    let immediate_offer = [(2, String::from("at-once"))];
    assert_eq!(offer(&mut cluster, 2), immediate_offer);
    // An offer is repeated only if no node has taken the will within 3 seconds.
    assert_eq!(offer(&mut cluster, 2), []);
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), immediate_offer);
    assert_eq!(
        cluster.execute(2, 1, take_will("at-once", claimed)),
        Reply::Done
    );
    // The 10-second delay of the second will has now passed.
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), [(2, String::from("later"))]);
    cluster.snapshot_round_trip();
}

/// The will leaves the state and goes to the new owner, whose broker decides whether the reconnect
/// cancels it.
#[test]
fn reconnect_within_will_delay_returns_the_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    cluster.run(claim_with_will("c", None, will("x", 10)));
    // The owner restarts with a new incarnation. That removes its claims, but not their wills.
    cluster.start(1, 2);
    let reply = cluster.execute(2, 1, claim("c", None));
    assert_eq!(inherited_will(&reply).delay_s, 10);
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn inherited_will_bytes_per_request_are_limited() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    // One request may inherit at most `MAX_CLAIM_BYTES` of wills, so two of these do not fit.
    let large_will = || will(&"x".repeat(MAX_CLAIM_BYTES / 2), 0);
    let names = ["a", "b", "c"];
    let claims = names.map(|name| claim_with_will(name, None, large_will()));
    let replies = cluster.submit(1, 1, claims.to_vec()).unwrap().replies;
    let claimed = granted_epoch(&replies[0]);
    let claims = names.map(|name| claim(name, Some(claimed))).to_vec();
    let replies = cluster.submit(2, 1, claims).unwrap().replies;
    assert!(matches!(replies[0], Reply::ClaimedWithPreviousWill { .. }));
    // The claims over the limit get `ClaimLost`, the rejection for an outdated epoch, because it
    // makes the node retry. The epoch that it reports is unchanged.
    let current = Some(claimed);
    let claim_lost = Reply::Rejected(Rejection::ClaimLost { current });
    assert_eq!(replies[1..], [claim_lost.clone(), claim_lost]);
    let reply = cluster.execute(2, 1, claim("b", Some(claimed)));
    assert!(matches!(reply, Reply::ClaimedWithPreviousWill { .. }));
}

#[test]
fn kick_notifies_the_owner() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    cluster.rejects(kick("c"), &Rejection::NoSuchClient);
    let claimed = granted_epoch(&cluster.run(claim("c", None)));
    let notice = Notice::Kicked {
        client: client("c"),
        epoch: claimed,
    };
    let applied = cluster.effects(2, kick("c"));
    assert_eq!(applied.notices, [(NodeId::new(1), notice)]);
}
