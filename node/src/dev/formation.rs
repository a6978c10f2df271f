//! Joins the running cores of `quorate dev` into one cluster, and waits for the replicants, which
//! join by themselves. Nodes are driven and polled through their admin API.
//!
//! A new core starts as a single-node cluster of its own. The *seed* is the first core that is in a
//! cluster: core1, unless it has left. Every core outside the seed's cluster joins it in turn, with
//! a join token created on the seed.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::{Duration, Instant};

use quorate_admin::api::{
    ClusterStatus, Code, CreateTokenRequest, JoinRequest, NodeState, Operation, Phase, Problem,
    TokenRole,
};
use quorate_admin::{AdminClient, ClientError};
use tokio::time::sleep;

use super::process::NodeProcess;
use super::report::{read_log, show_last_lines, startup_failure};
use crate::terminal::{Failure, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Generous, so that it catches a hung node but not one that loads millions of sessions.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);
/// Lifetime of the join tokens. It is short because each token is used immediately.
const TOKEN_TTL_S: u64 = 600;

/// Returns once all `nodes` are members of the seed's cluster.
pub(super) async fn form_cluster(
    nodes: &mut [NodeProcess],
    output: &Output,
) -> Result<(), Failure> {
    let mut cluster_ids = Vec::new();
    for index in 0..nodes.len() {
        let status = wait_for_status(nodes, index, "is not ready", is_stable, output).await?;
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

pub(super) async fn wait_until_serving(
    nodes: &mut [NodeProcess],
    index: usize,
    output: &Output,
) -> Result<(), Failure> {
    let name = nodes[index].plan.node_name();
    let is_ready = |status: &ClusterStatus| {
        let own_status = status.nodes.iter().find(|node| node.name == name);
        own_status.is_some_and(|own_status| own_status.state == NodeState::Ready)
    };
    wait_for_status(nodes, index, "is not serving clients", is_ready, output).await?;
    Ok(())
}

async fn wait_for_status(
    nodes: &mut [NodeProcess],
    index: usize,
    symptom: &str,
    condition: impl Fn(&ClusterStatus) -> bool,
    output: &Output,
) -> Result<ClusterStatus, Failure> {
    let poll = async |client: &AdminClient| match client.status().await {
        Ok(status) if condition(&status) => Break(status),
        Ok(status) => Continue(status.this_node.detail),
        Err(error) => Continue(Some(error.to_string())),
    };
    wait_for(nodes, index, symptom, poll, output).await
}

/// Polls `nodes[index]` until `poll` breaks. After `STARTUP_TIMEOUT`, prints the end of the node's
/// log and fails with `symptom` and the detail with which `poll` last continued.
async fn wait_for<T>(
    nodes: &mut [NodeProcess],
    index: usize,
    symptom: &str,
    poll: impl AsyncFn(&AdminClient) -> ControlFlow<T, Option<String>>,
    output: &Output,
) -> Result<T, Failure> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        check_alive(nodes, output)?;
        let node = &nodes[index];
        let detail = match poll(&node.client).await {
            Break(value) => return Ok(value),
            Continue(detail) => detail.map_or_else(String::new, |detail| format!(": {detail}")),
        };
        if Instant::now() > deadline {
            show_last_lines(node, output);
            let name = node.plan.node_name();
            let seconds = STARTUP_TIMEOUT.as_secs();
            let error = format!("{name} {symptom} after {seconds}s{detail}");
            return Err(Problem::new(Code::TryAgain, error).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the node is either outside any cluster or in one with a leader.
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
    let started = nodes[index].client.join(&request).await;
    started.map_err(|error| join_failure(&nodes[index], error.into()))?;
    let poll = async |client: &AdminClient| match client.operation().await {
        Ok(Some(Operation {
            finished: Some(result),
            ..
        })) => Break(result.into_result()),
        Ok(operation) => Continue(operation.map(|operation| operation.step)),
        Err(ClientError::Problem(problem)) => Break(Err(problem)),
        // A busy node may miss a poll; keep trying until the deadline.
        Err(error) => Continue(Some(error.to_string())),
    };
    let outcome = wait_for(nodes, index, "has not joined", poll, output).await?;
    outcome.map_err(|problem| join_failure(&nodes[index], problem))?;
    Ok(())
}

fn join_failure(node: &NodeProcess, mut problem: Problem) -> Failure {
    let name = node.plan.node_name();
    problem.error = format!("{name} cannot join: {}", problem.error);
    problem.into()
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
