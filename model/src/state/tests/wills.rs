//! Tests of wills in the cluster state machine: a will stays until it has been published, and only
//! one live node may publish it.

use std::assert_matches;

use super::*;
use crate::limits::MAX_CLAIM_BYTES;
use crate::session::will::{Will, WillId};

fn take_will(name: &str, epoch: Epoch) -> Command {
    let id = WillId::of_client(client(name), epoch);
    Command::TakeWill { id }
}

fn remove_will(name: &str, epoch: Epoch) -> Command {
    let id = WillId::of_client(client(name), epoch);
    Command::RemoveWill { id }
}

/// Offers the due wills to node `to`. Returns the recipient and the client of each.
fn offer(cluster: &mut TestCluster, to: u64) -> Vec<(u64, String)> {
    let to = NodeId::new(to);
    let notices = cluster.effects(2, Command::OfferWills { to }).notices;
    let offers = notices.into_iter().map(|(node, notice)| match notice {
        Notice::WillDue { id, .. } => (node.get(), id.client.as_str().to_owned()),
        other => panic!("{other:?}"),
    });
    offers.collect()
}

fn granted_epoch(reply: &Reply) -> Epoch {
    match reply {
        Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => *epoch,
        other => panic!("{other:?}"),
    }
}

fn inherited_will(reply: &Reply) -> &Will {
    match reply {
        Reply::ClaimedWithPreviousWill { will, .. } => &will.will,
        other => panic!("{other:?}"),
    }
}

const NO_WILL: Reply = Reply::Rejected(Rejection::NoSuchWill);

#[test]
fn only_the_owner_takes_and_removes_the_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    assert_eq!(cluster.execute(2, 1, take_will("c", claimed)), NO_WILL);
    assert_eq!(cluster.run(take_will("c", epoch(1))), NO_WILL);
    assert_eq!(cluster.execute(2, 1, remove_will("c", claimed)), NO_WILL);
    cluster.accepts(take_will("c", claimed));
    cluster.snapshot_round_trip();
    assert_eq!(cluster.execute(2, 1, take_will("c", claimed)), NO_WILL);
    cluster.accepts(remove_will("c", claimed));
    assert_eq!(cluster.run(take_will("c", claimed)), NO_WILL);
    assert!(cluster.owner_of("c").is_some());
}

#[test]
fn taken_will_is_offered_until_it_is_removed() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    cluster.accepts(take_will("c", claimed));
    cluster.accepts(release("c", claimed));
    // While its publisher is up, the will is offered to no other node.
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), [(1, String::from("c"))]);
    cluster.start(1, 2);
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), [(2, String::from("c"))]);
    // The restart voids the publication that node 1 had begun.
    assert_eq!(cluster.execute(1, 2, remove_will("c", claimed)), NO_WILL);
    for command in [take_will("c", claimed), remove_will("c", claimed)] {
        assert_eq!(cluster.execute(2, 1, command), Reply::Done);
    }
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn claim_waits_for_a_will_that_another_node_has_taken() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    cluster.accepts(take_will("c", claimed));
    cluster.accepts(release("c", claimed));
    assert_eq!(cluster.execute(2, 1, claim("c", None)), waits_for(1));
    // Once the publisher is down, the claiming node is offered the will at once.
    cluster.execute(2, 1, member_down(1, 1));
    let notices = cluster.effects(2, claim("c", None)).notices;
    assert_matches!(notices[..], [(_, Notice::WillDue { .. })]);
    cluster.execute(2, 1, take_will("c", claimed));
    let notices = cluster.effects(2, remove_will("c", claimed)).notices;
    assert_matches!(notices[..], [(_, Notice::HandoverComplete { .. })]);
    granted_epoch(&cluster.execute(2, 1, claim("c", None)));
}

#[test]
fn own_taken_will_does_not_hide_a_later_one_from_a_claim() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let [first, _] = ["x", "y"].map(|text| {
        let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will(text, 0))));
        cluster.accepts(take_will("c", claimed));
        cluster.accepts(release("c", claimed));
        claimed
    });
    cluster.execute(2, 1, member_down(1, 1));
    cluster.execute(2, 1, take_will("c", first));
    assert_eq!(cluster.execute(2, 1, claim("c", None)), waits_for(2));
}

