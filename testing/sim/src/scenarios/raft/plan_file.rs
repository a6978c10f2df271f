//! The text format for plans of the simulator's Raft scenario. A plan fixes the cluster size,
//! client load and faults of one run, and is normally generated from a seed. Unlike a seed, a saved
//! plan still describes the same faults after the plan generator changes.
//!
//! ```text
//! # description of the failure
//! seed 372
//! founders 3
//! ...
//! fault 3500 4200 power-loss 1 3
//! ```
//!
//! A fault line gives the start and end in milliseconds, the kind and its arguments. A partition
//! lists pairs of nodes: `cut 1 2 1 3` cuts the links 1-2 and 1-3. Each remaining line sets one
//! field of the plan:
//!
//! - `founders`, `spares`: the number of initial voters, and of further nodes outside the group.
//! - `load_ms`: the time at which the load and the faults end.
//! - `think_ms`: the maximum delay between two operations of a client.
//! - `read_percent`: the share of all operations that read a value.
//! - `claim_percent`: the share of all operations that claim, release or read the ownership of an
//!   MQTT client ID, that is, the record of which node serves that client.
//! - `value_bytes`: padding added to written values, so that logs and snapshots grow.
//! - `sync_ms`: the maximum sync latency of a healthy disk.
//! - `min_log_bytes`, `tail_entries`: the log size required for a snapshot, and the number of
//!   entries kept in the log after one.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::{Context, Result, bail, ensure};

use crate::engine::fault::{Fault, FaultKind};
use crate::engine::scenario::SnapshotPolicy;
use crate::scenarios::raft::plan::{Load, Plan};

pub fn serialize(plan: &Plan) -> String {
    let mut text = String::new();
    for (name, value) in settings(plan) {
        let _ = writeln!(text, "{name} {value}");
    }
    for fault in &plan.faults {
        let (name, args) = encode_fault(&fault.kind);
        let _ = write!(text, "fault {} {} {name}", fault.from_ms, fault.to_ms);
        for arg in args {
            let _ = write!(text, " {arg}");
        }
        text.push('\n');
    }
    text
}

pub fn parse(text: &str) -> Result<Plan> {
    let mut settings = BTreeMap::new();
    let mut faults = Vec::new();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    for line in lines.filter(|line| !line.is_empty()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["fault", from, to, name, ref args @ ..] => faults
                .push(parse_fault(from, to, name, args).with_context(|| format!("in `{line}`"))?),
            [name, value] => {
                let value: u64 = value.parse().with_context(|| format!("in `{line}`"))?;
                settings.insert(name, value);
            }
            _ => bail!("`{line}` is neither a setting nor a fault"),
        }
    }
    let mut take = |name| {
        settings
            .remove(name)
            .with_context(|| format!("missing setting `{name}`"))
    };
    let plan = Plan {
        seed: take("seed")?,
        founders: take("founders")?,
        spares: take("spares")?,
        load_ms: take("load_ms")?,
        load: Load {
            clients_per_node: take("clients_per_node")?,
            think_ms: take("think_ms")?,
            read_percent: take("read_percent")?,
            claim_percent: take("claim_percent")?,
            value_bytes: take("value_bytes")? as usize,
        },
        sync_ms: take("sync_ms")?,
        snapshots: SnapshotPolicy {
            min_log_bytes: take("min_log_bytes")?,
            tail_entries: take("tail_entries")?,
        },
        faults,
    };
    ensure!(settings.is_empty(), "unknown settings {settings:?}");
    Ok(plan)
}

