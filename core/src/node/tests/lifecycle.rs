//! Tests of cancelled and refused joins, a changed cluster name, shutdown and restart.

use std::assert_matches;

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::token::TokenRole;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_transport::{CaFingerprint, JoinToken};

use super::support::*;
use crate::{JoinError, JoinOptions, LeaveError, MembershipState, OperationError, Phase};

/// The joiner has no record of its admission, and after its restart the seed is down, so its join
/// stays pending.
#[tokio::test(flavor = "multi_thread")]
async fn leave_cancels_an_unanswered_join() {
    let (seed, joiner, member) = start_seed().await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    member.shutdown().await;
    let node = joiner.start().await;
    assert_eq!(node.phase(), Phase::Joining);
    node.leave().await.unwrap();
    // The cluster may still list the joiner, so the message says how to remove it. The node returns
    // to its own single-node cluster.
    let message = wait_for_outcome(&node).await.unwrap();
    assert_contains(message, "force-leave joiner@127.0.0.1");
    assert_eq!(joiner.stored_identity().pending_join, None);
    assert_eq!(node.phase(), Phase::Member);
    assert_eq!(member_names(&node), [joiner.name()]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unpromoted_node_can_leave_an_unreachable_cluster() {
    let (seed, joiner, member) = start_seed().await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    member.shutdown().await;
    joiner.apply_failed_write();
    let node = joiner.start().await;
    assert_eq!(node.phase(), Phase::Joining);
    node.leave().await.unwrap();
    // The first leave is still running.
    assert_eq!(node.leave().await, Err(LeaveError::Busy));
    let message = wait_for_outcome(&node).await.unwrap();
    assert_contains(message, "no core of the cluster is reachable");
    assert_eq!(node.phase(), Phase::Removed);
    assert_matches!(
        joiner.stored_identity().state,
        MembershipState::Removed { .. }
    );
    // Having left, the node can form a new cluster.
    node.init().await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_removed_while_joining_reports_it_and_cannot_reuse_its_token() {
    let (seed, joiner, member) = start_seed().await;
    let token = admit_then_fail_disk(&joiner, &seed, &member).await;
    member.force_leave(joiner.name()).await.unwrap();
    assert_eq!(member_names(&member), [seed.name()]);
    joiner.apply_failed_write();
    let node = joiner.start().await;
    wait_for_phase(&node, Phase::Removed).await;
    let result = wait_for_outcome(&node).await;
    assert_eq!(result, Err(OperationError::Join(JoinError::Removed)));
    assert_eq!(node.leave().await, Err(LeaveError::NotInCluster));
    // A core token is single-use, even after the node that used it was removed.
    node.join(join_options(&seed, token)).await.unwrap();
    let error = wait_for_outcome(&node).await.unwrap_err().to_string();
    assert_contains(error, "single-use");
    assert_eq!(node.phase(), Phase::Removed);
    stop_all([node, member]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_be_joined_manually() {
    let seed = TestMachine::new("seed");
    let joiner = TestMachine::with_roles("joiner", Roles::Replicant);
    let member = start_single_node(&seed).await;
    let node = joiner.start().await;
    let token = create_core_token(&member).await;
    let result = node.join(join_options(&seed, token)).await;
    assert_eq!(result, Err(JoinError::NotACore));
    assert_eq!(node.phase(), Phase::Idle);
    stop_all([node, member]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_join_succeeds_only_for_the_same_cluster() {
    let seed = TestMachine::new("seed");
    let joiner = TestMachine::new("joiner");
    joiner.use_shared_cookie();
    let member = start_single_node(&seed).await;
    let node = start_single_node(&joiner).await;
    let token = create_core_token(&member).await;
    let options = join_options(&seed, token);
    node.join(options.clone()).await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    let id = joiner.stored_membership().node;

    let with_cookie = JoinOptions {
        token: None,
        may_wipe: true,
        ..options.clone()
    };
    for repeated in [options, with_cookie.clone()] {
        node.join(repeated).await.unwrap();
        let message = wait_for_outcome(&node).await.unwrap();
        assert_contains(message, "already a member of the cluster seed");
    }
    let foreign_token = JoinToken::generate(TokenRole::Core, CaFingerprint::new([0; 32]));
    let elsewhere = JoinOptions {
        core: String::from("127.0.0.1:1"),
        ..with_cookie
    };
    for other in [join_options(&seed, foreign_token.unwrap()), elsewhere] {
        assert_matches!(node.join(other).await, Err(JoinError::InCluster { .. }));
    }
    assert_eq!(node.phase(), Phase::Member);
    assert_eq!(joiner.stored_membership().node, id);
    stop_all([node, member]).await;
}

/// Stale hints would be dialled at every start.
#[tokio::test(flavor = "multi_thread")]
async fn peer_hint_is_dropped_when_the_peer_leaves() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    let peer_count = |machine: &TestMachine| machine.stored_membership().peers.len();
    wait_until("both nodes have stored a peer hint", || {
        peer_count(&seed) == 1 && peer_count(&joiner) == 1
    })
    .await;
    node.leave().await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    wait_until("the peer hint is dropped", || peer_count(&seed) == 0).await;
    stop_all([node, member]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_cluster_name_is_rejected_at_startup() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    node.shutdown().await;
    member.shutdown().await;
    for machine in [&seed, &joiner] {
        machine.set_cluster_name("other");
        let error = machine.try_start().await.unwrap_err().to_string();
        assert_contains(&error, "cluster seed");
        assert_contains(&error, "cluster.name is other");
    }
    // A joined node accepts both its originally configured name and the cluster's actual name.
    seed.set_cluster_name("seed");
    let member = seed.start().await;
    for name in ["joiner", "seed"] {
        joiner.set_cluster_name(name);
        joiner.start().await.shutdown().await;
    }
    member.shutdown().await;
}

/// Otherwise, publishers to its clients would have to wait until its lease expired.
#[tokio::test(flavor = "multi_thread")]
async fn core_with_clients_marks_itself_down_on_shutdown() {
    let [seed, joiner] = ["seed", "joiner"].map(|name| TestMachine::with_roles(name, Roles::Both));
    let member = start_single_node(&seed).await;
    let other = start_and_join(&joiner, &seed, &member).await;
    let core = member.core().unwrap();
    let count_up = || {
        core.read_local(|state| {
            state
                .view()
                .members()
                .filter(|member| member.is_up())
                .count()
        })
    };
    wait_until("both nodes are up", || count_up() == 2).await;
    other.shutdown().await;
    assert_eq!(count_up(), 1);
    member.shutdown().await;
}

/// An entry releases a thousand orphans, and nothing else commits entries in an idle cluster.
#[tokio::test(flavor = "multi_thread")]
async fn leader_commits_barriers_until_all_orphans_are_released() {
    const CLIENTS: usize = 15_000;
    let machine = TestMachine::with_roles("seed", Roles::Both);
    let node = start_single_node(&machine).await;
    let claims = (0..CLIENTS).map(|number| Command::Claim {
        client: ClientId::new(number.to_string()).unwrap(),
        expected_epoch: None,
    });
    let core = node.core().unwrap();
    let claimed_at = core.propose_many(claims.collect()).await.unwrap().revision;
    assert_eq!(core.read_local(|state| state.owner_count()), CLIENTS);
    drop(core);
    node.shutdown().await;

    let node = start_single_node(&machine).await;
    let core = node.core().unwrap();
    wait_until("the clients of the first incarnation are released", || {
        core.read_local(|state| {
            state.revision() > claimed_at && state.owner_count() == 0 && !state.has_orphans()
        })
    })
    .await;
    node.shutdown().await;
}

/// A node that serves clients marks itself down as it stops. One that is only a core does not.
#[tokio::test(flavor = "multi_thread")]
async fn restart_is_an_outage_only_if_a_node_was_still_up() {
    for (roles, is_outage) in [(Roles::Both, false), (Roles::Core, true)] {
        let machine = TestMachine::with_roles("seed", roles);
        start_single_node(&machine).await.shutdown().await;
        let node = start_single_node(&machine).await;
        assert_eq!(node.outage().is_some(), is_outage, "{roles}");
        node.shutdown().await;
    }
}
