//! Tests of the cluster state machine: request deduplication, claims, incarnations and retained
//! messages. The submodules cover sessions, wills, membership, security and access control.

mod access;
mod admin;
mod alarms;
mod config;
mod events;
mod groups;
mod handovers;
mod harness;
mod hints;
mod isolation;
mod membership;
mod quotas;
mod rebalance;
mod rebuild;
mod security;
mod session_cursors;
mod sessions;
mod tenant_quotas;
mod tenants;
mod upgrade;
mod wills;

use std::assert_matches;

use self::harness::*;
use super::*;
use crate::cluster::member::{Liveness, Member, Roles};
use crate::cluster::rules::JoinRefusal;
use crate::ids::{Epoch, Incarnation, Offset};
use crate::limits;
use crate::protocol::wire;
use crate::retained::{Message, QoS, RetainedOwner};
use crate::routing::route_table::Target;
use crate::samples::*;
use crate::session::{Cursor, SessionCheckpoint, SessionGrant, SessionRequest};
use crate::state::command::Command;
use crate::state::notice::Notice;
use crate::state::reply::{CommandLimit, Rejection, Reply};
use crate::topic::index::MatchCache;

fn retain_bytes(name: &str, bytes: usize) -> Command {
    retain(name, message(&"x".repeat(bytes)), RetainedOwner::default())
}

fn retain_until(name: &str, expires: Option<u64>) -> Command {
    let message = Message {
        expires: expires.map(Timestamp::new),
        ..message("x")
    };
    retain(name, message, RetainedOwner::default())
}

/// Enough sessions for many pages, with wills, users and a filter of a complex shape.
pub(super) fn fleet() -> ClusterState {
    let mut cluster = TestCluster::formed();
    let names: Vec<String> = (0..1_000).map(|number| format!("c{number}")).collect();
    let request = SessionRequest {
        will: Some(will("offline", 0)),
        user: UserName::new("fleet").ok(),
        ..session(None, 60)
    };
    let claims = names
        .iter()
        .map(|name| claim_session(name, request.clone()));
    cluster.submit(1, 1, claims.collect()).unwrap();
    let epoch = cluster.epoch_of("c0").unwrap();
    let filter = "+/a/+/b/+/c/+/d/+/e/+";
    let subscriptions = names
        .iter()
        .map(|name| subscribe(name, epoch, filter, QoS::AtLeastOnce));
    cluster.submit(1, 1, subscriptions.collect()).unwrap();
    cluster.state
}

#[test]
fn requests_are_rejected_before_cluster_is_formed() {
    let mut cluster = TestCluster::unformed();
    let digest = cluster.state.digest();
    let outcome = cluster.submit(1, 1, vec![add_route("a")]);
    assert_eq!(outcome, Err(RequestRejection::NotFormed));
    assert_eq!(cluster.state.digest(), digest);
}

#[test]
fn cluster_is_formed_once_and_only_by_valid_founders() {
    let second = form(vec![member(core(3))]);
    TestCluster::formed().rejects(second, &Rejection::AlreadyFormed);
    // No founder, no core among the founders, a duplicate node ID, and a duplicate name.
    for founders in [
        vec![],
        vec![replicant(1)],
        vec![core(1), named("other@h", core(1))],
        vec![core(1), named("core1@h", core(2))],
    ] {
        let command = form(founders.into_iter().map(member).collect());
        TestCluster::unformed().rejects(command, &Rejection::InvalidFounders);
    }
}

#[test]
fn retry_returns_original_replies_and_changes_nothing() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(1, 1, vec![claim("c", None), add_route("a")]);
    let first = cluster.apply(vec![request.clone()]);
    let digest = cluster.state.digest();
    let retried = cluster.apply(vec![request.clone(), request.clone()]);
    assert_eq!(retried.outcomes, vec![first.outcomes[0].clone(); 2]);
    assert!(retried.changes.is_empty());
    assert_eq!(cluster.state.digest(), digest);

    // After a newer request from the node, a delayed old one is rejected.
    cluster.run(add_route("b"));
    let late = cluster.apply(vec![request]);
    assert_matches!(
        late.outcomes[0],
        Err(RequestRejection::StaleSequence { .. })
    );
}

#[test]
fn retry_returns_original_replies_after_member_down() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(2, 1, vec![claim("c", None)]);
    let first = cluster.apply(vec![request.clone()]);
    cluster.run(member_down(2, 1));
    let retried = cluster.apply(vec![request]);
    assert_eq!(retried.outcomes, first.outcomes);
    assert_eq!(cluster.owner_of("c"), None);
}

