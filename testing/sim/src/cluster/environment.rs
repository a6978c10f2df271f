//! Deterministic runtime, clock, resolver and random seeds for the QUIC transport of a simulated
//! node.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use quorate_checkers::rng::Rng;
use quorate_transport::{Environment, Resolve};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

use crate::engine::runtime::NodeContext;

/// Builds the transport environment of the current simulated node, seeded from that node's RNG.
pub fn environment() -> Environment {
    let context = NodeContext::current();
    let mut quic_seed = [0; 32];
    for chunk in quic_seed.chunks_mut(8) {
        chunk.copy_from_slice(&context.with_rng(Rng::next_u64).to_le_bytes());
    }
    Environment {
        runtime: Arc::new(QuicRuntime),
        forwarding_threads: None,
        time: Arc::new(SimTime),
        resolver: Arc::new(LiteralResolver),
        // `seed` drives retry jitter, and `quic_seed` quinn's own random choices.
        seed: context.with_rng(Rng::next_u64),
        quic_seed: Some(quic_seed),
        rpcs: Arc::clone(&context.counters().rpcs),
    }
}

/// A quinn runtime that uses simulated time and spawns tasks in the current node's context.
#[derive(Debug)]
struct QuicRuntime;

impl quinn::Runtime for QuicRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        quorate_core::spawn(task);
    }

    fn wrap_udp_socket(&self, _: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Err(io::Error::other("the simulator has no real sockets"))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Supplies the node's simulated wall clock for certificate validation.
#[derive(Debug)]
struct SimTime;

impl TimeProvider for SimTime {
    fn current_time(&self) -> Option<UnixTime> {
        let now = NodeContext::current().wall_now();
        Some(UnixTime::since_unix_epoch(Duration::from_millis(now.get())))
    }
}

/// Parses `IP:port` literals and never queries DNS.
#[derive(Debug)]
struct LiteralResolver;

impl Resolve for LiteralResolver {
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let parsed = address.parse().map(|address| vec![address]);
        let parsed = parsed.map_err(|_| io::Error::from(io::ErrorKind::NotFound));
        async move { parsed }.boxed()
    }
}
