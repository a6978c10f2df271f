//! Tests of the cluster state machine: request deduplication, claims, incarnations and retained
//! messages. The submodules cover sessions, wills, membership and security.
//!
//! A claim makes a node the owner of a client ID; the claim's revision (Raft index) is the owner's
//! epoch. A route records that a node has subscribers for a topic filter. A node's incarnation
//! increases whenever it restarts or rejoins. The *view* is the part of the state that all nodes
//! hold, and tests compare a *digest* (hash) to show that nothing changed.
//!
//! A node sends commands in a request with a sequence number, and one Raft entry holds a batch of
//! requests. Applying the entry yields one *outcome* per request, which is either a reply to each
//! command or a rejection of the whole request, and the *changes* to the view.
//!
//! The harness starts with a cluster of nodes 1 and 2, both cores (Raft members). Its methods that
//! submit commands take the sender's node ID and incarnation as their first two arguments.
//! `request` only builds a request, `submit` also applies it, and `execute` submits a single
//! command. `claim` takes the epoch that it expects the current owner to have, `member_down` the ID
//! and incarnation of the failed node, and `retain` a payload size. `owner_of` returns the owner's
//! node ID and epoch.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod groups;
mod harness;
mod isolation;
mod membership;
mod offline_sessions;
mod security;
mod sessions;
mod wills;

use super::*;
use crate::cluster::ClusterName;
use crate::cluster::member::Liveness;
use crate::cluster::rules::JoinRefusal;
use crate::ids::{ClusterId, Incarnation, Sequence};
use crate::limits;
use crate::retained::RetainedQuota;
use crate::routing::route_index::Target;
use crate::samples::{candidate, member};
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::reply::{CommandLimit, Rejection, Reply};
use crate::state::tests::harness::{
    TestCluster, add_route, claim, client, filter, join, member_down, member_up, origin, retain,
};
use crate::topic::filter::TopicFilter;
use crate::topic::index::MatchCache;
use crate::topic::name::TopicName;

#[test]
fn requests_are_rejected_before_cluster_is_formed() {
    // The argument is a hash seed, which does not affect results.
    let mut state = ClusterState::new(0);
    let batch = Batch {
        time: Timestamp::new(1),
        requests: vec![Request {
            origin: origin(1, 1),
            sequence: Sequence::new(1),
            commands: vec![add_route("a")],
        }],
    };
    let digest = state.digest();
    // The last argument stands in for the encoded Raft entry, which is only hashed.
    let applied = state.apply(Revision::new(1), &batch, b"entry");
    assert_eq!(applied.outcomes, [Err(RequestRejection::NotFormed)]);
    assert_eq!(state.digest(), digest);
}

#[test]
fn cluster_is_formed_once_and_only_by_valid_founders() {
    let mut cluster = TestCluster::formed();
    let form = |founders: Vec<_>| Command::Form {
        id: ClusterId::new(5),
        name: ClusterName::new("other").unwrap(),
        founders,
    };
    let second_form = cluster.execute(1, 1, form(vec![member(3, "x@h")]));
    assert_eq!(second_form, Reply::Rejected(Rejection::AlreadyFormed));

    // A replicant serves MQTT clients but is not a Raft member.
    let mut replicant = member(1, "a@h");
    replicant.roles = crate::cluster::member::Roles::Replicant;
    // No founder, no core among the founders, a duplicate node ID, and a duplicate name.
    for founders in [
        vec![],
        vec![replicant],
        vec![member(1, "a@h"), member(1, "b@h")],
        vec![member(1, "a@h"), member(2, "a@h")],
    ] {
        let mut unformed = TestCluster {
            state: ClusterState::new(0),
            ..TestCluster::formed()
        };
        let reply = unformed.execute(1, 1, form(founders));
        assert_eq!(reply, Reply::Rejected(Rejection::InvalidFounders));
    }
}

