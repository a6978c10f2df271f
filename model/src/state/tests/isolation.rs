//! Tests that small commands on very large sessions produce a bounded amount of change, so that one
//! client cannot stall the state machine for all others.
//!
//! Each request has a *budget* for the subscription bytes that its claims may move or delete. Its
//! first claim may exceed the budget, but further ones are then rejected and must be retried. Each
//! subscription here has two routes: the log's and its owner's reader route.

use super::*;

const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
/// A filter of 30 kB counts twice. One session thus exceeds a request's budget for claims (1 MiB),
/// and two exceed the limit of one `ExpireSessions` command (4 MiB).
const FILTERS_PER_SESSION: usize = 40;

fn long_topic(client: &str, index: usize) -> String {
    format!("{client}/{index}/{}", "x".repeat(30_000))
}

/// Applies one request from node 1 with a command for each client.
fn apply_to_all(
    cluster: &mut TestCluster,
    incarnation: u64,
    command: impl Fn(&str) -> Command,
) -> Vec<Change> {
    let request = cluster.request(1, incarnation, CLIENTS.map(command).into());
    cluster.apply(vec![request]).changes
}

/// Returns the cluster and the epoch under which node 1 owns all clients.
fn cluster_with_large_sessions() -> (TestCluster, Epoch) {
    let mut cluster = TestCluster::formed();
    apply_to_all(&mut cluster, 1, |client| {
        claim_session(client, session(None, 60))
    });
    let epoch = Epoch::new(cluster.state.revision());
    for client in CLIENTS {
        let command =
            |index| subscribe(client, epoch, &long_topic(client, index), QoS::AtLeastOnce);
        let commands = (0..FILTERS_PER_SESSION).map(command).collect();
        cluster.submit(1, 1, commands).unwrap();
    }
    (cluster, epoch)
}

/// Also covers the re-registration of a node's offline sessions, which uses the same commands: a
/// claim, a checkpoint (the session's position in the message log) and `LeaveSession`.
#[test]
fn checkpoint_disconnect_and_reconnect_change_no_routes() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    let checkpoint = |client: &str| commit_cursors(client, epoch, vec![cursor(0, 9, &[])]);
    assert_eq!(apply_to_all(&mut cluster, 1, checkpoint).len(), 0);
    let disconnect = |client: &str| leave_session(client, epoch, Some(60));
    assert_eq!(apply_to_all(&mut cluster, 1, disconnect).len(), 0);
    let reconnect = |client: &str| claim_session(client, local_session(Some(epoch)));
    assert_eq!(apply_to_all(&mut cluster, 1, reconnect).len(), 0);
    let owner = Some((1, Epoch::new(cluster.state.revision())));
    assert_eq!(CLIENTS.map(|client| cluster.owner_of(client)), [owner; 4]);
}

#[test]
fn reader_routes_move_and_end_with_ownership() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    cluster.run(leave_session("a", epoch, Some(60)));
    cluster.execute(2, 1, claim_session("a", session(Some(epoch), 60)));
    assert_eq!(cluster.targets(&long_topic("a", 0)), ["Log", &reader(2)]);
    // With an expiry interval, as for "a" above, `leave_session` only records a disconnect. Without
    // one, the node also gives up ownership.
    cluster.run(leave_session("b", epoch, None));
    assert_eq!(cluster.targets(&long_topic("b", 0)), ["Log"]);
}

#[test]
fn clean_starts_beyond_the_budget_are_deferred() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    for remaining in (0..CLIENTS.len()).rev() {
        // A plain `claim` is a clean start: it deletes the client's persistent session.
        let changes = apply_to_all(&mut cluster, 1, |client| claim(client, Some(epoch)));
        // Only one session is deleted per request, with both routes of each filter.
        assert_eq!(changes.len(), 2 * FILTERS_PER_SESSION);
        assert_eq!(cluster.state.session_count(), remaining);
    }
}

#[test]
fn reclaims_after_lease_expiry_beyond_the_budget_are_deferred() {
    let (mut cluster, _) = cluster_with_large_sessions();
    // Node 1 returns under a new incarnation, as it does after the leader has marked it down. It
    // loses its claims, and each request restores the reader routes of just one session.
    cluster.start(1, 2);
    for _ in CLIENTS {
        let changes = apply_to_all(&mut cluster, 2, |client| {
            claim_session(client, local_session(None))
        });
        assert_eq!(changes.len(), FILTERS_PER_SESSION);
    }
}

