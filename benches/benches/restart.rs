//! Measures how long a core takes to restart from its snapshot and log when it holds a million
//! routes. The baseline restores the same state from a single file.
//!
//! `cargo bench -p quorate-benches --bench restart`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(clippy::unwrap_used, reason = "the benchmark generates valid input")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_benches::state_fixture::{form_command, route_command};
use quorate_benches::statistics::median;
use quorate_core::{Core, CoreConfig, IoMode, MemoryNetwork, NoObserver, SystemClock};
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_raft_store::SledEngine;

const ROUTES: usize = 1_000_000;
const ROUTES_PER_ENTRY: usize = 8_192;
const ROUNDS: u64 = 5;
const NODE: NodeId = NodeId::new(1);

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(run());
}

async fn run() {
    let directory = tempfile::tempdir().unwrap();
    let chunks = populate(directory.path()).await;
    let file = directory.path().join("baseline");
    std::fs::write(&file, chunks.concat()).unwrap();
    println!(
        "{ROUTES} routes; data directory {} MB, snapshot {} MB",
        megabytes(directory_bytes(directory.path())),
        megabytes(chunks.iter().map(|chunk| chunk.len() as u64).sum())
    );
    let mut restarts = Vec::new();
    let mut baselines = Vec::new();
    for round in 0..ROUNDS {
        baselines.push(restore_from_file(&file, &chunks));
        // `populate` used incarnation 1.
        restarts.push(restart(directory.path(), round + 2).await);
    }
    let restart_time = median(&restarts);
    let baseline = median(&baselines);
    println!("restart until fully applied    {restart_time:?}");
    println!("baseline: restore from a file  {baseline:?}");
    println!(
        "ratio {:.2}",
        restart_time.as_secs_f64() / baseline.as_secs_f64()
    );
}

/// Starts the core on the data in `directory`. `incarnation` must increase with every start.
async fn start_core(directory: &Path, incarnation: u64) -> Core {
    let engine = Arc::new(SledEngine::open(&directory.join("raft")).unwrap());
    let config = CoreConfig::new(NODE, Incarnation::new(incarnation));
    let network = MemoryNetwork::default();
    let link = network.link(NODE);
    let clock = Arc::new(SystemClock);
    let observer = Arc::new(NoObserver);
    // As in production, storage I/O has its own thread. Nothing observes the applied entries.
    Core::start(config, engine, IoMode::Thread, link, clock, observer)
        .await
        .unwrap()
}

/// Creates a single-node cluster in `directory` and commits all routes. Returns the chunks of a
/// snapshot of the resulting state.
async fn populate(directory: &Path) -> Vec<Vec<u8>> {
    let core = start_core(directory, 1).await;
    core.form(BTreeSet::from([NODE])).await.unwrap();
    core.propose(form_command(&[1]).unwrap()).await.unwrap();
    for first in (0..ROUTES).step_by(ROUTES_PER_ENTRY) {
        let end = ROUTES.min(first + ROUTES_PER_ENTRY);
        let commands: Vec<Command> = (first..end).filter_map(route_command).collect();
        core.propose_many(commands).await.unwrap();
    }
    let mut snapshot = core.read_stale(ClusterState::snapshot).value;
    let chunks = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    core.shutdown().await;
    chunks
}

/// Starts the core again and returns the time until all routes are applied.
async fn restart(directory: &Path, incarnation: u64) -> Duration {
    let started = Instant::now();
    let core = start_core(directory, incarnation).await;
    while core.read_stale(|state| state.view().route_count()).value < ROUTES {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let elapsed = started.elapsed();
    core.shutdown().await;
    elapsed
}

/// The baseline: times reading `file` and restoring the state. `chunks` supplies only the lengths.
fn restore_from_file(file: &Path, chunks: &[Vec<u8>]) -> Duration {
    let started = Instant::now();
    let bytes = std::fs::read(file).unwrap();
    let mut rest = &bytes[..];
    let file_chunks = chunks.iter().map(|chunk| {
        let (chunk, tail) = rest.split_at(chunk.len());
        rest = tail;
        chunk
    });
    let state = ClusterState::restore(1, file_chunks).unwrap();
    assert_eq!(state.view().route_count(), ROUTES);
    started.elapsed()
}

fn directory_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .map(|entry| match entry.metadata().unwrap() {
            metadata if metadata.is_dir() => directory_bytes(&entry.path()),
            metadata => metadata.len(),
        })
        .sum()
}

fn megabytes(bytes: u64) -> u64 {
    bytes / 1_000_000
}