#[test]
fn retry_returns_original_replies_and_changes_nothing() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(1, 1, vec![claim("c", None), add_route("a")]);
    let first = cluster.apply(vec![request.clone()]);
    let digest = cluster.state.digest();
    let retried = cluster.apply(vec![request.clone(), request.clone()]);
    assert_eq!(
        retried.outcomes,
        [first.outcomes[0].clone(), first.outcomes[0].clone()]
    );
    assert!(retried.changes.is_empty());
    assert_eq!(cluster.state.digest(), digest);

    // After a newer request from the node, a delayed old one is rejected.
    cluster.execute(1, 1, add_route("b"));
    let late = cluster.apply(vec![request]);
    assert!(matches!(
        late.outcomes[0],
        Err(RequestRejection::StaleSequence { .. })
    ));
}

#[test]
fn retry_returns_original_replies_after_member_down() {
    let mut cluster = TestCluster::formed();
    let request = cluster.request(2, 1, vec![claim("c", None)]);
    let first = cluster.apply(vec![request.clone()]);
    cluster.execute(1, 1, member_down(2, 1));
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
        version: "v".repeat(limits::MAX_VERSION_BYTES + 1),
    };
    let reply = cluster.execute(2, 2, oversized_member_up);
    assert!(matches!(reply, Reply::Rejected(Rejection::TooLarge { .. })));
    let retried = cluster.apply(vec![request]);
    assert_eq!(retried.outcomes, first.outcomes);
}

#[test]
fn claim_and_release_require_current_epoch() {
    let mut cluster = TestCluster::formed();
    let Reply::Claimed { epoch } = cluster.execute(1, 1, claim("c", None)) else {
        panic!("the first claim should succeed");
    };
    let first_epoch = epoch.revision().get();
    let claim_lost = Reply::Rejected(Rejection::ClaimLost {
        current: Some(epoch),
    });
    assert_eq!(cluster.execute(2, 1, claim("c", None)), claim_lost);
    assert_eq!(
        cluster.execute(2, 1, claim("c", Some(first_epoch - 1))),
        claim_lost
    );
    assert_eq!(cluster.owner_of("c"), Some((1, first_epoch)));

    let Reply::Claimed {
        epoch: takeover_epoch,
    } = cluster.execute(2, 1, claim("c", Some(first_epoch)))
    else {
        panic!("the takeover should succeed");
    };
    assert!(takeover_epoch > epoch);
    let release = |epoch| Command::Release {
        client: client("c"),
        epoch,
    };
    assert!(matches!(
        cluster.execute(1, 1, release(epoch)),
        Reply::Rejected(Rejection::ClaimLost { .. })
    ));
    assert_eq!(cluster.execute(2, 1, release(takeover_epoch)), Reply::Done);
    assert_eq!(cluster.owner_of("c"), None);
}

#[test]
fn only_first_of_two_claims_in_one_entry_succeeds() {
    let mut cluster = TestCluster::formed();
    let entry_revision = cluster.state.revision().next().get();
    let first = cluster.request(1, 1, vec![claim("c", None)]);
    // The second node fails even if it guesses the epoch that the first is about to get.
    let second = cluster.request(
        2,
        1,
        vec![claim("c", None), claim("c", Some(entry_revision))],
    );
    let applied = cluster.apply(vec![first, second]);
    let replies = applied.outcomes[1].as_ref().unwrap();
    assert!(
        replies
            .replies
            .iter()
            .all(|reply| matches!(reply, Reply::Rejected(_)))
    );
    assert_eq!(cluster.owner_of("c"), Some((1, entry_revision)));
}

