//! Tests of membership commands in the cluster state machine: joining, leaving, lease expiry and
//! the event log.
//!
//! A node leaves in two steps: it is marked as retiring, then removed. A node whose lease the
//! leader no longer renews is marked down.
//!
//! `TestCluster::formed` has cores 1 and 2. `execute` and `submit` take the sender's node ID and
//! incarnation (restart counter) first. Each line of `event_log` starts with the node that
//! requested the change, if there is one.
//!
//! *Founders* are the initial members of a cluster, and a *cookie* is a shared secret that admits a
//! node. In a `TestCluster`, `time` is the next entry's timestamp in milliseconds and `sequence`
//! is the last request's number. The argument of `ClusterState::new` is an arbitrary hash seed.

use std::collections::BTreeSet;

use super::harness::{TestCluster, join, member_down, member_up};
use crate::cluster::ClusterName;
use crate::cluster::candidate::Candidate;
use crate::cluster::event::EventKind;
use crate::cluster::member::{Member, Roles};
use crate::cluster::rules::JoinRefusal;
use crate::ids::{ClusterId, Incarnation, NodeId, Revision, Timestamp};
use crate::limits::{MAX_CORES, MAX_EVENTS};
use crate::samples::{candidate, member};
use crate::state::ClusterState;
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::reply::{Rejection, Reply};

fn core(id: u64) -> Candidate {
    candidate(id, &format!("core{id}@h"))
}

fn remove(id: u64) -> Command {
    let node = NodeId::new(id);
    Command::RemoveMember { node }
}

/// The command with which node `id` asks to leave the cluster.
fn retire(id: u64) -> Command {
    let node = NodeId::new(id);

    Command::RetireMember {
        node,
        requested_by: node,
    }
}

/// The leader's decision, made at `decided_at` (in milliseconds), that the lease of `node` has
/// expired.
fn expire_lease(node: u64, decided_at: u64) -> Command {
    Command::ExpireLease {
        node: NodeId::new(node),
        incarnation: Incarnation::new(1),
        decided_at: Timestamp::new(decided_at),
    }
}