#[test]
fn expiry_is_bounded_by_bytes() {
    let (mut cluster, _) = cluster_with_large_sessions();
    // Mark incarnation 1 of node 1 down, which starts the expiry of its sessions.
    cluster.execute(2, 1, member_down(1, 1));
    cluster.time += 100_000;
    // Each command stops after two sessions, which together exceed its byte limit.
    for remaining in [2, 0] {
        cluster.execute(2, 1, Command::ExpireSessions);
        assert_eq!(cluster.state.session_count(), remaining);
    }
}

/// Node 1 restarts while it owns 3,500 clients. Each entry releases `MAX_RELEASED_PER_ENTRY` (1,000)
/// of them, starting with the restart's own. The last two clients, "y" and "z", have a will and a
/// session with the same subscription.
fn cluster_with_orphans() -> TestCluster {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claims = (0..3_498).map(|number| claim(&format!("c{number}"), None));
    cluster.submit(1, 1, claims.collect()).unwrap();
    for name in ["y", "z"] {
        let request = SessionRequest {
            will: Some(will("x", 0)),
            ..session(None, 60)
        };
        let epoch = cluster.grant(1, name, request).epoch;
        cluster.run(subscribe(name, epoch, "t", QoS::AtLeastOnce));
    }
    cluster.start(1, 2);
    cluster
}

#[test]
fn clients_of_a_dead_node_have_no_owner_at_once_and_are_released_in_bounded_steps() {
    let mut cluster = cluster_with_orphans();
    assert_eq!(cluster.owner_of("z"), None);
    assert_eq!(cluster.state.owner_count(), 0);
    let owners = cluster.state.owners_snapshot();
    let listed = owners.list(&Default::default(), "", 1);
    assert_eq!((listed.clients.len(), listed.total), (0, 0));
    assert_eq!(cluster.targets("t"), ["Log"]);
    for remaining in [2_500, 1_500, 500] {
        assert_eq!(
            cluster.state.core.clients.stored.owned.total() as usize,
            remaining
        );
        assert!(cluster.state.has_orphans());
        // A core that restores a snapshot must release the same clients.
        let mut restored = cluster.snapshot_round_trip();
        let revision = cluster.apply(Vec::new()).revision;
        let time = Timestamp::new(cluster.time);
        let requests = Vec::new();
        restored.apply(revision, &Batch { time, requests }, &[]);
        assert_eq!(restored.digest(), cluster.state.digest());
    }
    assert!(!cluster.state.has_orphans());
    assert!(cluster.state.has_due_wills(Timestamp::new(cluster.time)));
}

#[test]
fn while_wills_are_due_only_their_offers_release_orphans() {
    let mut cluster = TestCluster::formed_by(Roles::Both);
    let claims =
        (0..1_001).map(|number| claim_with_will(&format!("c{number}"), None, will("x", 0)));
    cluster.submit(1, 1, claims.collect()).unwrap();
    cluster.start(1, 2);
    cluster.apply(Vec::new());
    assert!(cluster.state.has_orphans());
    cluster.execute(1, 2, Command::OfferWills { to: NodeId::new(1) });
    assert!(!cluster.state.has_orphans());
}

#[test]
fn orphan_is_claimed_like_a_released_client() {
    let mut cluster = cluster_with_orphans();
    let Reply::SessionClaimed(grant) = cluster.execute(1, 2, claim_session("z", session(None, 60)))
    else {
        panic!("the claim was not granted");
    };
    assert!(cluster.state.has_orphans());
    assert!(grant.will.is_some());
    // The previous owner may have sent any message.
    assert_eq!(grant.checkpoint.cursors[0].sent, Offset::MAX);
    while cluster.state.has_orphans() {
        cluster.apply(Vec::new());
    }
    assert_eq!(cluster.owner_of("z"), Some((1, grant.epoch)));
    assert_eq!(cluster.targets("t"), ["Log", &reader(1)]);
}
