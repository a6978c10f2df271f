//! Compares RPCs and one-way streams over the cluster transport (QUIC with mutual TLS) with the
//! same traffic over plain TCP, on loopback.
//!
//! There are three benchmarks: `pings` (the latency of one RPC at a time), `calls` (the throughput
//! of many concurrent RPCs) and `frames` (the throughput of a one-way stream).
//!
//! The TCP baseline uses the same framing and write batching. It has no encryption or
//! authentication, and needs no table of pending calls because its one caller gets responses in
//! order.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use quorate_transport::{
    Caller, CertificateAuthority, Credentials, Environment, Hello, KnownPeer, NodeKey,
    OneWayReceiver, PROTOCOLS, PeerDirectory, PeerIdentity, Serve, Service, Subject, Transport,
    TransportConfig, TransportParts,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

const MESSAGE_BYTES: usize = 300;
const PINGS: usize = 20_000;
const CALLS: usize = 300_000;
const IN_FLIGHT: usize = 512;
const FRAMES: usize = 2_000_000;
const FRAMES_PER_WRITE: usize = 64;
const ROUNDS: usize = 5;
const SOCKET_BUFFER_BYTES: usize = 8 << 20;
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

/// Starts a transport on loopback. Returns it with its peer directory (the nodes it knows of) and
/// its address.
fn start_node(
    id: u64,
    ca: &CertificateAuthority,
    now: Timestamp,
    count_tx: mpsc::Sender<usize>,
) -> (Transport, Arc<PeerDirectory>, String) {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    // Use the same socket buffer sizes as a real node.
    let socket_ref = socket2::SockRef::from(&socket);
    socket_ref
        .set_recv_buffer_size(SOCKET_BUFFER_BYTES)
        .unwrap();
    socket_ref
        .set_send_buffer_size(SOCKET_BUFFER_BYTES)
        .unwrap();
    let address = socket.local_addr().unwrap().to_string();
    // The real runtime, clock and resolver. `id` only seeds the retry jitter.
    let environment = Environment::system(id);
    let (cluster, node) = (ClusterId::new(1), NodeId::new(id));
    let identity = PeerIdentity {
        // A core is a Raft member. Only cores may use `Service::Raft`.
        roles: Roles::Core,
        subject: Subject::Node { cluster, node },
    };
    let key = NodeKey::generate().unwrap();
    let certificate = ca.issue(&identity, &key.public(), now).unwrap();
    let private_key = rustls_pki_types::PrivatePkcs8KeyDer::from(key.bytes().to_vec());
    let trusted_roots = vec![ca.certificate().clone()];
    let directory = Arc::<PeerDirectory>::default();
    let transport = Transport::start(TransportParts {
        config: TransportConfig::default(),
        socket: environment.runtime.wrap_udp_socket(socket).unwrap(),
        environment,
        credentials: Credentials::new(vec![certificate], private_key.into(), trusted_roots)
            .unwrap(),
        // How the node describes itself to its peers.
        hello: Hello {
            protocols: PROTOCOLS,
            cluster,
            node,
            // A counter that increases whenever the node restarts or rejoins.
            incarnation: Incarnation::new(1),
            name: node_name(id),
            roles: Roles::Core,
            addresses: vec![address.clone()],
            version: String::from("bench"),
        },
        directory: Arc::clone(&directory),
        handler: Arc::new(EchoHandler { count_tx }),
        // Counts and logs refused connections.
        refusals: Arc::default(),
    })
    .unwrap();
    (transport, directory, address)
}

fn node_name(id: u64) -> NodeName {
    NodeName::new(format!("node{id}@127.0.0.1")).unwrap()
}

fn now() -> Timestamp {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Timestamp::new(u64::try_from(since_epoch.unwrap().as_millis()).unwrap())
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

/// TCP echo server. Responds to all frames from one read with a single write.
async fn echo(mut stream: TcpStream) {
    let mut buffer = BytesMut::with_capacity(1 << 16);
    while stream.read_buf(&mut buffer).await.unwrap_or(0) > 0 {
        let mut responses = BytesMut::new();
        while let Some(body) = take_frame(&mut buffer) {
            put_frame(&mut responses, &body);
        }
        if stream.write_all(&responses).await.is_err() {
            return;
        }
    }
}

fn put_frame(buffer: &mut BytesMut, body: &[u8]) {
    buffer.put_u32_le(u32::try_from(body.len()).unwrap());
    buffer.put_slice(body);
}

fn take_frame(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = buffer.first_chunk::<4>().copied().map(u32::from_le_bytes)? as usize;
    if buffer.len() < 4 + length {
        return None;
    }
    buffer.advance(4);
    Some(buffer.split_to(length).freeze())
}

async fn tcp_ping(stream: &mut TcpStream, message: &Bytes) {
    let (mut request, mut response) = (BytesMut::new(), BytesMut::new());
    put_frame(&mut request, message);
    stream.write_all(&request).await.unwrap();
    while take_frame(&mut response).is_none() {
        stream.read_buf(&mut response).await.unwrap();
    }
}

/// The TCP counterpart of `quic_calls`.
async fn tcp_calls(stream: &mut TcpStream, message: &Bytes) {
    let (mut sent, mut completed) = (0, 0);
    let mut responses = BytesMut::with_capacity(1 << 16);
    while completed < CALLS {
        let mut requests = BytesMut::new();
        while sent < CALLS && sent - completed < IN_FLIGHT {
            put_frame(&mut requests, message);
            sent += 1;
        }
        stream.write_all(&requests).await.unwrap();
        stream.read_buf(&mut responses).await.unwrap();
        while take_frame(&mut responses).is_some() {
            completed += 1;
        }
    }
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

/// The TCP counterpart of `quic_frames`.
async fn tcp_frames() {
    let (mut sender, mut receiver) = tcp_pair().await;
    let receive_task = tokio::spawn(async move {
        let mut buffer = BytesMut::with_capacity(1 << 18);
        let mut total = 0;
        while receiver.read_buf(&mut buffer).await.unwrap() > 0 {
            while let Some(body) = take_frame(&mut buffer) {
                total += usize::from(body.len() == MESSAGE_BYTES);
            }
        }
        total
    });
    let body = vec![7; MESSAGE_BYTES];
    for _ in 0..FRAMES / FRAMES_PER_WRITE {
        let mut frames = BytesMut::with_capacity(FRAMES_PER_WRITE * (4 + MESSAGE_BYTES));
        for _ in 0..FRAMES_PER_WRITE {
            put_frame(&mut frames, &body);
        }
        sender.write_all(&frames).await.unwrap();
    }
    sender.shutdown().await.unwrap();
    assert_eq!(receive_task.await.unwrap(), FRAMES);
}

async fn tcp_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap());
    let client = client.await.unwrap();
    let (server, _) = listener.accept().await.unwrap();
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    (client, server)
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
}

