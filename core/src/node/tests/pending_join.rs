//! Tests of a node whose request to join a cluster is still pending: the operator corrects the
//! address, the caller goes away, or the wrong cluster responds.

use std::time::Duration;

use futures::FutureExt;

use super::support::*;
use crate::JoinOptions;

#[tokio::test(flavor = "multi_thread")]
async fn second_join_request_corrects_an_unreachable_address() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_single_node(&joiner).await;
    let reachable = join_options(&seed, create_core_token(&member).await);
    let unreachable = JoinOptions {
        core: free_address().to_string(),
        ..reachable.clone()
    };
    node.join(unreachable).await.unwrap();
    node.join(reachable).await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    assert_eq!(member_names(&member).len(), 2);
    stop_all([node, member]).await;
}

/// Uses a single-threaded runtime, so that the join task cannot run before its caller is dropped.
#[tokio::test]
async fn join_completes_after_its_caller_is_dropped() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_single_node(&joiner).await;
    let options = join_options(&seed, create_core_token(&member).await);
    // Poll the call once to start the join, then drop it.
    assert_eq!(node.join(options).now_or_never(), None);
    wait_for_outcome(&node).await.unwrap();
    assert_eq!(member_names(&member).len(), 2);
    stop_all([node, member]).await;
}

/// Another cluster can accept the joiner's cookie if a deployment template gives every node the
/// same one, and a core that lost its disk forms a new cluster at its old address.
#[tokio::test(flavor = "multi_thread")]
async fn pending_join_ignores_another_cluster_with_the_same_cookie() {
    let [seed, joiner, impostor_machine] = ["seed", "joiner", "impostor"].map(TestMachine::new);
    for machine in [&seed, &joiner, &impostor_machine] {
        machine.set_cluster_name("template");
        machine.use_shared_cookie();
    }
    let member = start_single_node(&seed).await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    member.shutdown().await;
    impostor_machine.take_address_of(&seed);
    seed.change_address();
    let impostor = start_single_node(&impostor_machine).await;
    let node = joiner.start().await;
    // Give the joiner time to retry its join, which now reaches the impostor.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(member_names(&impostor).len(), 1);
    assert!(node.identity().pending_join.is_some());
    let member = seed.start().await;
    let options = JoinOptions {
        core: seed.address(),
        token: None,
        may_wipe: false,
    };
    node.join(options).await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    let cluster_id = |node: &Node| node.identity().membership().unwrap().cluster;
    assert_eq!(cluster_id(&node), cluster_id(&member));
    stop_all([node, member, impostor]).await;
}
