//! Small commands on large sessions cause a bounded amount of change.

use super::harness::{Cluster, claim, down, up};
use super::sessions::{enter, leave, note, position, reader, subscribe, targets, wish};
use crate::retained::QoS;
use crate::session::SessionRequest;
use crate::state::change::Change;
use crate::state::command::Command;

const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
/// With 60 kB each, a session exceeds half of the largest per-entry budget.
const FILTERS: usize = 40;

fn topic(client: &str, index: usize) -> String {
    format!("{client}/{index}/{}", "x".repeat(60_000))
}

/// Applies one request of node 1 with a command for each client.
fn for_all(cluster: &mut Cluster, life: u64, command: impl Fn(&str) -> Command) -> Vec<Change> {
    let request = cluster.request(1, life, CLIENTS.map(command).into());
    cluster.apply(vec![request]).changes
}

/// Returns the cluster and the epoch under which node 1 owns all clients.
fn with_large_sessions() -> (Cluster, u64) {
    let mut cluster = Cluster::formed();
    for_all(&mut cluster, 1, |client| enter(client, wish(None, 60)));
    let epoch = cluster.state.revision().get();
    for client in CLIENTS {
        let command = |index| subscribe(client, epoch, &topic(client, index), QoS::AtLeastOnce);
        let commands = (0..FILTERS).map(command).collect();
        cluster.outcome(1, 1, commands).unwrap();
    }
    (cluster, epoch)
}

fn resume(client: &str, epoch: Option<u64>) -> Command {
    enter(
        client,
        SessionRequest {
            is_known: true,
            ..wish(epoch, 60)
        },
    )
}

/// A resync sends the same commands for offline sessions: a claim, a checkpoint and a leave.
#[test]
fn checkpoint_disconnect_and_reconnect_change_no_routes() {
    let (mut cluster, epoch) = with_large_sessions();
    let checkpoint = |client: &str| note(client, epoch, vec![position(0, 9, &[])]);
    assert_eq!(for_all(&mut cluster, 1, checkpoint).len(), 0);
    let disconnect = |client: &str| leave(client, epoch, Some(60));
    assert_eq!(for_all(&mut cluster, 1, disconnect).len(), 0);
    let reconnect = |client: &str| resume(client, Some(epoch));
    assert_eq!(for_all(&mut cluster, 1, reconnect).len(), 0);
    for client in CLIENTS {
        assert_eq!(
            cluster.owner_of(client),
            Some((1, cluster.state.revision().get()))
        );
    }
}

#[test]
fn reader_routes_move_and_end_with_ownership() {
    let (mut cluster, epoch) = with_large_sessions();
    cluster.one(1, 1, leave("a", epoch, Some(60)));
    cluster.one(2, 1, enter("a", wish(Some(epoch), 60)));
    assert_eq!(
        targets(cluster.state.view(), &topic("a", 0)),
        ["Log", &reader(2)]
    );
    cluster.one(1, 1, leave("b", epoch, None));
    assert_eq!(targets(cluster.state.view(), &topic("b", 0)), ["Log"]);
}

#[test]
fn clean_starts_beyond_the_budget_are_deferred() {
    let (mut cluster, epoch) = with_large_sessions();
    for remaining in (0..CLIENTS.len()).rev() {
        let changes = for_all(&mut cluster, 1, |client| claim(client, Some(epoch)));
        assert_eq!(changes.len(), 2 * FILTERS);
        assert_eq!(cluster.state.session_count(), remaining);
    }
}

#[test]
fn reclaims_after_lease_expiry_beyond_the_budget_are_deferred() {
    let (mut cluster, _) = with_large_sessions();
    cluster.one(1, 2, up(2));
    for _ in CLIENTS {
        let changes = for_all(&mut cluster, 2, |client| resume(client, None));
        assert_eq!(changes.len(), FILTERS);
    }
}

#[test]
fn expiry_is_bounded_by_bytes() {
    let (mut cluster, _) = with_large_sessions();
    cluster.one(2, 1, down(1, 1));
    cluster.time += 100_000;
    for remaining in [2, 0] {
        cluster.one(2, 1, Command::EndSessions);
        assert_eq!(cluster.state.session_count(), remaining);
    }
}