#[test]
fn rejected_member_up_preserves_deduplication_state() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(2, 1, vec![claim("c", None)]);
    let first = cluster.apply(vec![request.clone()]);
    let oversized_member_up = Command::MemberUp {
        incarnation: Incarnation::new(2),
        addresses: vec![],
        max_version: 1,
        memory_limit: None,
        version: "v".repeat(limits::MAX_VERSION_BYTES + 1),
    };
    let reply = cluster.execute(2, 2, oversized_member_up);
    assert_matches!(reply, Reply::Rejected(Rejection::TooLarge { .. }));
    let retried = cluster.apply(vec![request]);
    assert_eq!(retried.outcomes, first.outcomes);
}

#[test]
fn claim_and_release_require_current_epoch() {
    let mut cluster = TestCluster::formed();
    let lost = |current| Reply::Rejected(Rejection::ClaimLost { current });
    let stale = epoch(2);
    let first = epoch(3);
    assert_eq!(cluster.run(claim("c", Some(stale))), lost(None));
    assert_eq!(
        cluster.run(claim("c", None)),
        Reply::Claimed { epoch: first }
    );
    for expected in [None, Some(stale)] {
        let reply = cluster.execute(2, 1, claim("c", expected));
        assert_eq!(reply, lost(Some(first)), "{expected:?}");
    }
    assert_eq!(cluster.owner_of("c"), Some((1, first)));

    cluster.accepts(leave_session("c", first, Some(0)));
    let Reply::Claimed { epoch: second } = cluster.execute(2, 1, claim("c", Some(first))) else {
        panic!("the takeover should succeed");
    };
    assert!(second > first);
    assert_eq!(cluster.run(release("c", first)), lost(Some(second)));
    assert_eq!(cluster.execute(2, 1, release("c", second)), Reply::Done);
    assert_eq!(cluster.owner_of("c"), None);
}

#[test]
fn only_first_of_two_claims_in_one_entry_succeeds() {
    let mut cluster = TestCluster::formed();
    let epoch = Epoch::new(cluster.state.revision().next());
    let first = cluster.request(1, 1, vec![claim("c", None)]);
    // The second node fails even if it guesses the epoch that the first is about to get.
    let second = cluster.request(2, 1, vec![claim("c", None), claim("c", Some(epoch))]);
    let applied = cluster.apply(vec![first, second]);
    for reply in &applied.outcomes[1].as_ref().unwrap().replies {
        assert!(matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }
    assert_eq!(cluster.owner_of("c"), Some((1, epoch)));
}

#[test]
fn down_node_loses_routes_and_claims_and_is_fenced() {
    let mut cluster = TestCluster::formed();
    let commands = vec![add_route("a"), add_route("b/#"), claim("c", None)];
    cluster.submit(2, 1, commands).unwrap();
    cluster.run(add_route("a"));
    cluster.time = 5_000;
    let applied = cluster.effects(1, member_down(2, 1));
    let node = NodeId::new(2);
    assert_eq!(applied.changes[0], Change::RoutesDropped { node });
    assert_eq!(cluster.state.view().route_count(), 1);
    assert_eq!(cluster.owner_of("c"), None);
    let since = Timestamp::new(5_000);
    assert_eq!(cluster.member(2).liveness, Liveness::Down { since });

    // The node is fenced: its requests are refused until one begins by registering a new
    // incarnation.
    let outcome = cluster.submit(2, 1, vec![add_route("a")]);
    assert_matches!(outcome, Err(RequestRejection::Down { .. }));
    let outcome = cluster.submit(2, 2, vec![add_route("a"), member_up(2)]);
    assert_matches!(outcome, Err(RequestRejection::NotRegistered { .. }));
    let rejoined = cluster.submit(2, 2, vec![member_up(2), add_route("a")]);
    assert_eq!(rejoined.unwrap().replies, [Reply::Done, Reply::Done]);
    let outcome = cluster.submit(2, 1, vec![add_route("b")]);
    assert_matches!(outcome, Err(RequestRejection::OldIncarnation { .. }));
    // A delayed `MemberDown` for the first incarnation does not affect the second.
    let current = Incarnation::new(2);
    let mismatch = Rejection::IncarnationMismatch { node, current };
    cluster.rejects(member_down(2, 1), &mismatch);
    assert!(cluster.member(2).is_up());
}

#[test]
fn new_incarnation_drops_old_routes_and_claims() {
    let mut cluster = TestCluster::formed();
    let commands = vec![add_route("old"), claim("c", None)];
    cluster.submit(2, 1, commands).unwrap();
    let commands = vec![member_up(2), add_route("new")];
    cluster.submit(2, 2, commands).unwrap();
    let view = cluster.state.view();
    assert!(view.has_route(NodeId::new(2), &filter("new")));
    assert!(!view.has_route(NodeId::new(2), &filter("old")));
    assert_eq!(cluster.owner_of("c"), None);
    // A request cannot register an incarnation other than its own.
    let reply = cluster.execute(2, 2, member_up(9));
    assert_matches!(
        reply,
        Reply::Rejected(Rejection::IncarnationMismatch { .. })
    );
}

#[test]
fn commands_after_own_member_down_are_rejected() {
    let mut cluster = TestCluster::formed();
    let commands = vec![member_down(2, 1), add_route("a"), claim("c", None)];
    let replies = cluster.submit(2, 1, commands).unwrap().replies;
    let node = NodeId::new(2);
    let rejected = Reply::Rejected(Rejection::NotAMember { node });
    assert_eq!(replies, [Reply::Done, rejected.clone(), rejected]);
}

#[test]
fn removed_node_cannot_rejoin() {
    let mut cluster = TestCluster::formed();
    cluster.execute(2, 1, add_route("a"));
    let node = NodeId::new(2);
    cluster.accepts(remove(2));
    assert_eq!(cluster.state.view().route_count(), 0);
    for incarnation in [1, 2] {
        let outcome = cluster.submit(2, incarnation, vec![member_up(incarnation)]);
        assert_eq!(outcome, Err(RequestRejection::Removed { node }));
    }
    let removed = Rejection::Join(JoinRefusal::Removed { node });
    cluster.rejects(join(core(2)), &removed);
    // The name can be reused under a different node ID.
    cluster.accepts(join(named("core2@h", core(3))));
    assert!(!cluster.member(3).is_up());
}

#[test]
fn last_core_cannot_be_removed() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(remove(2));
    cluster.rejects(remove(1), &Rejection::LastCore);
}

