//! Makes a node unready while it cannot use a shard that other nodes can. The node cannot tell that
//! from a fault of the shard, so the cores compare the reports that they sample, and the node asks
//! one of them. See `docs/design/monitoring.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_broker::{Condition, Health};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::admin::stats_history::SAMPLE_INTERVAL;

/// A success counts against a stall only if it came this much later than the stall began. That
/// exceeds the time between the reports of one sample.
const MARGIN_S: u64 = 5;

/// By the number of the shard. The kinds are compared separately, because a shard without a
/// majority can still be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Operation {
    Write(usize),
    Read(usize),
}

/// A node's progress with the shards of the message log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ShardUse {
    /// With the length of each stall, in seconds.
    stalled: Vec<(Operation, u64)>,
    /// With the seconds since the latest success.
    succeeded: Vec<(Operation, u64)>,
}

/// What one sample shows of a node.
pub(super) struct SampledNode<'a> {
    pub(super) name: &'a str,
    /// It accepts clients, and has no stall or other problem.
    pub(super) is_fit: bool,
    pub(super) shards: &'a ShardUse,
}

impl ShardUse {
    pub(super) fn new(health: &Health) -> Self {
        let mut shard_use = Self::default();
        for condition in health.conditions() {
            let stall = match condition {
                Condition::StalledWrites { shard, seconds } => (Operation::Write(shard), seconds),
                Condition::StalledReads { shard, seconds } => (Operation::Read(shard), seconds),
                Condition::StuckReactor { .. }
                | Condition::LowMemory { .. }
                | Condition::LogFull => continue,
            };
            shard_use.stalled.push(stall);
        }
        for (shard, successes) in health.shard_successes().into_iter().enumerate() {
            for (operation, age) in [
                (Operation::Write(shard), successes.since_write),
                (Operation::Read(shard), successes.since_read),
            ] {
                if let Some(age) = age {
                    shard_use.succeeded.push((operation, age.as_secs()));
                }
            }
        }
        shard_use
    }
}

/// Names the nodes with a stalled operation in which a fit node has meanwhile succeeded. Names none
/// if they outnumber half of the fit nodes, rounded up, because those must take their clients.
pub(super) fn find(nodes: &[SampledNode<'_>]) -> Vec<String> {
    let fit = Vec::from_iter(nodes.iter().filter(|node| node.is_fit));
    let mut latest = BTreeMap::<Operation, u64>::new();
    for &(operation, age_s) in fit.iter().flat_map(|node| &node.shards.succeeded) {
        let youngest = latest.entry(operation).or_insert(age_s);
        *youngest = age_s.min(*youngest);
    }
    let works_elsewhere = |&(operation, stalled_s): &(Operation, u64)| {
        let age_s = latest.get(&operation);
        age_s.is_some_and(|age_s| age_s.saturating_add(MARGIN_S) <= stalled_s)
    };
    let mut names = Vec::new();
    for node in nodes {
        if node.shards.stalled.iter().any(works_elsewhere) {
            names.push(node.name.to_owned());
        }
    }
    if names.len() > fit.len().div_ceil(2) {
        return Vec::new();
    }
    names
}

/// Keeps `LocalNode::is_stalled_alone` current. Never returns.
pub(crate) async fn watch(node: Arc<LocalNode>) {
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let is_alone = is_stalled_alone(&node).await;
        node.is_stalled_alone.store(is_alone, Relaxed);
    }
}

/// False if no core responds, because that can concern all nodes.
async fn is_stalled_alone(node: &LocalNode) -> bool {
    let Some(metrics) = node.broker.get() else {
        return false;
    };
    if ShardUse::new(&metrics.health).stalled.is_empty() {
        return false;
    }
    let query = Query::LoneStalls;
    let names = node.members.ask_any_core::<Vec<String>>(&query).await;
    names.is_ok_and(|names| names.contains(&node.config.node.name.to_string()))
}

#[cfg(test)]
mod tests {
    use super::Operation::{Read, Write};
    use super::*;

    fn stalled(operation: Operation, seconds: u64) -> ShardUse {
        ShardUse {
            stalled: vec![(operation, seconds)],
            succeeded: Vec::new(),
        }
    }

    fn succeeded(operation: Operation, seconds: u64) -> ShardUse {
        ShardUse {
            stalled: Vec::new(),
            succeeded: vec![(operation, seconds)],
        }
    }

    /// The nodes are named by letters, in order.
    fn lone_stalls(uses: &[&ShardUse]) -> String {
        let mut nodes = Vec::new();
        for (name, &shards) in ["a", "b", "c", "d", "e", "f"].into_iter().zip(uses) {
            let is_fit = shards.stalled.is_empty();
            nodes.push(SampledNode {
                name,
                is_fit,
                shards,
            });
        }
        find(&nodes).concat()
    }

    #[test]
    fn stall_is_lone_only_if_another_node_has_since_succeeded_in_the_same_operation() {
        let stall = stalled(Write(1), 60);
        assert_eq!(lone_stalls(&[&stall, &succeeded(Write(1), 50)]), "a");
        for other in [
            ShardUse::default(),
            succeeded(Write(1), 58),
            succeeded(Write(0), 0),
            succeeded(Read(1), 0),
        ] {
            assert_eq!(lone_stalls(&[&stall, &other]), "", "{other:?}");
        }
    }

    #[test]
    fn lone_stalls_never_outnumber_the_fit_nodes() {
        let bad = &stalled(Read(0), 10);
        let good = &succeeded(Read(0), 0);
        assert_eq!(lone_stalls(&[bad]), "");
        assert_eq!(lone_stalls(&[bad, bad, good, good]), "");
        assert_eq!(lone_stalls(&[bad, bad, good, good, good]), "ab");
    }
}
