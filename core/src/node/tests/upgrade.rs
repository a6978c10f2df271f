//! Tests of this build in a cluster that an earlier release has formed.

use std::sync::Arc;

use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::version::{NEWEST, OLDEST, TooOld};

use super::support::*;
use crate::NodeError;

const TOO_OLD: u16 = OLDEST - 1;

/// Returns a stopped machine with the data of a single-node cluster at version `TOO_OLD`.
async fn machine_with_old_cluster() -> Arc<TestMachine> {
    let machine = TestMachine::new("seed");
    machine.install_release(TOO_OLD);
    start_single_node(&machine).await.shutdown().await;
    machine
}

async fn finalize(node: &Node, version: u16) {
    let core = node.core().unwrap();
    let commands = vec![Command::FinalizeUpgrade { version }];
    let committed = core.propose_many(commands).await.unwrap();
    assert_eq!(committed.replies, [Reply::Done]);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_refused_until_the_previous_upgrade_is_finalized() {
    let machine = machine_with_old_cluster().await;
    machine.install_release(NEWEST);
    let error = machine.try_start().await.unwrap_err();
    assert!(
        matches!(error, NodeError::ClusterTooOld(TooOld(TOO_OLD))),
        "{error}"
    );

    machine.install_release(OLDEST);
    let node = start_single_node(&machine).await;
    finalize(&node, OLDEST).await;
    node.shutdown().await;

    // Both cores replay the entries from before that upgrade.
    machine.install_release(NEWEST);
    let node = start_single_node(&machine).await;
    let joiner = start_and_join(&TestMachine::new("joiner"), &machine, &node).await;
    finalize(&node, NEWEST).await;
    stop_all([joiner, node]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_core_stops_before_it_votes_in_a_cluster_that_is_too_old() {
    let seed = machine_with_old_cluster().await;
    seed.install_release(OLDEST);
    let member = start_single_node(&seed).await;
    let joiner = start_single_node(&TestMachine::new("joiner")).await;
    let token = create_core_token(&member).await;
    joiner.join(join_options(&seed, token)).await.unwrap();

    let failure = tokio::time::timeout(WAIT_TIMEOUT, joiner.failed()).await;
    assert_eq!(failure.unwrap(), TooOld(TOO_OLD).to_string());
    assert!(!joiner.is_up());
    assert_eq!(member.core().unwrap().metrics().voters.len(), 1);
    stop_all([joiner, member]).await;
}
