//! A single core and its broker, wired as in the `quorate` binary. The broker's reactors take their
//! readiness events from the `Network`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use parking_lot::RwLock;
use quorate_broker::{
    BrokerAdmin, BrokerConfig, Peers, ServingLease, SteppedBroker, SteppedHandle, SteppedReactor,
};
use quorate_conf::{Config, Sources};
use quorate_core::{
    BootstrapMode, CoreConfig, CoreNode, NodeSettings, StorageLimits, SystemClock, TimeSource,
};
use quorate_transport::{Environment, TransportConfig};
use quorate_wiring::{BrokerObserver, ClusterControlPlane, ClusterHandle, run_fencing};

use super::network::{Network, REACTOR};
use super::platform::ScratchPlatform;

pub(super) const REACTOR_THREAD_PREFIX: &str = "reactor-";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A turn's measured duration includes its wait, so this bounds the error.
const MAX_TURN_WAIT: Duration = Duration::from_millis(5);

/// Runs until the process exits, which is much quicker than freeing millions of sessions.
pub(super) struct Node {
    pub(super) network: Arc<Network>,
    pub(super) admin: BrokerAdmin,
    core: CoreNode,
    broker: SteppedHandle,
    reactors: Vec<JoinHandle<io::Result<()>>>,
    longest_turn_us: Arc<AtomicU64>,
}

impl Node {
    pub(super) async fn start(directory: &Path, clients: u32, reactors: u8) -> Result<Self> {
        let config = load_config(clients, reactors)?;
        let peers = Peers::default();
        peers.set_lease(ServingLease::Expired);
        let settings = core_settings(&config, peers.clone());
        let platform = Arc::new(ScratchPlatform::new(directory));
        let observer = Arc::new(BrokerObserver::new(peers.clone()));
        let core = CoreNode::start(settings, platform, Arc::new(SystemClock), observer).await;
        let core = core.map_err(|error| anyhow!("cannot start the core: {error}"))?;
        let cluster = ClusterHandle::Core(core.clone());
        tokio::spawn(run_fencing(cluster.clone(), peers.clone(), false));
        let deadline = Instant::now() + START_TIMEOUT;
        while peers.is_fenced() {
            ensure!(Instant::now() < deadline, "the core got no lease");
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }

        let (control_plane, proposer) = ClusterControlPlane::new(cluster);
        tokio::spawn(proposer);
        let config = BrokerConfig::new(&config, rand::random());
        let broker = SteppedBroker::start(config, control_plane, peers, || SystemClock.now());
        let broker = broker.map_err(|error| anyhow!("cannot start the broker: {error}"))?;
        let (broker, stepped) = broker.split();
        let network = Arc::new(Network::new(clients, reactors));
        let longest_turn_us = Arc::new(AtomicU64::new(0));
        let mut threads = Vec::new();
        for (number, reactor) in (0..reactors).zip(stepped) {
            let network = Arc::clone(&network);
            let longest_turn_us = Arc::clone(&longest_turn_us);
            let run = move || run_reactor(number, reactor, &network, &longest_turn_us);
            let name = format!("{REACTOR_THREAD_PREFIX}{number}");
            threads.push(thread::Builder::new().name(name).spawn(run)?);
        }
        Ok(Self {
            network,
            admin: broker.admin(),
            core,
            broker,
            reactors: threads,
            longest_turn_us,
        })
    }

    pub(super) fn accept(&self, client: u32) -> io::Result<()> {
        self.broker.accept(self.network.stream(client))
    }

    /// Wakes the reactors that have input.
    pub(super) fn wake(&self) -> Result<()> {
        for (number, thread) in self.reactors.iter().enumerate() {
            if thread.is_finished() {
                bail!("reactor {number} has failed");
            }
            if self.network.has_ready(number) {
                self.broker.wake(number)?;
            }
        }
        Ok(())
    }

    pub(super) fn take_longest_turn(&self) -> Duration {
        Duration::from_micros(self.longest_turn_us.swap(0, Ordering::Relaxed))
    }

    pub(super) fn connections(&self) -> usize {
        self.admin.metrics().connections.load(Ordering::Relaxed)
    }

    pub(super) fn stored_sessions(&self) -> Result<usize> {
        let core = self.core.core().context("the core has stopped")?;
        Ok(core.read_stale(|state| state.session_count()).value)
    }

    pub(super) fn has_stored_wills(&self) -> Result<bool> {
        let core = self.core.core().context("the core has stopped")?;
        Ok(core.read_stale(|state| state.will_bytes() > 0).value)
    }
}

fn run_reactor(
    number: u8,
    mut reactor: SteppedReactor,
    network: &Network,
    longest_turn_us: &AtomicU64,
) -> io::Result<()> {
    REACTOR.set(Some(number));
    quorate_sync::assign_shard(usize::from(number));
    loop {
        let readable = network.take_ready(usize::from(number));
        let started_at = Instant::now();
        reactor.turn(&readable, MAX_TURN_WAIT)?;
        let elapsed_us = started_at.elapsed().as_micros() as u64;
        longest_turn_us.fetch_max(elapsed_us, Ordering::Relaxed);
    }
}

/// The default configuration, with limits that admit all clients.
fn load_config(clients: u32, reactors: u8) -> Result<Config> {
    let sources = Sources {
        overrides: vec![
            format!("broker.threads={reactors}"),
            format!("listeners.tcp.default.max_connections={clients}"),
            format!("mqtt.max_sessions={clients}"),
        ],
        ..Sources::default()
    };
    let loaded = quorate_conf::load(&sources);
    let loaded = loaded.map_err(|error| anyhow!("invalid configuration: {error:?}"))?;
    Ok(loaded.config)
}

fn core_settings(config: &Config, peers: Peers) -> NodeSettings {
    /// The machine for which the default quotas are computed.
    const QUOTA_MEMORY: u64 = 128 << 30;
    let storage = Arc::new(RwLock::new(StorageLimits {
        quotas: config.quotas.clone(),
        ..StorageLimits::default()
    }));
    NodeSettings {
        name: config.node.name.clone(),
        roles: config.node.roles,
        cookie: None,
        replicant_secret: None,
        pki: None,
        cluster_name: config.cluster.name.clone(),
        advertise: vec![config.transport.advertise.to_string()],
        version: env!("CARGO_PKG_VERSION").to_owned(),
        memory_limit: Some(QUOTA_MEMORY),
        bootstrap_mode: BootstrapMode::SingleNode,
        shards: config.sessions.shard_count(None),
        shard_replicas: config.sessions.log_replicas,
        zone: config.node.zone.clone(),
        timing: config.cluster.timeouts(),
        transport: TransportConfig::default(),
        environment: Environment::system(rand::random()),
        forward_handler: Arc::new(peers),
        broker_problems: Arc::new(Vec::<String>::new),
        client_count: Arc::new(|| None),
        declarations: None,
        adjust_config: Box::new(move |core| CoreConfig {
            storage: Arc::clone(&storage),
            ..core
        }),
    }
}