#[test]
fn only_entries_that_can_be_awaited_reach_the_watermark() {
    let mut cluster = TestCluster::formed();
    let route = || Command::AddRoute {
        filter: filter("t"),
    };
    for (command, expected) in [
        (Command::Barrier, Reach::Proposers),
        (retain_bytes("t", 1), Reach::Views),
        (route(), Reach::Watermark),
        // A subscription waits for this revision, although the route exists.
        (route(), Reach::Watermark),
    ] {
        assert_eq!(cluster.effects(1, command).reach, expected);
    }
}

#[test]
fn retained_size_is_limited_and_accounted() {
    let mut cluster = TestCluster::formed();
    let too_long = retain_bytes("t", limits::MAX_RETAINED_PAYLOAD_BYTES + 1);
    let reply = cluster.run(too_long);
    assert_matches!(reply, Reply::Rejected(Rejection::TooLarge { .. }));
    cluster.run(retain_bytes("t", 100));
    cluster.run(retain_bytes("t", 10));
    let topic = topic("t");
    let retained = cluster.state.view().retained(&topic).unwrap();
    assert_eq!(retained.revision, cluster.state.revision());
    let size = retained.size(&topic);
    // The topic and the 10-byte payload, plus overhead. The replaced message no longer counts.
    assert_eq!(size, 512);
    assert_eq!(cluster.state.view().retained_bytes(), size);
    cluster.run(Command::ClearRetained {
        publisher: None,
        topic,
    });
    assert_eq!(cluster.state.view().retained_bytes(), 0);
}

/// The changes of an entry are streamed to other nodes, so their size must be bounded. The
/// remaining expired messages are removed by the next entry.
#[test]
fn expired_retained_removal_is_bounded_per_entry() {
    const MESSAGES: usize = 20;
    let mut cluster = TestCluster::formed();
    for number in 0..MESSAGES {
        let topic = format!("{number:02}{}", "x".repeat(65_000));
        cluster.accepts(retain_until(&topic, Some(5_000)));
    }
    cluster.time = 5_001 + RETAINED_EXPIRY_GRACE_MS;
    let removed = cluster.apply(Vec::new()).changes.len();
    // About 16 topics of 65 kB fit into the limit of 1 MiB per entry.
    assert!((16..18).contains(&removed), "{removed}");
    assert_eq!(cluster.apply(Vec::new()).changes.len(), MESSAGES - removed);
}

