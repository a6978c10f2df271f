//! The transport's external dependencies: runtime, clock, DNS resolver and random seeds. The
//! simulator substitutes deterministic ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::Runtime;
use quorate_outbound::RESOLVER;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use tokio::runtime::Handle;

/// Resolves a `host:port` string to socket addresses.
pub trait Resolve: Send + Sync + fmt::Debug + 'static {
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
}

/// The operating system's resolver. Queried on every dial, because DNS records can change. While
/// it fails, nodes are dialled at their previous addresses.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let address = address.to_owned();
        async move { RESOLVER.resolve_or_recall(&address).await }.boxed()
    }
}

#[derive(Debug, Clone)]
pub struct Environment {
    /// Spawns tasks and provides timers.
    pub runtime: Arc<dyn Runtime>,
    /// Runs the connections that forward messages. By default, they run with all others.
    pub forwarding_threads: Option<Handle>,
    /// The clock against which certificate validity is checked.
    pub time: Arc<dyn TimeProvider>,
    pub resolver: Arc<dyn Resolve>,
    /// Seed for retry jitter. Never used for secrets.
    pub seed: u64,
    /// Makes quinn's random choices reproducible. Must be `None` in production.
    pub quic_seed: Option<[u8; 32]>,
    /// Counts the requests that the node sends.
    pub rpcs: Arc<AtomicU64>,
}

impl Environment {
    /// The production environment: tokio, the system clock and the system resolver.
    pub fn system(seed: u64) -> Self {
        Self {
            runtime: Arc::new(quinn::TokioRuntime),
            forwarding_threads: None,
            time: Arc::new(DefaultTimeProvider),
            resolver: Arc::new(SystemResolver),
            seed,
            quic_seed: None,
            rpcs: Arc::default(),
        }
    }
}
