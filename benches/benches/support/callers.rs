//! Shared by the commit benchmarks: starts three cores (Raft members) and runs concurrent callers
//! that propose commands to them. Any failure panics.
//!
//! This module is outside the library so that the load generator builds without the Raft crates.

// Each benchmark uses only part of this module.
#![allow(clippy::unwrap_used, dead_code)]

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use quorate_core::{Core, CoreConfig, IoMode, Link, MemoryNetwork, NoObserver, SystemClock};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_raft_store::SledEngine;

pub(crate) type BenchCore = Core;

pub(crate) const NODES: [u64; 3] = [1, 2, 3];
/// Number of topic filters that each caller cycles through.
const FILTERS_PER_CALLER: usize = 16;

pub(crate) fn node_name(id: u64) -> NodeName {
    NodeName::new(format!("core{id}@127.0.0.1")).unwrap()
}

fn member(id: u64) -> Member {
    Member {
        id: NodeId::new(id),
        name: node_name(id),
        roles: Roles::Core,
        key: [0; 32],
        addresses: vec![format!("127.0.0.1:{}", 4370 + id)],
        max_version: 1,
        memory_limit: None,
        version: "0.1.0".to_owned(),
        // Increases whenever the node restarts or rejoins.
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        lease: Lease::default(),
        retiring: false,
    }
}

/// Starts one core that stores its data in sled, with real fsyncs.
pub(crate) async fn start_core(id: u64, dir: &Path, link: Arc<dyn Link>) -> BenchCore {
    let engine = SledEngine::open(dir).unwrap();
    let core = Core::start(
        CoreConfig::new(NodeId::new(id), Incarnation::new(1)),
        Arc::new(engine),
        IoMode::Thread,
        link,
        Arc::new(SystemClock),
        Arc::new(NoObserver),
    );
    core.await.unwrap()
}

/// Forms the cluster through `first`. The other cores must be running and reachable.
pub(crate) async fn form_cluster(first: &BenchCore) {
    let voters = NODES.map(NodeId::new).into_iter().collect();
    first.form(voters).await.unwrap();
    let command = Command::Form {
        id: ClusterId::new(1),
        name: ClusterName::new("bench").unwrap(),
        founders: NODES.map(member).to_vec(),
    };
    first.propose(command).await.unwrap();
}

/// Starts a three-core cluster in this process, connected by an in-memory network.
pub(crate) async fn start_cores(dir: &Path) -> Vec<BenchCore> {
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in NODES {
        let link = network.link(NodeId::new(id));
        let core = start_core(id, &dir.join(id.to_string()), link).await;
        core.attach_to(&network);
        cores.push(core);
    }
    form_cluster(&cores[0]).await;
    cores
}

/// Returns a caller's command number `index`. Commands alternate between adding and removing a
/// route, so each one changes the state but the state does not grow.
pub(crate) fn caller_command(caller: usize, index: usize) -> Command {
    let filter_index = index / 2 % FILTERS_PER_CALLER;
    let filter = format!("site/{caller:04}/line/{filter_index:02}/machine/temperature");
    let filter = TopicFilter::new(filter).unwrap();
    if index.is_multiple_of(2) {
        Command::AddRoute { filter }
    } else {
        Command::RemoveRoute { filter }
    }
}

async fn run_caller(core: BenchCore, caller: usize, operations: usize) {
    for index in 0..operations {
        let committed = core.propose(caller_command(caller, index)).await.unwrap();
        assert_eq!(committed.reply, Reply::Done);
    }
}

/// Runs `operations` commands in total from `callers` concurrent tasks, spread over the cores.
pub(crate) async fn run_callers(cores: &[BenchCore], callers: usize, operations: usize) {
    let cores = cores.iter().enumerate();
    join_all(cores.map(|(index, core)| run_core_callers(core, index, callers, operations))).await;
}

/// Runs the callers assigned to one core: every third caller, starting at `core_index`.
pub(crate) async fn run_core_callers(
    core: &BenchCore,
    core_index: usize,
    callers: usize,
    operations: usize,
) {
    let tasks: Vec<_> = (core_index..callers)
        .step_by(NODES.len())
        .map(|caller| {
            let caller_operations =
                operations / callers + usize::from(caller < operations % callers);
            tokio::spawn(run_caller(core.clone(), caller, caller_operations))
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}
