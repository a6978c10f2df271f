//! The command line of `quorate-scale replicant`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, anyhow};
use clap::Args;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::timing::Timing;
use quorate_replicant::{Replicant, ReplicantSettings};
use quorate_transport::{CookieKey, Environment, NoForwarding, TransportConfig};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

use super::host::Host;
use super::{driver, input};
use crate::device::IdFormat;

/// Holds minutes of events while a proposal waits for a leader.
const MAX_EVENTS: usize = 65_536;

const REQUESTS: &str = "\
Requests on stdin, one at a time. START END STEP selects device numbers, excluding END.
  create START END STEP      Connect and subscribe
  disconnect START END STEP  Disconnect without publishing the will
  fill START END STEP        The same in the order of their IDs, which is faster
  resume START END STEP      Connect to existing sessions, whichever node has them
  ids START END STEP         Print the client IDs
  status                     Print the counters

Each response is a line of JSON, which progress lines with the key \"remaining\" may precede. The
process exits when stdin closes, or when a session is refused or lost.";

/// Join a cluster as a replicant that simulates clients with persistent sessions
#[derive(Debug, Args)]
#[command(after_help = REQUESTS)]
pub(crate) struct Cli {
    /// Name of this node
    #[arg(long, value_name = "NAME@HOST")]
    name: String,
    /// Address at which other nodes reach this one
    #[arg(long, value_name = "IP:PORT")]
    bind: SocketAddr,
    /// Comma-separated transport addresses of the cores
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    cores: Vec<String>,
    /// The cluster's node.replicant_secret; visible to other users of this machine
    #[arg(long)]
    secret: String,
    /// The cluster's name
    #[arg(long, default_value = "quorate", value_name = "NAME")]
    cluster: String,
    /// Format of the client IDs
    #[arg(long, value_enum, default_value_t = IdFormat::Short)]
    ids: IdFormat,
}

impl Cli {
    pub(crate) fn run(&self) -> Result<()> {
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(std::io::stderr)
            .init();
        // The driver runs on this thread, so that it cannot delay the renewal of the lease.
        Runtime::new()?.block_on(self.serve())
    }

    async fn serve(&self) -> Result<()> {
        let (sender, events) = mpsc::channel(MAX_EVENTS);
        input::watch_stdin(sender.clone());
        let host = Arc::new(Host {
            address: self.bind,
            events: sender,
            connected: AtomicU64::new(0),
            resyncs: AtomicU64::new(0),
        });
        let reporter = Arc::clone(&host);
        let cores = watch::Sender::new(Some(self.cores.clone()));
        let secret = CookieKey::derive_for_replicants(&self.secret, &self.cluster);
        let settings = ReplicantSettings {
            name: NodeName::new(self.name.as_str())?,
            cluster_name: ClusterName::new(self.cluster.as_str())?,
            discovered_cores: cores.subscribe(),
            advertise: vec![self.bind.to_string()],
            version: env!("CARGO_PKG_VERSION").to_owned(),
            memory_limit: None,
            zone: None,
            cookie: None,
            replicant_secret: Some(secret),
            token: None,
            pki: None,
            timing: Timing::DEFAULT,
            transport: TransportConfig::default(),
            environment: Environment::system(rand::random()),
            hash_seed: rand::random(),
            observer: host.clone(),
            forward_handler: Arc::new(NoForwarding),
            broker_problems: Arc::new(Vec::<String>::new),
            client_count: Arc::new(move || Some(reporter.connected.load(Ordering::Relaxed))),
        };
        let replicant = Replicant::start(settings, host.clone())?;
        let driver = Box::pin(driver::run(replicant.clone(), host, self.ids, events));
        tokio::select! {
            result = driver => result,
            failure = replicant.failed() => Err(anyhow!("the replicant failed: {failure}")),
        }
    }
}