#[test]
fn down_node_loses_routes_and_claims_and_is_fenced() {
    let mut cluster = TestCluster::formed();
    cluster
        .submit(
            2,
            1,
            vec![add_route("a"), add_route("b/#"), claim("c", None)],
        )
        .unwrap();
    cluster.execute(1, 1, add_route("a"));
    cluster.time = 5_000;
    let request = cluster.request(1, 1, vec![member_down(2, 1)]);
    let applied = cluster.apply(vec![request]);
    let node = NodeId::new(2);
    assert_eq!(applied.changes[0], Change::RoutesDropped { node });
    assert_eq!(cluster.state.view().route_count(), 1);
    assert_eq!(cluster.owner_of("c"), None);
    let since = Timestamp::new(5_000);
    let liveness = cluster.state.view().member(node).unwrap().liveness;
    assert_eq!(liveness, Liveness::Down { since });

    // The node is fenced: its requests are refused until one begins by registering a new
    // incarnation.
    assert!(matches!(
        cluster.submit(2, 1, vec![add_route("a")]),
        Err(RequestRejection::Down { .. })
    ));
    assert!(matches!(
        cluster.submit(2, 2, vec![add_route("a"), member_up(2)]),
        Err(RequestRejection::NotRegistered { .. })
    ));
    let rejoined = cluster
        .submit(2, 2, vec![member_up(2), add_route("a")])
        .unwrap();
    assert_eq!(rejoined.replies, [Reply::Done, Reply::Done]);
    assert!(matches!(
        cluster.submit(2, 1, vec![add_route("b")]),
        Err(RequestRejection::OldIncarnation { .. })
    ));
    // A delayed `MemberDown` for the first incarnation does not affect the second.
    assert!(matches!(
        cluster.execute(1, 1, member_down(2, 1)),
        Reply::Rejected(Rejection::IncarnationMismatch { .. })
    ));
    assert!(cluster.state.view().member(node).unwrap().is_up());
}

#[test]
fn new_incarnation_drops_old_routes_and_claims() {
    let mut cluster = TestCluster::formed();
    cluster
        .submit(2, 1, vec![add_route("old"), claim("c", None)])
        .unwrap();
    cluster
        .submit(2, 2, vec![member_up(2), add_route("new")])
        .unwrap();
    let view = cluster.state.view();
    assert!(view.has_route(NodeId::new(2), &filter("new")));
    assert!(!view.has_route(NodeId::new(2), &filter("old")));
    assert_eq!(cluster.owner_of("c"), None);
    // A request cannot register an incarnation other than its own.
    assert!(matches!(
        cluster.execute(2, 2, member_up(9)),
        Reply::Rejected(Rejection::IncarnationMismatch { .. })
    ));
}

#[test]
fn commands_after_own_member_down_are_rejected() {
    let mut cluster = TestCluster::formed();
    let replies = cluster.submit(
        2,
        1,
        vec![member_down(2, 1), add_route("a"), claim("c", None)],
    );
    let node = NodeId::new(2);
    let rejected = Reply::Rejected(Rejection::NotAMember { node });
    assert_eq!(
        replies.unwrap().replies,
        [Reply::Done, rejected.clone(), rejected]
    );
}

#[test]
fn removed_node_cannot_rejoin() {
    let mut cluster = TestCluster::formed();
    cluster.execute(2, 1, add_route("a"));
    let node = NodeId::new(2);
    assert_eq!(
        cluster.execute(1, 1, Command::RemoveMember { node }),
        Reply::Done
    );
    assert_eq!(cluster.state.view().route_count(), 0);
    for incarnation in [1, 2] {
        assert_eq!(
            cluster.submit(2, incarnation, vec![member_up(incarnation)]),
            Err(RequestRejection::Removed { node })
        );
    }
    let rejoin = join(candidate(2, "core2@h"));
    assert_eq!(
        cluster.execute(1, 1, rejoin),
        Reply::Rejected(Rejection::Join(JoinRefusal::Removed { node }))
    );
    // The name can be reused under a different node ID.
    let join_with_new_id = join(candidate(3, "core2@h"));
    assert_eq!(cluster.execute(1, 1, join_with_new_id), Reply::Done);
    assert!(!cluster.state.view().member(NodeId::new(3)).unwrap().is_up());
}

#[test]
fn last_core_cannot_be_removed() {
    let mut cluster = TestCluster::formed();
    let remove = |id| Command::RemoveMember {
        node: NodeId::new(id),
    };
    assert_eq!(cluster.execute(1, 1, remove(2)), Reply::Done);
    assert_eq!(
        cluster.execute(1, 1, remove(1)),
        Reply::Rejected(Rejection::LastCore)
    );
}