/// The grace period allows for nodes whose clocks are behind the leader's, and which therefore
/// still consider the messages valid.
#[test]
fn expired_retained_messages_are_removed_after_grace_period() {
    let mut cluster = TestCluster::formed();
    // Columns: time, topic to retain, its expiry, and the topics that are then retained.
    for (time, name, expires, expected) in [
        (1_000, "a", Some(5_000), "a"),
        (1_000, "b", Some(6_000), "ab"),
        // Republishing extends the expiry.
        (2_000, "a", Some(9_000), "ab"),
        // Republishing with the same expiry time must not lose track of the expiry.
        (2_000, "b", Some(6_000), "ab"),
        (6_000 + RETAINED_EXPIRY_GRACE_MS, "c", None, "abc"),
        (6_001 + RETAINED_EXPIRY_GRACE_MS, "d", None, "acd"),
        (9_000 + RETAINED_EXPIRY_GRACE_MS, "a", None, "acd"),
        (9_001 + RETAINED_EXPIRY_GRACE_MS, "e", None, "acde"),
    ] {
        cluster.time = time;
        cluster.run(retain_until(name, expires));
        let view = cluster.state.view();
        let mut retained = vec!["a", "b", "c", "d", "e"];
        retained.retain(|name| view.retained(&topic(name)).is_some());
        assert_eq!(retained.concat(), expected, "{name} at {time}");
    }
}

/// Topics use memory too, so they count even if the payload is empty.
#[test]
fn topic_length_counts_towards_retained_bytes() {
    let mut cluster = TestCluster::formed();
    for number in 0..10 {
        let topic = format!("{}/{number}", "t".repeat(60_000));
        cluster.run(retain_bytes(&topic, 0));
    }
    assert!(cluster.state.view().retained_bytes() > 600_000);
}

#[test]
fn oversized_input_is_rejected_without_changes() {
    let mut cluster = TestCluster::formed();
    let digest = cluster.state.view().digest();
    for (key, value) in [
        ("k".repeat(limits::MAX_SETTING_KEY_BYTES + 1), String::new()),
        ("k".into(), "v".repeat(limits::MAX_SETTING_VALUE_BYTES + 1)),
    ] {
        let reply = cluster.run(Command::SetSetting { key, value });
        assert_matches!(reply, Reply::Rejected(Rejection::TooLarge { .. }));
    }
    let too_many_commands = vec![add_route("a"); limits::MAX_COMMANDS + 1];
    let outcome = cluster.submit(1, 1, too_many_commands);
    assert_matches!(outcome, Err(RequestRejection::TooManyCommands { .. }));
    assert_eq!(cluster.state.view().digest(), digest);
}

#[test]
fn time_never_goes_back() {
    let mut cluster = TestCluster::formed();
    cluster.time = 9_000;
    cluster.run(add_route("a"));
    cluster.time = 3_000;
    cluster.run(add_route("b"));
    assert_eq!(cluster.state.time(), Timestamp::new(9_000));
}

#[test]
#[should_panic(expected = "cannot follow")]
fn reapplying_an_entry_panics() {
    let mut cluster = TestCluster::formed();
    // `skip` applies an entry without commands. Revision 1 has already formed the cluster.
    cluster.state.skip(Revision::new(1));
}

#[test]
fn cached_targets_track_route_changes() {
    let mut cluster = TestCluster::formed();
    let topic = topic("a/b");
    let mut cache = MatchCache::new(16);
    let mut target_nodes = |cluster: &TestCluster| -> Vec<u64> {
        let view = cluster.state.view();
        let targets = view.cached_targets(topic.as_str(), &mut cache, |target| match target {
            Target::Node(node) => node.get(),
            // Persistent sessions and shared subscriptions do not occur in this test.
            Target::LogReader(_) | Target::Log(_) | Target::Group { .. } => 0,
        });
        targets.to_vec()
    };
    assert!(target_nodes(&cluster).is_empty());
    cluster.run(add_route("a/+"));
    assert_eq!(target_nodes(&cluster), [1]);
    cluster.run(add_route("x"));
    assert_eq!(target_nodes(&cluster), [1]);
    let filter = filter("a/+");
    cluster.run(Command::RemoveRoute { filter });
    assert!(target_nodes(&cluster).is_empty());
}

#[test]
fn topic_that_matches_many_filters_of_one_node_is_cached() {
    let mut cluster = TestCluster::formed();
    for wildcards in 0..128 {
        let levels = (0..7).map(|level| ["a", "+"][wildcards >> level & 1]);
        cluster.run(add_route(&levels.collect::<Vec<_>>().join("/")));
    }
    let mut cache = MatchCache::new(16);
    let mut mapped = 0;
    for _ in 0..2 {
        let view = cluster.state.view();
        view.cached_targets("a/a/a/a/a/a/a", &mut cache, |_| mapped += 1);
    }
    assert_eq!(mapped, 1);
}
