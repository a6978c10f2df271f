//! Tests that a core with lost or restored data rejoins under a new node ID, and only when that is
//! safe.

use std::sync::Arc;

use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::NodeId;
use quorate_transport::NodeKey;
use quorate_transport::admission::{AdmissionError, AdmissionRefusal};

use super::support::*;
use crate::{FaultPoint, Phase, Role};

/// The lost Raft store may have held a vote, so the node must not use its old ID again.
#[tokio::test(flavor = "multi_thread")]
async fn joining_node_with_lost_store_rejoins_under_a_new_id() {
    let (seed, joiner, member) = start_seed().await;
    admit_then_fail_disk(&joiner, &seed, &member).await;
    joiner.apply_failed_write();
    joiner.lose_stores();
    let old_id = joiner.stored_membership().node;
    let node = joiner.start().await;
    wait_until_rebuilt(&node, old_id).await;
    assert_eq!(member_names(&member).len(), 2);
    stop_all([node, member]).await;
}

/// A restored log may lack acknowledged entries. The cluster detects the restore by the outdated
/// incarnation.
#[tokio::test(flavor = "multi_thread")]
async fn node_restored_from_backup_is_rebuilt() {
    let (machines, [node1, node2, node3]) = start_three_nodes().await;
    node3.shutdown().await;
    let backup = machines[2].stored_identity();
    let old_id = machines[2].stored_membership().node;
    // Each start raises the incarnation. After two, the cluster knows a higher one than the
    // restored node will have at its first start.
    for _ in 0..2 {
        let node = machines[2].start().await;
        wait_until("the new incarnation is up", || node.is_up()).await;
        node.shutdown().await;
    }
    machines[2].restore_identity(backup);
    let node3 = machines[2].start().await;
    wait_until_rebuilt(&node3, old_id).await;
    assert_eq!(machines[2].stored_identity().damage, None);
    stop_all([node1, node2, node3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_core_does_not_displace_it() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    let machine = TestMachine::new("joiner");
    machine.restore_identity(joiner.stored_identity());
    let copy = machine.start().await;
    assert_contains(copy.failed().await, "another process is running");
    assert_eq!(node.phase(), Phase::Member);
    stop_all([copy, node, member]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn name_alone_does_not_prove_membership() {
    let (seed, joiner, member) = start_seed().await;
    let node = start_and_join(&joiner, &seed, &member).await;
    let credentials = joiner.stored_membership().credentials.load().unwrap();
    let key = NodeKey::generate().unwrap();
    let impostor = Candidate {
        name: joiner.name(),
        ..fake_candidate(NodeId::new(10), Roles::Core, &key)
    };
    let presented = Presented::AsFormerCore(&credentials);
    let result = request_admission(&seed, &impostor, &key, presented).await;
    let Err(AdmissionError::Refused { refusal, .. }) = result else {
        panic!("{result:?}");
    };
    assert_eq!(refusal, AdmissionRefusal::InvalidProof);
    stop_all([node, member]).await;
}

/// Starts three cores. The third votes in the metadata group, but cannot open its shards until the
/// block on its machine is lifted.
async fn start_with_incomplete_core() -> (Arc<TestMachine>, [Node; 3]) {
    let (seed, joiner, node1) = start_seed().await;
    let node2 = start_and_join(&joiner, &seed, &node1).await;
    let machine = TestMachine::new("three");
    let node3 = start_single_node(&machine).await;
    wait_until("the shards are open", || node3.is_message_log_open()).await;
    machine.set_block_shard_open(true);
    let token = create_core_token(&node1).await;
    node3.join(join_options(&seed, token)).await.unwrap();
    wait_until("the third core votes in the metadata group", || {
        let metrics = node3.core().map(|core| core.metrics());
        metrics.is_some_and(|metrics| {
            metrics.role == Role::Follower && metrics.voters.len() == 3 && !metrics.is_joint
        })
    })
    .await;
    (machine, [node1, node2, node3])
}

/// The stopped core has one of only two replicas of each shard, and acknowledged a heartbeat
/// moments ago.
#[tokio::test(flavor = "multi_thread")]
async fn core_that_a_shard_needs_is_not_replaceable() {
    let (machine, [node1, node2, node3]) = start_with_incomplete_core().await;
    let stopped = node2.core().unwrap().node();
    node2.shutdown().await;
    let removals = Arc::clone(&node1.active().unwrap().control.removals);
    let result = removals.check_replacement(stopped).await;
    machine.set_block_shard_open(false);
    assert!(result.is_err(), "{result:?}");
    stop_all([node1, node3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_is_a_learner_until_it_votes_in_every_shard() {
    let (machine, nodes) = start_with_incomplete_core().await;
    let role = || nodes[2].active().unwrap().control.report().role;
    let incomplete = (role(), nodes[2].phase());
    machine.set_block_shard_open(false);
    assert_eq!(incomplete, (Role::Learner, Phase::Joining));
    wait_until("the core is complete", || role() != Role::Learner).await;
    stop_all(nodes).await;
}

/// A restart must resume the repair instead of using the ID that the admission has removed.
#[tokio::test(flavor = "multi_thread")]
async fn damage_is_recorded_before_admission() {
    let (machines, [node1, node2, node3]) = start_three_nodes().await;
    node3.shutdown().await;
    machines[2].lose_stores();
    let old_id = machines[2].stored_membership().node;
    let (admitted, resume) = machines[2].pause_at(FaultPoint::JoinAdmitted);
    let node3 = machines[2].start().await;
    admitted.await;
    let damage = machines[2].stored_identity().damage;
    resume.send(()).unwrap();
    assert!(damage.is_some());
    wait_until_rebuilt(&node3, old_id).await;
    stop_all([node1, node2, node3]).await;
}