#[test]
fn many_due_wills_are_offered_in_bounded_batches() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claims =
        (0..2_500).map(|number| claim_with_will(&format!("c{number}"), None, will("x", 0)));
    cluster.submit(1, 1, claims.collect()).unwrap();
    cluster.execute(2, 1, member_down(1, 1));
    for expected in [1_000, 1_000, 500, 0] {
        assert_eq!(offer(&mut cluster, 2).len(), expected);
    }
}

#[test]
fn next_owner_inherits_the_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 0))));
    cluster.accepts(leave_session("c", claimed, Some(0)));
    let inherited = cluster.execute(2, 1, claim_with_will("c", Some(claimed), will("y", 0)));
    assert_eq!(inherited_will(&inherited), &will("x", 0));
    // The previous owner can no longer take its will; the new owner has taken it.
    assert_eq!(cluster.run(take_will("c", claimed)), NO_WILL);
    assert!(cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
    let reply = cluster.execute(2, 1, claim("c", Some(granted_epoch(&inherited))));
    assert_eq!(inherited_will(&reply), &will("y", 0));
    let last = cluster.execute(2, 1, claim("c", Some(granted_epoch(&reply))));
    assert_matches!(last, Reply::Claimed { .. });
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
    // Node 1 is down, so it is offered nothing.
    assert_eq!(offer(&mut cluster, 1), []);
    let immediate_offer = [(2, String::from("at-once"))];
    assert_eq!(offer(&mut cluster, 2), immediate_offer);
    // An offer is repeated only if no node has taken the will within 3 seconds.
    assert_eq!(offer(&mut cluster, 2), []);
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), immediate_offer);
    for command in [
        take_will("at-once", claimed),
        remove_will("at-once", claimed),
    ] {
        assert_eq!(cluster.execute(2, 1, command), Reply::Done);
    }
    // The 10-second delay of the second will has now passed.
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), [(2, String::from("later"))]);
    cluster.snapshot_round_trip();
}

/// The will goes to the new owner, whose broker decides whether the reconnect cancels it.
#[test]
fn reconnect_within_will_delay_returns_the_will() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claimed = granted_epoch(&cluster.run(claim_with_will("c", None, will("x", 10))));
    cluster.run(claim_with_will("late", None, will("x", 10)));
    // The owner restarts with a new incarnation. That removes its claims, but not their wills.
    cluster.start(1, 2);
    let reply = cluster.execute(2, 1, claim("c", None));
    assert_eq!(inherited_will(&reply).delay_s, 10);
    cluster.execute(2, 1, remove_will("c", claimed));
    cluster.time += 10_000;
    let reply = cluster.execute(2, 1, claim("late", None));
    assert_eq!(inherited_will(&reply).delay_s, 0);
    assert_eq!(offer(&mut cluster, 2), []);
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
    for name in names {
        cluster.accepts(leave_session(name, claimed, Some(0)));
    }
    let claims = names.map(|name| claim(name, Some(claimed))).to_vec();
    let replies = cluster.submit(2, 1, claims).unwrap().replies;
    assert_matches!(replies[0], Reply::ClaimedWithPreviousWill { .. });
    // The claims over the limit get `ClaimLost`, the rejection for an outdated epoch, because it
    // makes the node retry. The epoch that it reports is unchanged.
    let current = Some(claimed);
    let claim_lost = Reply::Rejected(Rejection::ClaimLost { current });
    assert_eq!(replies[1..], [claim_lost.clone(), claim_lost]);
    let reply = cluster.execute(2, 1, claim("b", Some(claimed)));
    assert_matches!(reply, Reply::ClaimedWithPreviousWill { .. });
}

#[test]
fn dropping_a_session_notifies_the_owner() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    cluster.rejects(drop_session("c"), &Rejection::NoSuchClient);
    let claimed = granted_epoch(&cluster.run(claim("c", None)));
    let notice = Notice::Kicked {
        client: client("c"),
        epoch: claimed,
    };
    let applied = cluster.effects(2, drop_session("c"));
    assert_eq!(applied.notices, [(NodeId::new(1), notice)]);
}
