//! Tests that small commands on very large sessions produce a bounded amount of change, so that one
//! client cannot stall the state machine for all others.
//!
//! A claim makes a node the owner of a client under a new epoch (fencing token), which is the
//! claim's revision (Raft index). Each request has a *budget* for the subscription bytes that its
//! claims may move or delete. Its first claim may exceed the budget, but further ones are then
//! rejected and must be retried.
//!
//! Each subscription of a persistent session has two routes (entries in the routing table). The
//! `Log` route causes matching messages to be stored in the replicated message log. The *reader
//! route* names the owning node, which reads the messages from that log.
//!
//! `execute` and `submit` take the sender's node ID and incarnation (restart counter) first.
//! Sessions here expire 60 s after a disconnect.

use super::harness::{TestCluster, claim, member_down, member_up};
use super::sessions::{
    claim_session, commit_cursors, cursor, leave_session, reader_target, session_request,
    subscribe, targets,
};
use crate::retained::QoS;
use crate::session::SessionRequest;
use crate::state::change::Change;
use crate::state::command::Command;

const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
/// At 60 kB per filter, one session exceeds a request's budget for claims (1 MiB), and two exceed
/// the limit of one `ExpireSessions` command (4 MiB).
const FILTERS_PER_SESSION: usize = 40;

fn topic(client: &str, index: usize) -> String {
    format!("{client}/{index}/{}", "x".repeat(60_000))
}

/// Applies one request from node 1 with a command for each client. Returns the resulting changes to
/// the tables that all nodes replicate, such as the routes.
fn apply_to_all_clients(
    cluster: &mut TestCluster,
    incarnation: u64,
    command: impl Fn(&str) -> Command,
) -> Vec<Change> {
    let request = cluster.request(1, incarnation, CLIENTS.map(command).into());
    cluster.apply(vec![request]).changes
}

/// Returns the cluster and the epoch under which node 1 owns all clients.
fn cluster_with_large_sessions() -> (TestCluster, u64) {
    let mut cluster = TestCluster::formed();
    // `None`: the clients have no owner yet, so there is no epoch to expect.
    apply_to_all_clients(&mut cluster, 1, |client| {
        claim_session(client, session_request(None, 60))
    });
    let epoch = cluster.state.revision().get();
    for client in CLIENTS {
        let command = |index| subscribe(client, epoch, &topic(client, index), QoS::AtLeastOnce);
        let commands = (0..FILTERS_PER_SESSION).map(command).collect();
        cluster.submit(1, 1, commands).unwrap();
    }
    (cluster, epoch)
}

/// A claim by a node that still holds the session in memory. `epoch` is that of the current owner,
/// if there is one.
fn resume(client: &str, epoch: Option<u64>) -> Command {
    claim_session(
        client,
        SessionRequest {
            has_local_state: true,
            ..session_request(epoch, 60)
        },
    )
}

/// Also covers the re-registration of a node's offline sessions, which uses the same commands: a
/// claim, a checkpoint (the session's position in the message log) and `LeaveSession`.
#[test]
fn checkpoint_disconnect_and_reconnect_change_no_routes() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    // Shard 0 of the message log has been consumed up to offset 9.
    let checkpoint = |client: &str| commit_cursors(client, epoch, vec![cursor(0, 9, &[])]);
    assert_eq!(apply_to_all_clients(&mut cluster, 1, checkpoint).len(), 0);
    let disconnect = |client: &str| leave_session(client, epoch, Some(60));
    assert_eq!(apply_to_all_clients(&mut cluster, 1, disconnect).len(), 0);
    let reconnect = |client: &str| resume(client, Some(epoch));
    assert_eq!(apply_to_all_clients(&mut cluster, 1, reconnect).len(), 0);
    for client in CLIENTS {
        assert_eq!(
            cluster.owner_of(client),
            Some((1, cluster.state.revision().get()))
        );
    }
}

#[test]
fn reader_routes_move_and_end_with_ownership() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    cluster.execute(1, 1, leave_session("a", epoch, Some(60)));
    cluster.execute(2, 1, claim_session("a", session_request(Some(epoch), 60)));
    assert_eq!(
        targets(cluster.state.view(), &topic("a", 0)),
        ["Log", &reader_target(2)]
    );
    // With an expiry interval, as for "a" above, `leave_session` only records a disconnect. Without
    // one, the node also gives up ownership.
    cluster.execute(1, 1, leave_session("b", epoch, None));
    assert_eq!(targets(cluster.state.view(), &topic("b", 0)), ["Log"]);
}

#[test]
fn clean_starts_beyond_the_budget_are_deferred() {
    let (mut cluster, epoch) = cluster_with_large_sessions();
    for remaining in (0..CLIENTS.len()).rev() {
        // A plain `claim` is a clean start: it deletes the client's persistent session.
        let changes = apply_to_all_clients(&mut cluster, 1, |client| claim(client, Some(epoch)));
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
    cluster.execute(1, 2, member_up(2));
    for _ in CLIENTS {
        let changes = apply_to_all_clients(&mut cluster, 2, |client| resume(client, None));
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
