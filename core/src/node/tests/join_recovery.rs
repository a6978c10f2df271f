//! Tests that a node resumes an interrupted join, whatever has happened to the core that admitted
//! it.

use quorate_model::state::command::Command;

use super::support::*;
use crate::{FaultPoint, JoinError, JoinOptions, OperationError, Phase};

#[tokio::test(flavor = "multi_thread")]
async fn join_resumes_after_disk_failure_and_token_revocation() {
    let (seed, joiner, member) = start_seed().await;
    let token = admit_then_fail_disk(&joiner, &seed, &member).await;
    member.revoke_token(token.id, None).await.unwrap();
    let node = joiner.start().await;
    assert_eq!(node.phase(), Phase::Joining);
    wait_for_outcome(&node).await.unwrap();
    assert_eq!(member_names(&node).len(), 2);
    stop_all([node, member]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_resumes_after_the_seed_core_leaves() {
    let [first_machine, second_machine, joiner] = ["one", "two", "joiner"].map(TestMachine::new);
    let first = start_single_node(&first_machine).await;
    let second = start_and_join(&second_machine, &first_machine, &first).await;
    admit_then_fail_disk(&joiner, &first_machine, &first).await;
    first.leave().await.unwrap();
    wait_for_outcome(&first).await.unwrap();
    first.shutdown().await;
    let node = joiner.start().await;
    wait_for_outcome(&node).await.unwrap();
    assert_eq!(node.phase(), Phase::Member);
    assert_eq!(member_names(&second).len(), 2);
    stop_all([node, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_join_accepts_a_new_core_address() {
    let (seed, joiner, member) = start_seed().await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    member.shutdown().await;
    seed.change_address();
    let member = seed.start().await;
    let node = joiner.start().await;
    // The join must complete with the node ID and key from the first attempt.
    let pending = node.identity().pending_join.unwrap();
    // A second `join` is merged into the pending one, so it needs no token.
    let options = JoinOptions {
        core: seed.address(),
        token: None,
        may_wipe: false,
    };
    node.join(options).await.unwrap();
    wait_for_outcome(&node).await.unwrap();
    let membership = node.identity().membership().unwrap().clone();
    assert_eq!(membership.node, pending.node);
    assert_eq!(membership.credentials.key, pending.key);
    stop_all([node, member]).await;
}

/// Joining discards a node's own data, which needs the operator's consent (`may_wipe`). If data is
/// written after the node was admitted, the node must keep both that data and the pending join
/// until the operator consents.
#[tokio::test(flavor = "multi_thread")]
async fn data_written_during_join_needs_operator_to_allow_wipe() {
    let (seed, joiner, member) = start_seed().await;
    // The joiner starts as a cluster of its own, so that it can accept a write.
    let node = start_single_node(&joiner).await;
    // Pause the join just after the seed has admitted the node.
    let (was_admitted, resume) = joiner.pause_at(FaultPoint::JoinAdmitted);
    let options = join_options(&seed, create_core_token(&member).await);
    node.join(options.clone()).await.unwrap();
    was_admitted.await;
    let setting = Command::SetSetting {
        key: String::from("key"),
        value: String::from("written during the join"),
    };
    node.core().unwrap().propose(setting).await.unwrap();
    resume.send(()).unwrap();
    let result = wait_for_outcome(&node).await;
    assert!(
        matches!(result, Err(OperationError::Join(JoinError::HasData { .. }))),
        "{result:?}"
    );
    assert_eq!(node.phase(), Phase::Joining);
    assert_eq!(member_names(&node), [joiner.name()]);
    node.join(JoinOptions {
        token: None,
        may_wipe: true,
        ..options
    })
    .await
    .unwrap();
    wait_for_phase(&node, Phase::Member).await;
    assert_eq!(member_names(&node).len(), 2);
    stop_all([node, member]).await;
}