fn settings(plan: &Plan) -> [(&'static str, u64); 12] {
    [
        ("seed", plan.seed),
        ("founders", plan.founders),
        ("spares", plan.spares),
        ("load_ms", plan.load_ms),
        ("clients_per_node", plan.load.clients_per_node),
        ("think_ms", plan.load.think_ms),
        ("read_percent", plan.load.read_percent),
        ("claim_percent", plan.load.claim_percent),
        ("value_bytes", plan.load.value_bytes as u64),
        ("sync_ms", plan.sync_ms),
        ("min_log_bytes", plan.snapshots.min_log_bytes),
        ("tail_entries", plan.snapshots.tail_entries),
    ]
}

fn encode_fault(kind: &FaultKind) -> (&'static str, Vec<i64>) {
    let to_args = |nodes: &[u64]| nodes.iter().map(|node| *node as i64).collect();
    let flatten_pairs = |pairs: &[(u64, u64)]| {
        let nodes = pairs.iter().flat_map(|(first, second)| [*first, *second]);
        nodes.map(|node| node as i64).collect()
    };
    match kind {
        FaultKind::Kill(nodes) => ("kill", to_args(nodes)),
        FaultKind::PowerLoss(nodes) => ("power-loss", to_args(nodes)),
        FaultKind::Stop { node } => ("stop", to_args(&[*node])),
        FaultKind::Pause(nodes) => ("pause", to_args(nodes)),
        FaultKind::Isolate(nodes) => ("isolate", to_args(nodes)),
        FaultKind::DropInbound { node } => ("drop-inbound", to_args(&[*node])),
        FaultKind::Partition(pairs) => ("cut", flatten_pairs(pairs)),
        FaultKind::PartitionOneWay(pairs) => ("cut-one-way", flatten_pairs(pairs)),
        FaultKind::Delay { max_ms } => ("delay", to_args(&[*max_ms])),
        FaultKind::Loss {
            loss_permille,
            duplicate_permille,
        } => ("loss", to_args(&[*loss_permille, *duplicate_permille])),
        FaultKind::SlowDisk { node, max_ms } => ("slow-disk", to_args(&[*node, *max_ms])),
        FaultKind::BrokenDisk { node } => ("broken-disk", to_args(&[*node])),
        FaultKind::ClockJump { node, by_ms } => ("clock-jump", vec![*node as i64, *by_ms]),
        FaultKind::AddLearner { node } => ("add-learner", to_args(&[*node])),
        FaultKind::ChangeVoters { voters } => (
            "change-voters",
            voters.iter().map(|node| *node as i64).collect(),
        ),
        FaultKind::RemoveLearner { node } => ("remove-learner", to_args(&[*node])),
    }
}

fn parse_fault(from: &str, to: &str, name: &str, args: &[&str]) -> Result<Fault> {
    let args: Vec<i64> = args
        .iter()
        .map(|arg| arg.parse())
        .collect::<Result<_, _>>()?;
    let unsigned_args: Vec<u64> = args.iter().map(|arg| *arg as u64).collect();
    let pairs = || unsigned_args.as_chunks().0.iter().map(|&[a, b]| (a, b));
    let kind = match (name, &unsigned_args[..]) {
        ("kill", _) => FaultKind::Kill(unsigned_args),
        ("power-loss", _) => FaultKind::PowerLoss(unsigned_args),
        ("pause", _) => FaultKind::Pause(unsigned_args),
        ("isolate", _) => FaultKind::Isolate(unsigned_args),
        ("drop-inbound", &[node]) => FaultKind::DropInbound { node },
        ("cut", _) => FaultKind::Partition(pairs().collect()),
        ("cut-one-way", _) => FaultKind::PartitionOneWay(pairs().collect()),
        ("delay", &[max_ms]) => FaultKind::Delay { max_ms },
        ("loss", &[loss_permille, duplicate_permille]) => FaultKind::Loss {
            loss_permille,
            duplicate_permille,
        },
        ("slow-disk", &[node, max_ms]) => FaultKind::SlowDisk { node, max_ms },
        ("broken-disk", &[node]) => FaultKind::BrokenDisk { node },
        ("clock-jump", &[node, _]) => FaultKind::ClockJump {
            node,
            by_ms: args[1],
        },
        ("add-learner", &[node]) => FaultKind::AddLearner { node },
        ("change-voters", _) => FaultKind::ChangeVoters {
            voters: unsigned_args.into_iter().collect(),
        },
        ("remove-learner", &[node]) => FaultKind::RemoveLearner { node },
        _ => bail!(
            "unknown fault `{name}` with {} arguments",
            unsigned_args.len()
        ),
    };
    Ok(Fault {
        from_ms: from.parse()?,
        to_ms: to.parse()?,
        kind,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn plans_round_trip() {
        for seed in 0..300 {
            let plan = Plan::new(seed);
            assert_eq!(parse(&serialize(&plan)).unwrap(), plan);
        }
    }

    #[test]
    fn malformed_plans_are_rejected() {
        let good = serialize(&Plan::new(1));
        for bad in ["fault 1 2 flood 3", "fault 1 x kill 3", "seed", "depth 3"] {
            assert!(parse(&format!("{good}{bad}\n")).is_err(), "{bad}");
        }
        assert!(parse("seed 1\n").is_err());
    }
}