#[test]
fn retained_size_is_limited_and_accounted() {
    let mut cluster = TestCluster::formed();
    let too_long = retain("t", limits::MAX_RETAINED_PAYLOAD_BYTES + 1);
    assert!(matches!(
        cluster.execute(1, 1, too_long),
        Reply::Rejected(Rejection::TooLarge { .. })
    ));
    cluster.execute(1, 1, retain("t", 100));
    cluster.execute(1, 1, retain("t", 10));
    let topic = TopicName::new("t").unwrap();
    let retained = cluster.state.view().retained(&topic).unwrap();
    assert_eq!(retained.revision, cluster.state.revision());
    let size = retained.size(&topic);
    // The topic and the 10-byte payload, plus overhead. The replaced message no longer counts.
    assert!((11..200).contains(&size), "{size}");
    assert_eq!(cluster.state.view().retained_bytes(), size);
    cluster.execute(1, 1, Command::ClearRetained { topic });
    assert_eq!(cluster.state.view().retained_bytes(), 0);
}

/// Each command carries its own quota. A lower quota does not evict existing messages.
#[test]
fn retain_enforces_quota_of_command() {
    let mut cluster = TestCluster::formed();
    // Returns the limit that the command exceeded, if any.
    let mut propose = |topic: &str, size: usize, max_messages: u32, max_bytes: u64| {
        let Command::Retain { topic, message, .. } = retain(topic, size) else {
            unreachable!()
        };
        let quota = RetainedQuota {
            messages: max_messages,
            bytes: max_bytes,
        };
        let command = Command::Retain {
            topic,
            message,
            quota,
        };
        match cluster.execute(1, 1, command) {
            Reply::Done => None,
            Reply::Rejected(Rejection::TooLarge { kind, limit }) => Some((kind, limit)),
            other => panic!("{other:?}"),
        }
    };
    // A one-letter topic with a 35-byte payload is charged 100 bytes.
    assert_eq!(propose("a", 35, 2, 300), None);
    assert_eq!(propose("b", 35, 2, 300), None);
    let too_many = Some((CommandLimit::RetainedMessages, 2));
    assert_eq!(propose("c", 0, 2, 300), too_many);
    // Replacing a message is allowed at the count limit.
    assert_eq!(propose("a", 135, 2, 300), None);
    let too_large = Some((CommandLimit::RetainedTotal, 300));
    assert_eq!(propose("a", 136, 2, 300), too_large);
    assert_eq!(propose("c", 0, 3, 300), too_large);
    // A replacement is allowed even above the count limit. This one frees 35 bytes.
    assert_eq!(propose("b", 0, 0, 300), None);
    assert_eq!(propose("c", 0, 3, 330), None);
    assert_eq!(cluster.state.view().retained_count(), 3);
}

