//! Wills go to one who publishes them, whoever dies.

use super::harness::{Cluster, claim, client, down, up};
use super::*;
use crate::ids::Epoch;
use crate::limits::MAX_HANDED_BYTES;
use crate::retained::{Message, QoS};
use crate::samples::member;
use crate::session::will::Will;
use crate::state::notice::Notice;

fn will(payload: &str, delay_s: u32) -> Will {
    Will {
        topic: TopicName::new("gone").unwrap(),
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: payload.as_bytes().to_vec(),
            properties: vec![],
            expires: None,
        },
        retain: false,
        delay_s,
        expiry_s: None,
    }
}

fn epoch(revision: u64) -> Epoch {
    Epoch::new(Revision::new(revision))
}

fn claim_with(name: &str, expected: Option<u64>, will: Will) -> Command {
    Command::ClaimWithWill {
        client: client(name),
        will,
        expected: expected.map(epoch),
    }
}

fn take(name: &str, revision: u64) -> Command {
    Command::TakeWill {
        client: client(name),
        epoch: epoch(revision),
    }
}

/// Nodes 1 and 2 of two roles each, so that both serve.
fn serving() -> Cluster {
    let mut cluster = Cluster::formed();
    for id in [1, 2] {
        let mut member = member(id, &format!("core{id}@h"));
        member.roles = crate::cluster::member::Roles::Both;
        cluster.state.view.fold(&Change::MemberSet(member));
    }
    cluster
}

fn claimed(reply: &Reply) -> u64 {
    match reply {
        Reply::Claimed { epoch } | Reply::Inherited { epoch, .. } => epoch.revision().get(),
        other => panic!("{other:?}"),
    }
}

const NO_WILL: Reply = Reply::Rejected(Rejection::NoSuchWill);

#[test]
fn the_node_that_serves_the_client_takes_it_once() {
    let mut cluster = serving();
    let held = claimed(&cluster.one(1, 1, claim_with("c", None, will("x", 0))));
    assert_eq!(cluster.one(2, 1, take("c", held)), NO_WILL);
    assert_eq!(cluster.one(1, 1, take("c", held - 1)), NO_WILL);
    assert_eq!(cluster.one(1, 1, take("c", held)), Reply::Done);
    assert_eq!(cluster.one(1, 1, take("c", held)), NO_WILL);
    assert!(cluster.owner_of("c").is_some());
    cluster.restored();
}

#[test]
fn who_claims_the_client_next_inherits_it() {
    let mut cluster = serving();
    let held = claimed(&cluster.one(1, 1, claim_with("c", None, will("x", 0))));
    let inherited = cluster.one(2, 1, claim_with("c", Some(held), will("y", 0)));
    assert!(matches!(&inherited, Reply::Inherited { will: it, .. } if *it == will("x", 0)));
    // The former node is too late, and the other will stands where the first did.
    assert_eq!(cluster.one(1, 1, take("c", held)), NO_WILL);
    let again = cluster.one(1, 1, claim("c", Some(claimed(&inherited))));
    assert!(matches!(&again, Reply::Inherited { will: it, .. } if *it == will("y", 0)));
    let last = cluster.one(2, 1, claim("c", Some(claimed(&again))));
    assert!(matches!(last, Reply::Claimed { .. }));
}

#[test]
fn it_ends_with_a_claim_that_is_released() {
    let mut cluster = serving();
    let held = claimed(&cluster.one(1, 1, claim_with("c", None, will("x", 0))));
    let release = Command::Release {
        client: client("c"),
        epoch: epoch(held),
    };
    assert_eq!(cluster.one(1, 1, release), Reply::Done);
    cluster.one(2, 1, down(1, 1));
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn a_dead_nodes_wills_are_offered_until_somebody_takes_them() {
    let mut cluster = serving();
    let held = claimed(&cluster.one(1, 1, claim_with("at-once", None, will("x", 0))));
    cluster.one(1, 1, claim_with("later", None, will("y", 10)));
    cluster.one(2, 1, down(1, 1));
    let offer = |cluster: &mut Cluster, to| {
        let to = NodeId::new(to);
        let request = cluster.request(2, 1, vec![Command::OfferWills { to }]);
        let notices = cluster.apply(vec![request]).notices;
        let told = notices.into_iter().map(|(node, notice)| match notice {
            Notice::WillDue { client, .. } => (node.get(), client.as_str().to_owned()),
            other => panic!("{other:?}"),
        });
        told.collect::<Vec<_>>()
    };
    assert_eq!(offer(&mut cluster, 1), []);
    let at_once = [(2, String::from("at-once"))];
    assert_eq!(offer(&mut cluster, 2), at_once);
    assert_eq!(offer(&mut cluster, 2), []);
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), at_once);
    assert_eq!(cluster.one(2, 1, take("at-once", held)), Reply::Done);
    cluster.time += 5_000;
    assert_eq!(offer(&mut cluster, 2), [(2, String::from("later"))]);
    cluster.restored();
}

#[test]
fn a_client_that_returns_in_time_has_its_will_back() {
    let mut cluster = serving();
    cluster.one(1, 1, claim_with("c", None, will("x", 10)));
    // Its node begins anew.
    cluster.one(1, 2, up(2));
    let again = cluster.one(2, 1, claim("c", None));
    assert!(matches!(&again, Reply::Inherited { will: it, .. } if it.delay_s == 10));
    assert!(!cluster.state.has_due_wills(Timestamp::new(u64::MAX)));
}

#[test]
fn the_answer_to_one_request_holds_only_so_many() {
    let mut cluster = serving();
    let large = || will(&"x".repeat(MAX_HANDED_BYTES / 2), 0);
    let names = ["a", "b", "c"];
    let claims = names.map(|name| claim_with(name, None, large())).to_vec();
    let replies = cluster.outcome(1, 1, claims).unwrap().replies;
    let held = claimed(&replies[0]);
    let claims = names.map(|name| claim(name, Some(held))).to_vec();
    let replies = cluster.outcome(2, 1, claims).unwrap().replies;
    assert!(matches!(replies[0], Reply::Inherited { .. }));
    let current = Some(epoch(held));
    let lost = Reply::Rejected(Rejection::ClaimLost { current });
    assert_eq!(replies[1..], [lost.clone(), lost]);
    let again = cluster.one(2, 1, claim("b", Some(held)));
    assert!(matches!(again, Reply::Inherited { .. }));
}

#[test]
fn the_node_that_serves_a_client_is_told_to_end_it() {
    let mut cluster = serving();
    let kick = |name| Command::Kick {
        client: client(name),
    };
    let absent = Reply::Rejected(Rejection::NoSuchClient);
    assert_eq!(cluster.one(1, 1, kick("c")), absent);
    let held = claimed(&cluster.one(1, 1, claim("c", None)));
    let request = cluster.request(2, 1, vec![kick("c")]);
    let notice = Notice::Kicked {
        client: client("c"),
        epoch: epoch(held),
    };
    let applied = cluster.apply(vec![request]);
    assert_eq!(applied.notices, [(NodeId::new(1), notice)]);
}