fn voters(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

impl TestCluster {
    fn is_retiring(&self, id: u64) -> bool {
        let member = self.state.view().member(NodeId::new(id));
        member.unwrap().retiring
    }

    /// Applies a Raft membership entry that makes `ids` the voters.
    fn record_voters(&mut self, ids: &[u64]) {
        let revision = self.state.revision().next();
        self.state.apply_voters(revision, voters(ids));
        self.state.validate();
    }
}

#[test]
fn rejoining_updates_addresses_and_version() {
    let mut cluster = TestCluster::formed();
    cluster.execute(1, 1, join(core(3)));
    cluster.submit(3, 7, vec![member_up(7)]).unwrap();
    let before = cluster.state.view().member(NodeId::new(3)).unwrap().clone();
    let mut moved = core(3);
    moved.addresses = vec!["10.0.0.3:4370".into()];
    moved.version = "0.3.0".into();
    let log = cluster.event_log();
    assert_eq!(cluster.execute(1, 1, join(moved.clone())), Reply::Done);
    let expected = Member {
        addresses: moved.addresses,
        version: moved.version,
        ..before
    };
    let actual = cluster.state.view().member(NodeId::new(3));
    assert_eq!(actual, Some(&expected));
    assert_eq!(cluster.event_log(), log);
}

#[test]
fn core_count_is_limited() {
    let mut cluster = TestCluster::formed();
    let max_cores = MAX_CORES as u64;
    for id in 3..=max_cores {
        assert_eq!(cluster.execute(1, 1, join(core(id))), Reply::Done);
    }
    let rejected = Reply::Rejected(Rejection::Join(JoinRefusal::TooManyCores {
        limit: max_cores,
    }));
    assert_eq!(cluster.execute(1, 1, join(core(max_cores + 1))), rejected);
    cluster.execute(1, 1, remove(2));
    assert_eq!(
        cluster.execute(1, 1, join(core(max_cores + 1))),
        Reply::Done
    );
}

#[test]
fn founders_are_limited_and_must_not_be_leaving() {
    let founder = |id: u64, roles| Member {
        roles,
        ..member(id, &format!("core{id}@h"))
    };
    let form = |founders: Vec<Member>| {
        let mut fresh = TestCluster {
            state: ClusterState::new(0),
            time: 1,
            sequence: 0,
        };
        let form = Command::Form {
            id: ClusterId::new(5),
            name: ClusterName::new("other").unwrap(),
            founders,
        };
        fresh.execute(1, 1, form)
    };
    let leaving = |founder: Member| Member {
        retiring: true,
        ..founder
    };
    let rejected = Reply::Rejected(Rejection::InvalidFounders);
    let max_cores = MAX_CORES as u64;
    // `others` cores precede the last founder.
    for (others, last, expected) in [
        (max_cores - 1, founder(99, Roles::Core), &Reply::Done),
        (max_cores, founder(99, Roles::Replicant), &Reply::Done),
        (max_cores, founder(99, Roles::Core), &rejected),
        (max_cores, founder(99, Roles::Both), &rejected),
        (1, leaving(founder(99, Roles::Core)), &rejected),
        (1, leaving(founder(99, Roles::Replicant)), &rejected),
    ] {
        let cores = (1..=others).map(|id| founder(id, Roles::Core));
        assert_eq!(&form(cores.chain([last]).collect()), expected);
    }
}

#[test]
fn retiring_core_keeps_its_record_until_removed() {
    let mut cluster = TestCluster::formed();
    cluster.execute(1, 1, join(core(3)));
    let before = cluster.state.view().member(NodeId::new(2)).unwrap().clone();
    // A hash of the replicated tables, which must reflect the change.
    let digest = cluster.state.view().digest();
    assert!(!cluster.is_retiring(3));

    // The leader (node 1) proposes the command on behalf of the requester (node 3).
    let command = Command::RetireMember {
        node: NodeId::new(2),
        requested_by: NodeId::new(3),
    };
    let request = cluster.request(1, 1, vec![command]);
    let applied = cluster.apply(vec![request]);
    assert_eq!(applied.outcomes[0].as_ref().unwrap().replies, [Reply::Done]);
    let expected = Member {
        retiring: true,
        ..before
    };
    assert_eq!(applied.changes, [Change::MemberSet(expected)]);
    assert_ne!(cluster.state.view().digest(), digest);

    // Retiring the node a second time succeeds and changes nothing.
    let retry = cluster.request(1, 1, vec![retire(2)]);
    let applied = cluster.apply(vec![retry]);
    assert_eq!(applied.outcomes[0].as_ref().unwrap().replies, [Reply::Done]);
    assert_eq!(applied.changes, []);

    let node = NodeId::new(2);
    let rejected = Reply::Rejected(Rejection::Join(JoinRefusal::Retiring { node }));
    assert_eq!(cluster.execute(1, 1, join(core(2))), rejected);
    // The `retiring` flag survives going down, a restart and a snapshot.
    for incarnation in [1, 2] {
        cluster
            .submit(2, incarnation, vec![member_up(incarnation)])
            .unwrap();
        assert!(cluster.is_retiring(2));
        cluster.execute(1, 1, member_down(2, incarnation));
        assert!(cluster.is_retiring(2));
    }
    cluster.state = cluster.snapshot_round_trip();
    assert!(cluster.is_retiring(2));

    assert_eq!(cluster.execute(1, 1, remove(2)), Reply::Done);
    let not_a_member = Reply::Rejected(Rejection::NotAMember { node });
    assert_eq!(cluster.execute(1, 1, retire(2)), not_a_member);
    let log = cluster.event_log();
    let leaving: Vec<_> = log
        .iter()
        .filter(|line| line.contains("is leaving"))
        .collect();
    assert_eq!(leaving, ["core3: core2@h is leaving"]);
}

#[test]
fn last_staying_core_cannot_retire() {
    let last_core = Reply::Rejected(Rejection::LastCore);
    let mut cluster = TestCluster::formed();
    let mut replicant = core(9);
    replicant.roles = Roles::Replicant;
    cluster.execute(1, 1, join(replicant));
    assert_eq!(cluster.execute(1, 1, retire(1)), Reply::Done);
    assert_eq!(cluster.execute(1, 1, retire(2)), last_core);
    assert!(!cluster.is_retiring(2));
    // Retiring is idempotent.
    assert_eq!(cluster.execute(1, 1, retire(1)), Reply::Done);
    // A replicant may always leave, and does not count as a remaining core.
    assert_eq!(cluster.execute(1, 1, retire(9)), Reply::Done);
    let mut both = core(3);
    both.roles = Roles::Both;
    cluster.execute(1, 1, join(both));
    assert_eq!(cluster.execute(1, 1, retire(2)), Reply::Done);
    assert_eq!(cluster.execute(1, 1, retire(3)), last_core);
}

#[test]
fn event_log_records_only_actual_changes() {
    let mut cluster = TestCluster::formed();
    let form = cluster.state.events().next().unwrap();
    assert_eq!(form.0, Revision::new(1));
    assert_eq!(form.1.kind.to_string(), "cluster test was formed");
    assert_eq!(form.1.requested_by, Some(member(1, "core1@h").name));

    // Repeated commands, and the late `member_down` for incarnation 1 below, record no event.
    for _ in 0..2 {
        cluster.execute(1, 1, join(core(3)));
    }
    for _ in 0..2 {
        cluster.submit(3, 1, vec![member_up(1)]).unwrap();
    }
    // The same incarnation reports a new address, twice.
    for _ in 0..2 {
        let moved = Command::MemberUp {
            incarnation: Incarnation::new(1),
            addresses: vec!["10.0.0.3:4370".into()],
            version: "0.2.0".into(),
        };
        cluster.execute(3, 1, moved);
    }
    for _ in 0..2 {
        cluster.execute(1, 1, member_down(3, 1));
    }
    cluster.submit(3, 2, vec![member_up(2)]).unwrap();
    cluster.execute(1, 1, member_down(3, 1));
    cluster.execute(3, 2, remove(3));
    cluster.execute(1, 1, remove(3));
    let expected = [
        "core1: core3@h joined as core using cookie",
        "core3: core3@h is up (incarnation 1) at [::1]:4370",
        "core3: core3@h is up (incarnation 1) at 10.0.0.3:4370",
        "core1: core3@h went down (incarnation 1)",
        "core3: core3@h is up (incarnation 2) at [::1]:4370",
        "core3: core3@h was removed",
    ];
    assert_eq!(cluster.event_log(), expected);
}

#[test]
fn unchanged_voter_set_records_no_event() {
    // Entry 0 holds Raft's initial voters. No events are recorded before the cluster is formed.
    let mut state = ClusterState::new(7);
    state.apply_voters(Revision::new(0), voters(&[1]));
    assert_eq!(state.revision(), Revision::new(0));
    assert_eq!(state.events().count(), 0);

    let mut cluster = TestCluster::formed();
    cluster.record_voters(&[1]);
    cluster.record_voters(&[1]);
    cluster.record_voters(&[1, 2]);
    assert_eq!(cluster.state.revision(), Revision::new(4));
    let (revision, last) = cluster.state.events().last().unwrap();
    assert_eq!(revision, Revision::new(4));
    let voters = vec![NodeId::new(1), NodeId::new(2)];
    assert_eq!(last.kind, EventKind::VotersChanged { voters });
    assert_eq!(
        (last.time, last.requested_by.as_ref()),
        (cluster.state.time(), None)
    );
    // The last voter set survives a snapshot.
    cluster.state = cluster.snapshot_round_trip();
    cluster.record_voters(&[1, 2]);
    cluster.record_voters(&[2]);
    let expected = [
        "voters changed to 0000000000000001",
        "voters changed to 0000000000000001, 0000000000000002",
        "voters changed to 0000000000000002",
    ];
    assert_eq!(cluster.event_log(), expected);
}

#[test]
fn voters_recorded_before_formation_are_remembered() {
    let mut cluster = TestCluster {
        state: ClusterState::new(7),
        time: 1_000,
        sequence: 0,
    };
    let empty_digest = cluster.state.digest();
    cluster.state.apply_voters(Revision::new(0), voters(&[1]));
    assert_ne!(cluster.state.digest(), empty_digest);
    let form = Command::Form {
        id: ClusterId::new(99),
        name: ClusterName::new("test").unwrap(),
        founders: vec![member(1, "core1@h")],
    };
    assert_eq!(cluster.execute(1, 1, form), Reply::Done);
    cluster.record_voters(&[1]);
    assert_eq!(cluster.event_log(), Vec::<String>::new());
}

#[test]
fn oldest_events_are_dropped() {
    let mut cluster = TestCluster::formed();
    // Together with the formation event, this makes two events more than the log holds.
    for incarnation in 2..=(MAX_EVENTS as u64 + 2) {
        let outcome = cluster
            .submit(2, incarnation, vec![member_up(incarnation)])
            .unwrap();
        assert_eq!(outcome.replies, [Reply::Done]);
    }
    assert_eq!(cluster.state.events().count(), MAX_EVENTS);
    let (first, event) = cluster.state.events().next().unwrap();
    assert_eq!(first, Revision::new(3));
    let EventKind::Up { incarnation, .. } = event.kind else {
        panic!("{event:?}");
    };
    assert_eq!(incarnation, Incarnation::new(3));
}

#[test]
fn events_of_one_entry_keep_their_order() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(1, 1, vec![join(core(3)), remove(3), join(core(4))]);
    let applied = cluster.apply(vec![request]);
    assert!(matches!(applied.changes[1], Change::MemberRemoved { .. }));
    let expected = [
        "core1: core3@h joined as core using cookie",
        "core1: core3@h was removed",
        "core1: core4@h joined as core using cookie",
    ];
    assert_eq!(cluster.event_log(), expected);
    assert_eq!(cluster.snapshot_round_trip().events().count(), 4);
}

/// An old decision that a lease has expired is unsafe to apply: the leader that made it may have
/// lost leadership before it became an entry, and a new leader may have renewed the lease.
#[test]
fn stale_lease_expiry_is_rejected() {
    let mut cluster = TestCluster::formed();
    let is_up = |cluster: &TestCluster| {
        let member = cluster.state.view().member(NodeId::new(2));
        member.is_some_and(Member::is_up)
    };
    let decided_at = cluster.time;
    // A decision may be at most 500 ms old (`MAX_EXPIRY_DECISION_AGE`).
    cluster.time += 501;
    let reply = cluster.execute(1, 1, expire_lease(2, decided_at));
    assert_eq!(reply, Reply::Rejected(Rejection::StaleLeaseExpiry));
    assert!(is_up(&cluster));
    let now = cluster.time;
    assert_eq!(cluster.execute(1, 1, expire_lease(2, now)), Reply::Done);
    assert!(!is_up(&cluster));
}