/// The changes of an entry are streamed to other nodes, so their size must be bounded. The
/// remaining expired messages are removed by the next entry.
#[test]
fn expired_retained_removal_is_bounded_per_entry() {
    const MESSAGES: usize = 20;
    let mut cluster = TestCluster::formed();
    for number in 0..MESSAGES {
        let mut command = retain(&format!("{number:02}{}", "x".repeat(65_000)), 1);
        if let Command::Retain { message, .. } = &mut command {
            message.expires = Some(Timestamp::new(5_000));
        }
        assert_eq!(cluster.execute(1, 1, command), Reply::Done);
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
    // At `time`, retains a message that expires at `expires` (both in milliseconds). Returns the
    // concatenated topics that are then retained.
    let mut retain_until = |topic: &str, expires: Option<u64>, time: u64| {
        let Command::Retain {
            topic,
            mut message,
            quota,
        } = retain(topic, 10)
        else {
            unreachable!()
        };
        message.expires = expires.map(Timestamp::new);
        cluster.time = time;
        cluster.execute(
            1,
            1,
            Command::Retain {
                topic,
                message,
                quota,
            },
        );
        let topics = ["a", "b", "c", "d", "e"].map(|topic| TopicName::new(topic).unwrap());
        let view = cluster.state.view();
        let present = topics.iter().filter(|topic| view.retained(topic).is_some());
        present
            .map(|topic| topic.as_str().to_owned())
            .collect::<String>()
    };
    assert_eq!(retain_until("a", Some(5_000), 1_000), "a");
    assert_eq!(retain_until("b", Some(6_000), 1_000), "ab");
    // Republishing extends the expiry.
    assert_eq!(retain_until("a", Some(9_000), 2_000), "ab");
    // Republishing with the same expiry time must not lose track of the expiry.
    assert_eq!(retain_until("b", Some(6_000), 2_000), "ab");
    assert_eq!(
        retain_until("c", None, 6_000 + RETAINED_EXPIRY_GRACE_MS),
        "abc"
    );
    assert_eq!(
        retain_until("d", None, 6_001 + RETAINED_EXPIRY_GRACE_MS),
        "acd"
    );
    assert_eq!(
        retain_until("a", None, 9_000 + RETAINED_EXPIRY_GRACE_MS),
        "acd"
    );
    assert_eq!(
        retain_until("e", None, 9_001 + RETAINED_EXPIRY_GRACE_MS),
        "acde"
    );
}

/// Topics use memory too, so they count even if the payload is empty.
#[test]
fn topic_length_counts_towards_retained_bytes() {
    let mut cluster = TestCluster::formed();
    for number in 0..10 {
        let topic = format!("{}/{number}", "t".repeat(60_000));
        cluster.execute(1, 1, retain(&topic, 0));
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
        let reply = cluster.execute(1, 1, Command::SetSetting { key, value });
        assert!(matches!(reply, Reply::Rejected(Rejection::TooLarge { .. })));
    }
    let too_many_commands = vec![add_route("a"); MAX_COMMANDS + 1];
    assert!(matches!(
        cluster.submit(1, 1, too_many_commands),
        Err(RequestRejection::TooManyCommands { .. })
    ));
    assert_eq!(cluster.state.view().digest(), digest);
}

#[test]
fn time_never_goes_back() {
    let mut cluster = TestCluster::formed();
    cluster.time = 9_000;
    cluster.execute(1, 1, add_route("a"));
    cluster.time = 3_000;
    cluster.execute(1, 1, add_route("b"));
    assert_eq!(cluster.state.time(), Timestamp::new(9_000));
}

#[test]
#[should_panic(expected = "cannot follow")]
fn reapplying_an_entry_panics() {
    let mut cluster = TestCluster::formed();
    // `skip` applies an entry without commands. Revision 1 has already formed the cluster.
    cluster.state.skip(Revision::new(1));
}

/// A topic's targets are where its messages must be sent; here, the nodes with a matching route.
#[test]
fn cached_targets_track_route_changes() {
    let mut cluster = TestCluster::formed();
    let topic = TopicName::new("a/b").unwrap();
    // A cache of lookup results with 16 slots.
    let mut cache = MatchCache::new(16);
    let mut target_nodes = |cluster: &TestCluster| -> Vec<u64> {
        let view = cluster.state.view();
        let targets = view.cached_targets(topic.as_str(), &mut cache, |target| match target {
            Target::Node(node) => node.get(),
            // Persistent sessions and shared subscriptions do not occur in this test.
            Target::LogReader(_) | Target::Log | Target::Group { .. } => 0,
        });
        targets.to_vec()
    };
    assert!(target_nodes(&cluster).is_empty());
    cluster.execute(1, 1, add_route("a/+"));
    assert_eq!(target_nodes(&cluster), [1]);
    cluster.execute(1, 1, add_route("x"));
    assert_eq!(target_nodes(&cluster), [1]);
    let filter = TopicFilter::new("a/+").unwrap();
    cluster.execute(1, 1, Command::RemoveRoute { filter });
    assert!(target_nodes(&cluster).is_empty());
}
