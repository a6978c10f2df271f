//! Benchmarks encoding, zero-copy access ("view") and decoding of one Raft entry, a batch of
//! `AddRoute` commands that each carry a topic filter.
//!
//! `cargo bench -p quorate-benches --bench codec`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(clippy::unwrap_used, reason = "the benchmark generates valid input")]

use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, Throughput};
use quorate_benches::state_fixture::single_request_batch;
use quorate_model::protocol::frame::HEADER_BYTES;
use quorate_model::protocol::wire;
use quorate_model::state::command::{ArchivedBatch, Batch, Command};
use quorate_model::topic::filter::TopicFilter;
use rkyv::rancor::Error;
use rkyv::util::AlignedVec;

const ROUTES: usize = 1_024;

fn main() {
    let batch = route_batch();
    let rkyv_frame = wire::encode_batch(&batch);
    // rkyv reads in place, so it needs the archive aligned and without the frame header.
    let mut aligned = AlignedVec::<16>::new();
    aligned.extend_from_slice(&rkyv_frame[HEADER_BYTES..]);

    let mut criterion = Criterion::default()
        .sample_size(30)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(3))
        .configure_from_args();
    let mut group = criterion.benchmark_group("routes");
    group.throughput(Throughput::Elements(ROUTES as u64));
    group.bench_function("encode/rkyv, framed", |b| {
        b.iter(|| wire::encode_batch(black_box(&batch)));
    });
    group.bench_function("view/rkyv, validated", |b| {
        b.iter(|| rkyv::access::<ArchivedBatch, Error>(black_box(&aligned)).is_ok());
    });
    group.bench_function("decode/rkyv, framed", |b| {
        b.iter(|| wire::decode_batch::<Command>(black_box(&rkyv_frame)));
    });
    group.finish();
    println!("{ROUTES} routes: {} bytes", rkyv_frame.len());
}

fn route_batch() -> Batch {
    let command = |index| Command::AddRoute {
        filter: TopicFilter::new(format!("plant/{}/line/{index}/+", index % 7)).unwrap(),
    };
    single_request_batch(1, (0..ROUTES).map(command).collect())
}
