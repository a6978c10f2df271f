//! Measures how long applying Raft entries stalls while another thread serialises a snapshot of a
//! million routes. Also reports snapshot size and restore time.
//!
//! `cargo bench -p quorate-benches --bench snapshot`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(clippy::unwrap_used, reason = "the benchmark generates valid input")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use quorate_benches::state_fixture::StateFixture;
use quorate_benches::statistics::{median, quantile};
use quorate_model::state::ClusterState;

const ROUTES: usize = 1_000_000;
/// Routes in each timed Raft entry.
const ROUTES_PER_ENTRY: usize = 64;
const ROUNDS: usize = 5;

fn main() {
    let mut fixture = StateFixture::with_single_node();
    while fixture.state().view().route_count() < ROUTES {
        fixture.apply_routes(4_096);
    }
    println!(
        "{} routes, {ROUNDS} rounds",
        fixture.state().view().route_count()
    );

    encode_and_restore(fixture.state());
    let without_snapshot = report(
        "apply, no snapshot",
        (0..ROUNDS).map(|_| round_without_snapshot(&mut fixture)),
    );
    let with_snapshot = report(
        "apply during a snapshot",
        (0..ROUNDS).map(|_| round_with_snapshot(&mut fixture)),
    );
    println!(
        "longest stall (median over rounds): {with_snapshot:?} with a snapshot, \
         {without_snapshot:?} without"
    );
}

fn encode_and_restore(state: &ClusterState) {
    let start = Instant::now();
    let chunks = snapshot_chunks(state);
    let encode_time = start.elapsed();
    let start = Instant::now();
    let restored = ClusterState::restore(1, &chunks).unwrap();
    let restore_time = start.elapsed();
    assert_eq!(restored.digest(), state.digest());
    let bytes: usize = chunks.iter().map(Vec::len).sum();
    println!(
        "encode {encode_time:?}, restore {restore_time:?}, {bytes} bytes in {} chunks, {:.1} bytes per route",
        chunks.len(),
        bytes as f64 / state.view().route_count() as f64
    );
}

/// Prints the p50, p99.9 and maximum duration of the steps (timed operations) of all rounds.
/// Returns the median of the per-round maxima, so that one step preempted by the OS does not decide
/// the result.
fn report(name: &str, rounds: impl Iterator<Item = Vec<Duration>>) -> Duration {
    let mut maxima = Vec::new();
    let mut all_steps = Vec::new();
    for steps in rounds {
        maxima.extend(steps.iter().max().copied());
        all_steps.extend(steps);
    }
    println!(
        "{name:<28} p50 {:>10.1?}  p99.9 {:>10.1?}  max {:>10.1?}  ({} steps)",
        quantile(&all_steps, 0.5),
        quantile(&all_steps, 0.999),
        quantile(&all_steps, 1.0),
        all_steps.len()
    );
    median(&maxima)
}

fn round_without_snapshot(fixture: &mut StateFixture) -> Vec<Duration> {
    (0..500).map(|_| timed_apply(fixture)).collect()
}

/// Applies entries until another thread has serialised the snapshot. Returns the duration of each
/// step; the first is taking the snapshot.
fn round_with_snapshot(fixture: &mut StateFixture) -> Vec<Duration> {
    let start = Instant::now();
    let mut snapshot = fixture.state().snapshot();
    let mut steps = vec![start.elapsed()];
    let writer = std::thread::spawn(move || {
        while let Some(chunk) = snapshot.next_chunk() {
            black_box(chunk);
        }
    });
    while !writer.is_finished() {
        steps.push(timed_apply(fixture));
    }
    writer.join().unwrap();
    steps
}

/// Applies one Raft entry of new routes and returns how long that took. This is one *step*.
fn timed_apply(fixture: &mut StateFixture) -> Duration {
    let batch = fixture.next_batch(ROUTES_PER_ENTRY);
    let start = Instant::now();
    fixture.apply(batch);
    start.elapsed()
}

fn snapshot_chunks(state: &ClusterState) -> Vec<Vec<u8>> {
    let mut snapshot = state.snapshot();
    std::iter::from_fn(|| snapshot.next_chunk()).collect()
}
