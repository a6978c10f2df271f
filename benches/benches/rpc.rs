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

/// Per-round results: messages per second, and CPU time per message for both ends together.
#[derive(Default)]
struct Samples {
    rates: Vec<f64>,
    cpu_us: Vec<f64>,
}

impl Samples {
    async fn measure(&mut self, messages: usize, exchange: impl Future<Output = ()>) {
        let (start, cpu_before) = (Instant::now(), cpu_seconds());
        exchange.await;
        let messages = messages as f64;
        self.rates.push(messages / start.elapsed().as_secs_f64());
        let cost = (cpu_seconds() - cpu_before) / messages;
        self.cpu_us.push(cost * 1e6);
    }

    fn report(self, label: &str) {
        let (rate, cpu_us) = (median(self.rates), median(self.cpu_us));
        println!("{label}: {rate:.0}/s, {cpu_us:.2} µs of CPU time per message");
    }
}

/// Returns the user plus system CPU time of this process.
fn cpu_seconds() -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    // After the process name, `utime` and `stime` are the 12th and 13th fields.
    let ticks = fields.split_whitespace().skip(11).take(2);
    ticks
        .map(|field| field.parse::<f64>().unwrap())
        .sum::<f64>()
        / TICKS_PER_SECOND
}

/// Returns the `quantile` (0 to 1) of `times`, in microseconds.
fn percentile(times: &mut [Duration], quantile: f64) -> f64 {
    times.sort_unstable();
    let index = ((times.len() - 1) as f64 * quantile) as usize;
    times[index].as_secs_f64() * 1e6
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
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
            pings.push(start.elapsed());
        }
        let (p50, p99) = (percentile(&mut pings, 0.5), percentile(&mut pings, 0.99));
        println!("ping of {MESSAGE_BYTES} bytes: p50 {p50:.0} µs, p99 {p99:.0} µs");
    }
    if is_selected("calls") {
        let mut samples = Samples::default();
        for _ in 0..ROUNDS {
            samples
                .measure(CALLS, quic_calls(transport, &message))
                .await;
        }
        samples.report(&format!("{IN_FLIGHT} calls in flight"));
    }
    if is_selected("frames") {
        let mut samples = Samples::default();
        for _ in 0..ROUNDS {
            samples
                .measure(FRAMES, quic_frames(transport, &mut count_rx))
                .await;
        }
        samples.report(&format!("frames, {FRAMES_PER_WRITE} per write"));
    }
}

/// `cargo bench -p quorate-benches --bench rpc [-- pings|calls|frames]`
fn main() {
    let selected = std::env::args().skip(1).filter(|arg| !arg.starts_with('-'));
    let selected = selected.collect();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    // Run on a worker thread, as a node does: a future in `block_on` pays extra for every wake-up.
    runtime.block_on(async { tokio::spawn(run(selected)).await.unwrap() });
}
