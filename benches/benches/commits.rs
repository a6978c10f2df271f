//! Benchmarks commit throughput and latency of three cores (Raft members) in one process, each on
//! sled with real fsyncs. 1, 64 or 1,024 concurrent callers propose one command at a time.
//!
//! The baseline is one durable write of a single-command log entry, on the same disk and storage
//! engine. A commit needs at least two such writes in sequence, because openraft 0.9 writes the
//! leader's log before it sends the entry to the followers.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

#[path = "support/callers.rs"]
mod callers;

use std::path::Path;
use std::time::{Duration, Instant};

use callers::{BenchCore, caller_command, run_callers, start_cores};
use criterion::{BenchmarkId, Criterion, Throughput};
use quorate_benches::state_fixture::single_request_batch;
use quorate_benches::statistics::{median, quantile};
use quorate_core::Role;
use quorate_model::protocol::wire;
use quorate_raft_store::{Engine, SledEngine, Tree, Write};

const LATENCY_SAMPLES: usize = 2_000;

/// Performs sequential durable writes. Like a log, it uses a new key for each write: sled skips a
/// write that changes nothing.
struct Baseline {
    engine: SledEngine,
    value: Vec<u8>,
    next_key: u64,
}

impl Baseline {
    fn new(path: &Path) -> Self {
        Self {
            engine: SledEngine::open(path).unwrap(),
            value: wire::encode_batch(&single_request_batch(1, vec![caller_command(0, 0)])),
            next_key: 0,
        }
    }

    fn write_durably(&mut self) {
        let put = Write::Put {
            tree: Tree::Log,
            key: self.next_key.to_be_bytes().to_vec(),
            value: self.value.clone(),
        };
        self.next_key += 1;
        self.engine.write(vec![put]).unwrap();
        self.engine.sync().unwrap();
    }
}

/// Compares the commit latency of a single caller with that of a durable write. The samples are
/// interleaved because the speed of a shared disk changes within seconds.
async fn compare_commit_latency(cores: &[BenchCore], baseline: &mut Baseline) {
    let is_leader = |core: &&BenchCore| core.metrics().role == Role::Leader;
    let leader = cores.iter().find(is_leader).unwrap();
    let follower = cores.iter().find(|core| !is_leader(core)).unwrap();
    // The latencies of the baseline write, of commits at the leader and of commits at a follower.
    let mut latencies = [Vec::new(), Vec::new(), Vec::new()];
    for index in 0..LATENCY_SAMPLES {
        let start = Instant::now();
        tokio::task::block_in_place(|| baseline.write_durably());
        latencies[0].push(start.elapsed());
        for (core, latencies) in [leader, follower].into_iter().zip(&mut latencies[1..]) {
            let start = Instant::now();
            core.propose(caller_command(0, index)).await.unwrap();
            latencies.push(start.elapsed());
        }
    }
    let bytes = baseline.value.len();
    let baseline_p50 = median(&latencies[0]);
    let names = [
        "one durable write",
        "single caller at the leader",
        "single caller at a follower",
    ];
    for (name, latencies) in names.into_iter().zip(&latencies) {
        let p50 = median(latencies);
        println!(
            "{name} ({bytes} B): p50 {p50:?}, p99 {:?}, {:.2} durable writes",
            quantile(latencies, 0.99),
            p50.as_secs_f64() / baseline_p50.as_secs_f64(),
        );
    }
}

/// Prints how many commands were batched per Raft entry since the totals in `before`.
fn report_entries(cores: &[BenchCore], callers: usize, before: (u64, u64)) {
    let (entries, commands) = proposal_totals(cores);
    let entries = entries - before.0;
    let commands = commands - before.1;
    println!(
        "commits/{callers}: {commands} operations in {entries} entries, {:.0} per entry",
        commands as f64 / entries.max(1) as f64
    );
}

/// Returns the Raft entries and the commands proposed so far, summed over all cores.
fn proposal_totals(cores: &[BenchCore]) -> (u64, u64) {
    let metrics = cores.iter().map(|core| core.metrics().proposals);
    metrics.fold((0, 0), |(entries, commands), metrics| {
        (entries + metrics.entries, commands + metrics.commands)
    })
}

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_time()
        .build()
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let cores = runtime.block_on(start_cores(dir.path()));
    let mut baseline = Baseline::new(&dir.path().join("baseline"));
    let mut criterion = Criterion::default().configure_from_args();

    criterion.bench_function("durable_write", |bencher| {
        bencher.iter(|| baseline.write_durably());
    });
    let mut group = criterion.benchmark_group("commits");
    group
        .sample_size(10)
        .measurement_time(Duration::from_secs(4));
    group.throughput(Throughput::Elements(1));
    for callers in [1, 64, 1_024_usize] {
        let before = proposal_totals(&cores);
        group.bench_function(BenchmarkId::from_parameter(callers), |bencher| {
            bencher.iter_custom(|operations| {
                // Run enough operations to keep every caller busy, then scale the elapsed time to
                // the count that Criterion asked for.
                let actual_operations = usize::try_from(operations).unwrap().max(callers * 4);
                let start = Instant::now();
                runtime.block_on(run_callers(&cores, callers, actual_operations));
                let elapsed = start.elapsed();
                elapsed.mul_f64(operations as f64 / actual_operations as f64)
            });
        });
        report_entries(&cores, callers, before);
    }
    group.finish();
    runtime.block_on(compare_commit_latency(&cores, &mut baseline));
    for core in cores {
        runtime.block_on(core.shutdown());
    }
    criterion.final_summary();
}
