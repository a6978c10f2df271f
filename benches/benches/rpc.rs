//! Benchmarks RPCs and one-way streams over the cluster transport (QUIC with mutual TLS), on
//! loopback.
//!
//! There are three benchmarks: `pings` (the latency of one RPC at a time), `calls` (the throughput
//! of many concurrent RPCs) and `frames` (the throughput of a one-way stream).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

#[path = "support/quic_node.rs"]
mod quic_node;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_benches::load::process::{Meter, Usage};
use quorate_benches::statistics::{median, quantile};
use quorate_model::ids::NodeId;
use quorate_test_support::transport::new_ca;
use quorate_transport::{Caller, KnownPeer, OneWayReceiver, Serve, Service, Transport};
use tokio::sync::mpsc;

const MESSAGE_BYTES: usize = 300;
const PINGS: usize = 20_000;
const CALLS: usize = 300_000;
const IN_FLIGHT: usize = 512;
const FRAMES: usize = 2_000_000;
const FRAMES_PER_WRITE: usize = 64;
const ROUNDS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Echoes RPC requests, and reports the number of frames received on each one-way stream.
struct EchoHandler {
    count_tx: mpsc::Sender<usize>,
}

impl Serve for EchoHandler {
    fn serve(&self, _: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(request))
    }

    fn receive(&self, _: KnownPeer, _: Service, stream: OneWayReceiver) -> BoxFuture<'static, ()> {
        Box::pin(count_frames(stream, self.count_tx.clone()))
    }
}

async fn count_frames(mut stream: OneWayReceiver, count_tx: mpsc::Sender<usize>) {
    let mut frames = Vec::new();
    let mut total = 0;
    while stream.receive(&mut frames).await.unwrap() > 0 {
        total += frames
            .iter()
            .filter(|frame| frame.len() == MESSAGE_BYTES)
            .count();
        frames.clear();
    }
    count_tx.send(total).await.unwrap();
}

/// Makes one RPC to node 2, the server. `EchoHandler` treats every `Service` alike.
async fn quic_call(transport: &Transport, message: &Bytes) {
    let call = transport.call(NodeId::new(2), Service::Raft, message.clone(), TIMEOUT);
    assert_eq!(call.await.unwrap().len(), MESSAGE_BYTES);
}

/// Makes `CALLS` RPCs, with at most `IN_FLIGHT` pending at a time.
async fn quic_calls(transport: &Transport, message: &Bytes) {
    let mut calls = FuturesUnordered::new();
    for _ in 0..CALLS {
        if calls.len() == IN_FLIGHT {
            calls.next().await;
        }
        calls.push(quic_call(transport, message));
    }
    while calls.next().await.is_some() {}
}

/// Sends `FRAMES` frames on a one-way stream and waits until the receiver has counted them.
async fn quic_frames(transport: &Transport, count_rx: &mut mpsc::Receiver<usize>) {
    let batch = vec![Bytes::from(vec![7; MESSAGE_BYTES]); FRAMES_PER_WRITE];
    let stream = transport.open_one_way(NodeId::new(2), Service::Control, TIMEOUT);
    let mut stream = stream.await.unwrap();
    for _ in 0..FRAMES / FRAMES_PER_WRITE {
        stream.send(&batch).await.unwrap();
    }
    stream.finish().await.unwrap();
    assert_eq!(count_rx.recv().await, Some(FRAMES));
}

/// Prints the median rate of the rounds, and the CPU time per message of both ends together.
fn report(label: &str, messages: usize, rounds: &[Usage]) {
    let seconds: Vec<f64> = rounds.iter().map(|usage| usage.seconds).collect();
    let cpu_s: Vec<f64> = rounds.iter().map(|usage| usage.generator_cpu_s).collect();
    let rate = messages as f64 / median(&seconds);
    let cpu_us = median(&cpu_s) / messages as f64 * 1e6;
    println!("{label}: {rate:.0}/s, {cpu_us:.2} µs of CPU time per message");
}

async fn measure(exchange: impl Future<Output = ()>) -> Usage {
    let meter = Meter::start(None).unwrap();
    exchange.await;
    meter.stop().unwrap()
}

async fn run(selected: Vec<String>) {
    let ca = new_ca(1);
    let (count_tx, mut count_rx) = mpsc::channel(1);
    let handler = Arc::new(EchoHandler { count_tx });
    let [client, server] = [1, 2].map(|id| quic_node::start(id, &ca, handler.clone()));
    client.add_peer(&server);
    let transport = &client.transport;
    let message = Bytes::from(vec![7; MESSAGE_BYTES]);
    let is_selected = |label: &str| selected.is_empty() || selected.iter().any(|arg| arg == label);
    if is_selected("pings") {
        let mut pings = Vec::new();
        for _ in 0..PINGS {
            let start = Instant::now();
            quic_call(transport, &message).await;
            pings.push(start.elapsed().as_secs_f64() * 1e6);
        }
        let p50 = median(&pings);
        let p99 = quantile(&pings, 0.99);
        println!("ping of {MESSAGE_BYTES} bytes: p50 {p50:.0} µs, p99 {p99:.0} µs");
    }
    if is_selected("calls") {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(measure(quic_calls(transport, &message)).await);
        }
        report(&format!("{IN_FLIGHT} calls in flight"), CALLS, &rounds);
    }
    if is_selected("frames") {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(measure(quic_frames(transport, &mut count_rx)).await);
        }
        let label = format!("frames, {FRAMES_PER_WRITE} per write");
        report(&label, FRAMES, &rounds);
    }
}

/// `cargo bench -p quorate-benches --bench rpc [-- pings|calls|frames]`
fn main() {
    let selected = std::env::args().skip(1).filter(|arg| !arg.starts_with('-'));
    let selected = selected.collect();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // Run on a worker thread, as a node does: a future in `block_on` pays extra for every wake-up.
    runtime.block_on(async { tokio::spawn(run(selected)).await.unwrap() });
}
