//! Tests of wills in the cluster state machine: exactly one node gets to publish a will, whichever
//! node fails.
//!
//! A node claims a client ID to become its owner under a new epoch (fencing token), and stores the
//! client's will with the claim. To publish a will, a node must first take it out of the state. The
//! wills of a failed node are offered to another node, which then takes them.
//!
//! An epoch is the revision (Raft log index) of its claim. A claim names the epoch that it expects
//! to replace, or `None` if the client ID has no owner.
//!
//! The test helpers:
//!
//! - `execute`, `submit` and `request` take the sender's node ID and incarnation (restart counter)
//!   as their first two arguments.
//! - `member_down` takes the ID and incarnation of the failed node.
//! - `member_up` takes the sender's new incarnation.
//! - `snapshot_round_trip` asserts that the state is unchanged when restored from a snapshot.

use super::harness::{TestCluster, claim, client, member_down, member_up};
use super::*;
use crate::ids::Epoch;
use crate::limits::MAX_CLAIM_BYTES;
use crate::retained::{Message, QoS};
use crate::samples::member;
use crate::session::will::Will;
use crate::state::notice::Notice;

fn will(payload: &str, delay_s: u32) -> Will {
    Will {
        topic: TopicName::new("will/topic").unwrap(),
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: payload.as_bytes().to_vec(),
            properties: vec![],
            expires: None,
        },
        retain: false,
        delay_s,
        // The Message Expiry Interval. It starts only when the will is published, which is why the
        // message has no deadline in `expires` yet.
        expiry_s: None,
    }
}

fn epoch(revision: u64) -> Epoch {
    Epoch::new(Revision::new(revision))
}

fn claim_with_will(name: &str, expected: Option<u64>, will: Will) -> Command {
    Command::ClaimWithWill {
        client: client(name),
        will,
        expected_epoch: expected.map(epoch),
    }
}

fn take_will(name: &str, owner_epoch: u64) -> Command {
    Command::TakeWill {
        client: client(name),
        epoch: epoch(owner_epoch),
    }
}

/// A cluster in which nodes 1 and 2 serve clients as well as running Raft.
///
/// `formed` creates both nodes as cores (Raft members), named `core1` and `core2` on the host `h`.
/// Their records are then overwritten in the `view`, the part of the state that lists the members.
fn serving_cluster() -> TestCluster {
    let mut cluster = TestCluster::formed();
    for id in [1, 2] {
        let mut member = member(id, &format!("core{id}@h"));
        member.roles = crate::cluster::member::Roles::Both;
        cluster.state.view.apply_change(&Change::MemberSet(member));
    }
    cluster
}

fn granted_epoch(reply: &Reply) -> u64 {
    match reply {
        Reply::Claimed { epoch } | Reply::ClaimedWithPreviousWill { epoch, .. } => {
            epoch.revision().get()
        }
        other => panic!("{other:?}"),
    }
}

const NO_WILL: Reply = Reply::Rejected(Rejection::NoSuchWill);

#[test]
fn only_the_owner_takes_the_will_and_only_once() {
    let mut cluster = serving_cluster();
    let owner_epoch =
        granted_epoch(&cluster.execute(1, 1, claim_with_will("c", None, will("x", 0))));
    assert_eq!(cluster.execute(2, 1, take_will("c", owner_epoch)), NO_WILL);
    assert_eq!(
        cluster.execute(1, 1, take_will("c", owner_epoch - 1)),
        NO_WILL
    );
    assert_eq!(
        cluster.execute(1, 1, take_will("c", owner_epoch)),
        Reply::Done
    );
    assert_eq!(cluster.execute(1, 1, take_will("c", owner_epoch)), NO_WILL);
    assert!(cluster.owner_of("c").is_some());
    cluster.snapshot_round_trip();
}