fn report(label: &str, quic: Samples, tcp: Samples) {
    let (quic_rate, tcp_rate) = (median(quic.rates), median(tcp.rates));
    let ratio = quic_rate / tcp_rate;
    println!("{label}: QUIC {quic_rate:.0}/s, TCP {tcp_rate:.0}/s, {ratio:.2}");
    let (quic, tcp) = (median(quic.cpu_us), median(tcp.cpu_us));
    println!("{label}, CPU time per message: QUIC {quic:.2} µs, TCP {tcp:.2} µs");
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

async fn compare_pings(clients: &mut Clients) {
    let (mut quic, mut tcp) = (Vec::new(), Vec::new());
    for _ in 0..PINGS {
        let start = Instant::now();
        quic_call(&clients.quic, &clients.message).await;
        quic.push(start.elapsed());
        let start = Instant::now();
        tcp_ping(&mut clients.tcp, &clients.message).await;
        tcp.push(start.elapsed());
    }
    for (label, pings) in [("QUIC", &mut quic), ("TCP", &mut tcp)] {
        let (p50, p99) = (percentile(pings, 0.5), percentile(pings, 0.99));
        println!("{label} ping of {MESSAGE_BYTES} bytes: p50 {p50:.0} µs, p99 {p99:.0} µs");
    }
}

async fn compare_calls(clients: &mut Clients) {
    let (mut quic, mut tcp) = (Samples::default(), Samples::default());
    for _ in 0..ROUNDS {
        let calls = quic_calls(&clients.quic, &clients.message);
        quic.measure(CALLS, calls).await;
        let calls = tcp_calls(&mut clients.tcp, &clients.message);
        tcp.measure(CALLS, calls).await;
    }
    report(&format!("{IN_FLIGHT} calls in flight"), quic, tcp);
}

async fn compare_frames(clients: &mut Clients) {
    let (mut quic, mut tcp) = (Samples::default(), Samples::default());
    for _ in 0..ROUNDS {
        let frames = quic_frames(&clients.quic, &mut clients.count_rx);
        quic.measure(FRAMES, frames).await;
        tcp.measure(FRAMES, tcp_frames()).await;
    }
    report(&format!("frames, {FRAMES_PER_WRITE} per write"), quic, tcp);
}

/// The client side of both transports, and the message they send.
struct Clients {
    quic: Transport,
    /// Receives the number of frames that the QUIC server counted on each one-way stream.
    count_rx: mpsc::Receiver<usize>,
    tcp: TcpStream,
    message: Bytes,
}

async fn compare(selected: Vec<String>) {
    // The second argument is the serial number of the CA.
    let ca = CertificateAuthority::generate(ClusterId::new(1), 1, now()).unwrap();
    let (count_tx, count_rx) = mpsc::channel(1);
    let (client_node, directory, _) = start_node(1, &ca, now(), count_tx.clone());
    let (_server_node, _, address) = start_node(2, &ca, now(), count_tx);
    // Tell the client where to reach the server.
    directory.set_member(
        NodeId::new(2),
        node_name(2),
        vec![address],
        Incarnation::new(1),
    );
    let (client, server) = tcp_pair().await;
    tokio::spawn(echo(server));
    let mut clients = Clients {
        quic: client_node,
        count_rx,
        tcp: client,
        message: Bytes::from(vec![7; MESSAGE_BYTES]),
    };
    let is_selected = |label: &str| selected.is_empty() || selected.iter().any(|arg| arg == label);
    if is_selected("pings") {
        compare_pings(&mut clients).await;
    }
    if is_selected("calls") {
        compare_calls(&mut clients).await;
    }
    if is_selected("frames") {
        compare_frames(&mut clients).await;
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
    runtime.block_on(async { tokio::spawn(compare(selected)).await.unwrap() });
}
