//! Joins the running cores (Raft members) of `quorate dev`, a local development cluster, into one
//! cluster. Then waits for the replicants (the nodes that serve MQTT clients), which join by
//! themselves. Nodes are driven and polled through their admin API.
//!
//! A new core starts as a single-node cluster of its own. The *seed* is the first core that is in a
//! cluster: core1, unless it has left. Every core outside the seed's cluster joins it in turn, with
//! a join token created on the seed.

use std::time::{Duration, Instant};

use quorate_admin::ClientError;
use quorate_admin::api::{
    ClusterStatus, Code, CreateTokenRequest, JoinRequest, NodeState, Operation, OperationResult,
    Phase, Problem, TokenRole,
};
use tokio::time::sleep;

use super::process::NodeProcess;
use super::report::{read_log, show_last_lines, startup_failure};
use crate::terminal::{Failure, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Generous, so that it catches a hung node but not a slow one.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Lifetime of the join tokens. It is short because each token is used immediately.
const TOKEN_TTL_S: u64 = 600;

/// Returns once all `nodes` are members of the seed's cluster.
pub(super) async fn form_cluster(
    nodes: &mut [NodeProcess],
    output: &Output,
) -> Result<(), Failure> {
    let mut cluster_ids = Vec::new();
    for index in 0..nodes.len() {
        let status = wait_until_stable(nodes, index, output).await?;
        let is_member = status.this_node.phase == Phase::Member;
        cluster_ids.push(status.cluster_id.filter(|_| is_member));
    }
    let Some(seed) = cluster_ids.iter().position(Option::is_some) else {
        let error = "no node is in a cluster for the others to join";
        return Err(Problem::new(Code::Unavailable, error)
            .with_hint("if all nodes have left the cluster, start again with a different --dir")
            .into());
    };
    for index in 0..nodes.len() {
        if cluster_ids[index] != cluster_ids[seed] {
            join(nodes, index, seed, output).await?;
        }
    }
    Ok(())
}

/// Waits until all of `nodes[first_replicant..]` are ready to serve clients.
pub(super) async fn wait_for_replicants(
    nodes: &mut [NodeProcess],
    first_replicant: usize,
    output: &Output,
) -> Result<(), Failure> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    for index in first_replicant..nodes.len() {
        let name = nodes[index].plan.node_name();
        let client = nodes[index].client.clone();
        loop {
            check_alive(nodes, output)?;
            let last_detail = match client.status().await {
                Ok(status) => {
                    let own_status = status.nodes.iter().find(|node| node.name == name);
                    if own_status.is_some_and(|own_status| own_status.state == NodeState::Ready) {
                        break;
                    }
                    status.this_node.detail
                }
                Err(error) => Some(error.to_string()),
            };
            if Instant::now() > deadline {
                let node = &nodes[index];
                return Err(timeout_failure(
                    node,
                    "is not serving clients",
                    last_detail.as_deref(),
                    output,
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Waits until a node is either outside any cluster or in one with a leader, and returns its
/// status.
async fn wait_until_stable(
    nodes: &mut [NodeProcess],
    index: usize,
    output: &Output,
) -> Result<ClusterStatus, Failure> {
    let client = nodes[index].client.clone();
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        check_alive(nodes, output)?;
        let last_detail = match client.status().await {
            Ok(status) if is_stable(&status) => return Ok(status),
            Ok(status) => status.this_node.detail,
            Err(error) => Some(error.to_string()),
        };
        if Instant::now() > deadline {
            return Err(timeout_failure(
                &nodes[index],
                "is not ready",
                last_detail.as_deref(),
                output,
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_stable(status: &ClusterStatus) -> bool {
    match status.this_node.phase {
        Phase::Idle | Phase::Removed => true,
        // A cluster that is still forming lists no members and cannot admit any.
        Phase::Member => status.leader.is_some() && !status.stale && !status.nodes.is_empty(),
        Phase::Joining | Phase::Leaving => false,
    }
}

/// Joins `nodes[index]` to the cluster of `nodes[seed]` and waits for the result.
async fn join(
    nodes: &mut [NodeProcess],
    index: usize,
    seed: usize,
    output: &Output,
) -> Result<(), Failure> {
    let request = CreateTokenRequest {
        role: TokenRole::Core,
        ttl_s: TOKEN_TTL_S,
    };
    let token = nodes[seed].client.create_token(request).await?;
    let request = JoinRequest {
        core: nodes[seed].plan.core_address(),
        token: Some(token.token),
        // Never discard data that the node stored as a single-node cluster.
        wipe: false,
    };
    let client = nodes[index].client.clone();
    client
        .join(&request)
        .await
        .map_err(|error| join_failure(&nodes[index], error.into()))?;
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        check_alive(nodes, output)?;
        // The join runs in the background; `operation` reports its progress.
        let step = match client.operation().await {
            Ok(Some(Operation {
                finished: Some(result),
                ..
            })) => return check_join_result(&nodes[index], result),
            Ok(operation) => operation.map(|operation| operation.step),
            Err(ClientError::Problem(problem)) => return Err(join_failure(&nodes[index], problem)),
            // A busy node may miss a poll; keep trying until the deadline.
            Err(error) => Some(error.to_string()),
        };
        if Instant::now() > deadline {
            return Err(timeout_failure(
                &nodes[index],
                "has not joined",
                step.as_deref(),
                output,
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn check_join_result(node: &NodeProcess, result: OperationResult) -> Result<(), Failure> {
    if result.ok {
        return Ok(());
    }
    let fallback = Problem::new(Code::Internal, result.message);
    Err(join_failure(node, result.error.unwrap_or(fallback)))
}

fn join_failure(node: &NodeProcess, mut problem: Problem) -> Failure {
    let name = node.plan.node_name();
    problem.error = format!("{name} cannot join: {}", problem.error);
    problem.into()
}

/// Prints the end of the node's log and builds the error for exceeding `STARTUP_TIMEOUT`.
/// `last_detail` is the last status detail, join step or error that polling the node returned.
fn timeout_failure(
    node: &NodeProcess,
    symptom: &str,
    last_detail: Option<&str>,
    output: &Output,
) -> Failure {
    show_last_lines(node, output);
    let name = node.plan.node_name();
    let last_detail = last_detail
        .map(|last_detail| format!(": {last_detail}"))
        .unwrap_or_default();
    let error = format!(
        "{name} {symptom} after {}s{last_detail}",
        STARTUP_TIMEOUT.as_secs()
    );
    Problem::new(Code::TryAgain, error).into()
}

/// Fails if any node has exited. Also skips past each node's new log lines so that they are not
/// printed later: startup warnings are mostly about nodes that are not up yet.
fn check_alive(nodes: &mut [NodeProcess], output: &Output) -> Result<(), Failure> {
    for node in nodes {
        read_log(node)?;
        if let Some(status) = node.poll_exit()? {
            return Err(startup_failure(node, status, output));
        }
    }
    Ok(())
}