#[test]
fn next_owner_inherits_the_will() {
    let mut cluster = serving_cluster();
    let owner_epoch =
        granted_epoch(&cluster.execute(1, 1, claim_with_will("c", None, will("x", 0))));
    let inherited = cluster.execute(2, 1, claim_with_will("c", Some(owner_epoch), will("y", 0)));
    assert!(
        matches!(&inherited, Reply::ClaimedWithPreviousWill { will: returned, .. } if *returned == will("x", 0))
    );
    // The previous owner can no longer take its will; the new will has replaced it.
    assert_eq!(cluster.execute(1, 1, take_will("c", owner_epoch)), NO_WILL);
    let reply = cluster.execute(1, 1, claim("c", Some(granted_epoch(&inherited))));
    assert!(
        matches!(&reply, Reply::ClaimedWithPreviousWill { will: returned, .. } if *returned == will("y", 0))
    );
    let last = cluster.execute(2, 1, claim("c", Some(granted_epoch(&reply))));
    assert!(matches!(last, Reply::Claimed { .. }));
}

#[test]
fn releasing_a_claim_discards_its_will() {
    let mut cluster = serving_cluster();
    let owner_epoch =
        granted_epoch(&cluster.execute(1, 1, claim_with_will("c", None, will("x", 0))));
    let release = Command::Release {
        client: client("c"),
        epoch: epoch(owner_epoch),
    };
    assert_eq!(cluster.execute(1, 1, release), Reply::Done);
    cluster.execute(2, 1, member_down(1, 1));
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn wills_of_a_down_node_are_offered_until_taken() {
    let mut cluster = serving_cluster();
    let owner_epoch =
        granted_epoch(&cluster.execute(1, 1, claim_with_will("at-once", None, will("x", 0))));
    cluster.execute(1, 1, claim_with_will("later", None, will("y", 10)));
    cluster.execute(2, 1, member_down(1, 1));
    let offer = |cluster: &mut TestCluster, to| {
        let to = NodeId::new(to);
        let request = cluster.request(2, 1, vec![Command::OfferWills { to }]);
        let notices = cluster.apply(vec![request]).notices;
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
        cluster.execute(2, 1, take_will("at-once", owner_epoch)),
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
    let mut cluster = serving_cluster();
    cluster.execute(1, 1, claim_with_will("c", None, will("x", 10)));
    // The owner restarts with a new incarnation. That removes its claims, but not their wills.
    cluster.execute(1, 2, member_up(2));
    let reply = cluster.execute(2, 1, claim("c", None));
    assert!(
        matches!(&reply, Reply::ClaimedWithPreviousWill { will: returned, .. } if returned.delay_s == 10)
    );
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn inherited_will_bytes_per_request_are_limited() {
    let mut cluster = serving_cluster();
    // One request may inherit at most `MAX_CLAIM_BYTES` of wills, so two of these do not fit.
    let large_will = || will(&"x".repeat(MAX_CLAIM_BYTES / 2), 0);
    let names = ["a", "b", "c"];
    let claims = names
        .map(|name| claim_with_will(name, None, large_will()))
        .to_vec();
    let replies = cluster.submit(1, 1, claims).unwrap().replies;
    let owner_epoch = granted_epoch(&replies[0]);
    let claims = names.map(|name| claim(name, Some(owner_epoch))).to_vec();
    let replies = cluster.submit(2, 1, claims).unwrap().replies;
    assert!(matches!(replies[0], Reply::ClaimedWithPreviousWill { .. }));
    // The claims over the limit get `ClaimLost`, the rejection for an outdated epoch, because it
    // makes the node retry. The epoch that it reports is unchanged.
    let current = Some(epoch(owner_epoch));
    let claim_lost = Reply::Rejected(Rejection::ClaimLost { current });
    assert_eq!(replies[1..], [claim_lost.clone(), claim_lost]);
    let reply = cluster.execute(2, 1, claim("b", Some(owner_epoch)));
    assert!(matches!(reply, Reply::ClaimedWithPreviousWill { .. }));
}

/// `Kick` tells a client's owner to close the client's connection and end its session.
#[test]
fn kick_notifies_the_owner() {
    let mut cluster = serving_cluster();
    let kick = |name| Command::Kick {
        client: client(name),
    };
    let no_such_client = Reply::Rejected(Rejection::NoSuchClient);
    assert_eq!(cluster.execute(1, 1, kick("c")), no_such_client);
    let owner_epoch = granted_epoch(&cluster.execute(1, 1, claim("c", None)));
    let request = cluster.request(2, 1, vec![kick("c")]);
    let notice = Notice::Kicked {
        client: client("c"),
        epoch: epoch(owner_epoch),
    };
    let applied = cluster.apply(vec![request]);
    assert_eq!(applied.notices, [(NodeId::new(1), notice)]);
}
