//! Tests of membership commands in the cluster state machine: joining, leaving and the
//! event log.

use std::assert_matches;

use super::*;
use crate::cluster::candidate::JoinCredential;
use crate::limits::{MAX_CORES, MAX_EVENTS};

fn voters(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

impl TestCluster {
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
    cluster.run(join(core(3)));
    cluster.start(3, 7);
    let before = cluster.member(3).clone();
    let mut moved = core(3);
    moved.addresses = vec!["10.0.0.3:4370".into()];
    moved.version = "0.3.0".into();
    let log = cluster.event_log();
    cluster.accepts(join(moved.clone()));
    let expected = Member {
        addresses: moved.addresses,
        version: moved.version,
        ..before
    };
    assert_eq!(cluster.member(3), &expected);
    assert_eq!(cluster.event_log(), log);
}

#[test]
fn core_count_is_limited() {
    let mut cluster = TestCluster::formed();
    let max_cores = MAX_CORES as u64;
    for id in 3..=max_cores {
        cluster.accepts(join(core(id)));
    }
    let rejected = Rejection::Join(JoinRefusal::TooManyCores { limit: max_cores });
    cluster.rejects(join(core(max_cores + 1)), &rejected);
    cluster.run(remove(2));
    cluster.accepts(join(core(max_cores + 1)));
}

#[test]
fn founders_are_limited_and_must_not_be_leaving() {
    let founder = |id, roles| member(candidate(id, roles));
    let leaving = |founder: Member| Member {
        retiring: true,
        ..founder
    };
    let invalid = Reply::Rejected(Rejection::InvalidFounders);
    let max_cores = MAX_CORES as u64;
    // `others` cores precede the last founder.
    for (others, last, expected) in [
        (max_cores - 1, founder(99, Roles::Core), &Reply::Done),
        (max_cores, founder(99, Roles::Replicant), &Reply::Done),
        (max_cores, founder(99, Roles::Core), &invalid),
        (max_cores, founder(99, Roles::Both), &invalid),
        (1, leaving(founder(99, Roles::Core)), &invalid),
        (1, leaving(founder(99, Roles::Replicant)), &invalid),
    ] {
        let cores = (1..=others).map(|id| founder(id, Roles::Core));
        let command = form(cores.chain([last]).collect());
        assert_eq!(&TestCluster::unformed().run(command), expected);
    }
}

#[test]
fn retiring_core_keeps_its_record_until_removed() {
    let mut cluster = TestCluster::formed();
    cluster.run(join(core(3)));
    let before = cluster.member(2).clone();
    let digest = cluster.state.view().digest();
    assert!(!cluster.member(3).retiring);

    // The leader (node 1) proposes the command on behalf of the requester (node 3).
    let command = Command::RetireMember {
        node: NodeId::new(2),
        requested_by: NodeId::new(3),
    };
    let applied = cluster.effects(1, command);
    assert_eq!(applied.outcomes[0].as_ref().unwrap().replies, [Reply::Done]);
    let expected = Member {
        retiring: true,
        ..before
    };
    assert_eq!(applied.changes, [Change::MemberSet(expected)]);
    assert_ne!(cluster.state.view().digest(), digest);

    // Retiring the node a second time succeeds and changes nothing.
    let applied = cluster.effects(1, retire(2));
    assert_eq!(applied.outcomes[0].as_ref().unwrap().replies, [Reply::Done]);
    assert_eq!(applied.changes, []);

    let node = NodeId::new(2);
    let rejected = Rejection::Join(JoinRefusal::Retiring { node });
    cluster.rejects(join(core(2)), &rejected);
    // The `retiring` flag survives going down, a restart and a snapshot.
    for incarnation in [1, 2] {
        cluster.start(2, incarnation);
        assert!(cluster.member(2).retiring);
        cluster.run(member_down(2, incarnation));
        assert!(cluster.member(2).retiring);
    }
    cluster.state = cluster.snapshot_round_trip();
    assert!(cluster.member(2).retiring);

    cluster.accepts(remove(2));
    let not_a_member = Rejection::NotAMember { node };
    cluster.rejects(retire(2), &not_a_member);
    let mut leaving = cluster.event_log();
    leaving.retain(|line| line.contains("is leaving"));
    assert_eq!(leaving, ["core3: core2@h is leaving"]);
}

#[test]
fn last_staying_core_cannot_retire() {
    let last_core = Rejection::LastCore;
    let mut cluster = TestCluster::formed();
    cluster.run(join(replicant(9)));
    cluster.accepts(retire(1));
    cluster.rejects(retire(2), &last_core);
    assert!(!cluster.member(2).retiring);
    // Retiring is idempotent.
    cluster.accepts(retire(1));
    // A replicant may always leave, and does not count as a remaining core.
    cluster.accepts(retire(9));
    cluster.run(join(candidate(3, Roles::Both)));
    cluster.accepts(retire(2));
    cluster.rejects(retire(3), &last_core);
}

#[test]
fn event_log_records_only_actual_changes() {
    let mut cluster = TestCluster::formed();
    let form = cluster.state.events().next().unwrap();
    assert_eq!(form.0, Revision::new(1));
    assert_eq!(form.1.kind.to_string(), "cluster test was formed");
    assert_eq!(form.1.requested_by, Some(core(1).name));

    // Repeated commands, and the late `member_down` for incarnation 1 below, record no event.
    for _ in 0..2 {
        cluster.run(join(core(3)));
    }
    for _ in 0..2 {
        cluster.start(3, 1);
    }
    // The same incarnation reports a new address, twice.
    for _ in 0..2 {
        let moved = Command::MemberUp {
            incarnation: Incarnation::new(1),
            addresses: vec!["10.0.0.3:4370".into()],
            max_version: 1,
            memory_limit: None,
            version: "0.2.0".into(),
        };
        cluster.execute(3, 1, moved);
    }
    for _ in 0..2 {
        cluster.run(member_down(3, 1));
    }
    cluster.start(3, 2);
    cluster.run(member_down(3, 1));
    cluster.execute(3, 2, remove(3));
    cluster.run(remove(3));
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
    assert_eq!(last.time, cluster.state.time());
    assert_eq!(last.requested_by, None);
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
    let mut cluster = TestCluster::unformed();
    let empty_digest = cluster.state.digest();
    cluster.state.apply_voters(Revision::new(0), voters(&[1]));
    assert_ne!(cluster.state.digest(), empty_digest);
    cluster.accepts(form(vec![member(core(1))]));
    cluster.record_voters(&[1]);
    assert_eq!(cluster.event_log(), Vec::<String>::new());
}

#[test]
fn oldest_events_are_dropped() {
    let mut cluster = TestCluster::formed();
    // Together with the formation event, this makes two events more than the log holds.
    for incarnation in 2..=(MAX_EVENTS as u64 + 2) {
        assert_eq!(cluster.start(2, incarnation), Reply::Done);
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
    assert_matches!(applied.changes[1], Change::MemberRemoved { .. });
    let expected = [
        "core1: core3@h joined as core using cookie",
        "core1: core3@h was removed",
        "core1: core4@h joined as core using cookie",
    ];
    assert_eq!(cluster.event_log(), expected);
    assert_eq!(cluster.snapshot_round_trip().events().count(), 4);
}

#[test]
fn core_replaces_only_the_incarnation_that_was_unreachable() {
    let replace = |candidate, incarnation| Command::ReplaceMember {
        candidate,
        credential: JoinCredential::Cookie,
        replaced: origin(2, incarnation),
    };
    let mut cluster = TestCluster::formed();
    let node = NodeId::new(2);
    let current = Incarnation::new(1);
    let successor = || named("core2@h", core(3));
    for stranger in [core(3), named("core2@h", replicant(3))] {
        cluster.rejects(replace(stranger, 1), &Rejection::NotAMember { node });
    }
    let restarted = Rejection::IncarnationMismatch { node, current };
    cluster.rejects(replace(successor(), 0), &restarted);
    // The second command is a retry.
    for _ in 0..2 {
        cluster.accepts(replace(successor(), 1));
        assert!(cluster.state.has_tombstone(node));
        assert_eq!(cluster.member(3).name, successor().name);
    }
}
