//! `quorate node start`: runs one node in the foreground.
//!
//! Wires the data directory, discovery, cluster role, admin API and MQTT broker together, and shuts
//! them down in order.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use quorate_admin::api::{Code, Problem};
use quorate_admin::{AdminSocket, ServerTls, serve_tcp, serve_unix};
use quorate_broker::{Peers, ServingLease};
use quorate_conf::Config;
use quorate_core::{BootstrapDiscovery, CoreConfig, Declarations, SystemClock};
use quorate_core::{BootstrapMode, CoreNode, NodeError, NodeSettings, Phase, Platform};
use quorate_model::cluster::member::Roles;
use quorate_model::object::NO_KAFKA_SUFFIX;
use quorate_replicant::{Replicant, ReplicantSettings};
use quorate_transport::{
    CookieKey, Credentials, Environment, PROTOCOLS, ProtocolRange, TokenError, TransportConfig,
    TransportTiming,
};
use quorate_wiring::{BrokerObserver, ClusterHandle};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::access_file::AccessFile;
use crate::admin::{self, DeclaredObjects, LocalNode, problems};
use crate::certificates::Certificates;
use crate::data_dir::{ADMIN_SOCKET_FILE, DataDir, set_private_umask};
use crate::declarations_file::{self, DeclarationsFile};
use crate::discovery::Discovery;
use crate::live_config::LiveConfig;
use crate::memory;
use crate::mqtt::BrokerMetricsHandle;
use crate::platform::{OsPlatform, random_seed};
use crate::process::{NodeRuntimes, Signals};
use crate::services::{Services, wait_for_stop};
use crate::terminal::{Failure, Output, stderr};
use crate::{allocator, config, logging, mqtt, pki, process, watched_file};

/// How long shutdown waits for in-flight admin requests.
const ADMIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// A replicant needs only the room to write its identity.
const REPLICANT_BALLAST_BYTES: u64 = 1 << 20;

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Configuration file
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a configuration key; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Stop when stdin is closed, for example because the parent process died
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
}

/// Runs the node until it is signalled to stop or fails.
pub(crate) fn run(args: &StartArgs, dir: Option<&Path>, output: &Output) -> Result<(), Failure> {
    let sources = config::sources(args.config.as_deref(), &args.set, dir)?;
    let loaded = quorate_conf::load(&sources)?;
    if dir.is_none() {
        check_not_beside_service(&loaded.config.node.data_dir)?;
    }
    stderr::start_queue()
        .map_err(|error| Failure::internal(format!("cannot start the log writer: {error}")))?;
    let logging = logging::init(&loaded.config.log);
    let set_log_level = logging.map_err(|error| Failure::internal(error.to_string()))?;
    let config = &loaded.config;
    output.configuration_warnings(&loaded.warnings);
    // Fail on bad certificates or keys now, before a cluster is formed or joined.
    mqtt::check_files(config)?;
    watched_file::check::<AccessFile>(config)?;
    watched_file::check::<DeclarationsFile>(config)?;
    set_private_umask();
    allocator::tune(memory::for_quotas(config.node.max_memory));
    let open_files = process::raise_open_file_limit();
    tracing::debug!(?open_files, "open file limit set");
    if config.node.roles.is_core() {
        quorate_raft_store::reserve_descriptors();
    }
    let runtimes = NodeRuntimes::new(config.node.roles)?;
    let live_config = Arc::new(LiveConfig::new(sources, loaded, set_log_level));
    let result = runtimes
        .admin
        .block_on(serve(live_config, &runtimes, args.until_stdin_closes));
    runtimes.shutdown();
    Ok(result.map_err(problems::retry_if_disk_is_full)?)
}

/// A node that is started by hand in place of the service would take its ports, admit anonymous
/// clients, and leave a directory that later commands prefer to the service's.
fn check_not_beside_service(data_dir: &Path) -> Result<(), Failure> {
    let is_new_default = data_dir == Path::new(config::DEFAULT_DATA_DIR) && !data_dir.exists();
    if is_new_default && config::has_service() {
        return Err(Failure::usage(
            "this host's node is a systemd service; this command would start another, empty one",
            "run `systemctl start quorate`; for a separate node, pass --dir PATH",
        ));
    }
    Ok(())
}

/// Locks the data directory, starts all components and stops them again on exit. Runs in the admin
/// runtime, and so do its tasks unless they name another.
async fn serve(
    live_config: Arc<LiveConfig>,
    runtimes: &NodeRuntimes,
    until_stdin_closes: bool,
) -> Result<(), Problem> {
    let config = live_config.get().config.clone();
    let mut signals = Signals::new()?;
    let admin_tls = load_admin_tls(&config)?;
    let dir = DataDir::open(&config.node.data_dir)
        .map_err(|error| problems::from_data_dir_error(&error))?;
    // The disk may be full. The node takes the space back once it runs.
    resize_ballast(&dir, 0);
    let socket = AdminSocket::bind(&dir.path().join(ADMIN_SOCKET_FILE)).await;
    let socket = socket.map_err(|error| Problem::new(Code::Unavailable, error.to_string()))?;
    let listener = TcpListener::bind(config.admin.bind)
        .await
        .map_err(|error| {
            let address = config.admin.bind;
            Problem::new(
                Code::Unavailable,
                format!("the admin API cannot listen on {address}: {error}"),
            )
            .with_hint("stop the process that uses this port, or change admin.bind")
        })?;
    let pki = config.transport.pki().as_ref().map(pki::load).transpose();
    let pki = pki.map_err(|error| problems::from_pki_error(&error))?;
    let certificates = Certificates::new(admin_tls.clone(), pki.clone());
    // The broker starts last, but other components already need its metrics and its links to other
    // nodes (`peers`). Both handles start empty and are passed to the broker later.
    let metrics = BrokerMetricsHandle::new(&config);
    let peers = Peers::default();
    // Start fenced. `run_fencing` passes each change of the lease on to the broker.
    peers.set_lease(ServingLease::Expired);
    logging::name_tenants_with(peers.tenant_reader());
    let platform = Arc::new(OsPlatform::new(dir, config.transport.bind));
    let (cookie, replicant_secret) = derive_shared_keys(&config);
    let discovery = Discovery::start(
        &config,
        cookie.as_ref(),
        replicant_secret.as_ref(),
        &platform,
    );
    let declarations = declarations_file::load(&config).await;
    let components = Components {
        declarations,
        pki,
        cookie,
        replicant_secret,
        discovery: discovery.clone(),
        metrics: metrics.clone(),
        peers: peers.clone(),
        forwarding_threads: runtimes
            .forwarding
            .as_ref()
            .map(|runtime| runtime.handle().clone()),
        live_config: Arc::clone(&live_config),
    };
    let role_config = config.clone();
    let role = async move { start_role(&role_config, platform, components).await };
    let started = runtimes.cluster.spawn(role).await;
    let cluster = started.map_err(|panic| Problem::new(Code::Internal, panic.to_string()))??;
    if let Some(discovery) = &discovery {
        tokio::spawn(
            Arc::clone(discovery)
                .track_membership(cluster.clone())
                .boxed(),
        );
    }
    let local_node = Arc::new(LocalNode::new(
        cluster.clone(),
        Arc::clone(&live_config),
        metrics,
        discovery.clone(),
        certificates,
    ));
    watched_file::register::<AccessFile>(&local_node);
    watched_file::register::<DeclarationsFile>(&local_node);
    let service = admin::service(Arc::clone(&local_node));
    // Boxed tasks share one copy of tokio's task code.
    let mut tasks = JoinSet::new();
    tasks.spawn(admin::follow_config(Arc::clone(&local_node)).boxed());
    tasks.spawn(watched_file::watch::<AccessFile>(Arc::clone(&local_node)).boxed());
    tasks.spawn(watched_file::watch::<DeclarationsFile>(Arc::clone(&local_node)).boxed());
    tasks.spawn(watched_file::record_absence::<DeclarationsFile>(Arc::clone(&local_node)).boxed());
    tasks.spawn(admin::watch_outbound_certificates(Arc::clone(&local_node)).boxed());
    tasks.spawn(admin::run_publish_audit(Arc::clone(&local_node)).boxed());
    let (stop_admin, admin_stopping) = watch::channel(false);
    if let Some(tls) = admin_tls.clone() {
        tokio::spawn(
            tls.reload_on_change(config.cluster.timeouts().file_reload)
                .boxed(),
        );
    }
    let max_connections = process::admin_connection_limit(process::open_file_limit());
    let unix = serve_unix(
        socket,
        service.clone(),
        max_connections,
        wait_for_stop(admin_stopping.clone()),
    );
    let tcp = serve_tcp(
        listener,
        admin_tls,
        service,
        max_connections,
        wait_for_stop(admin_stopping),
    );
    // Separate tasks, so that a flood of TCP connections cannot delay the Unix socket.
    let admin = futures::future::join(tokio::spawn(unix.boxed()), tokio::spawn(tcp.boxed()));
    tracing::info!(
        name = %config.node.name,
        transport = %config.transport.bind,
        admin = %config.admin.bind,
        "node started"
    );
    let mut services = Services::new(Arc::clone(&local_node), live_config, peers, runtimes);
    let result = tokio::select! {
        () = planned_stop(&mut signals, &local_node) => Ok(()),
        Ok(()) = stdin_eof(), if until_stdin_closes => Ok(()),
        // Completes only if the core or replicant hits a fatal error.
        failure = cluster.failed() => Err(Problem::new(Code::Internal, failure)),
        problem = services.run() => Err(problem),
    };
    tracing::info!("node stopping");
    tasks.abort_all();
    services.stop(result.is_ok()).await;
    stop_admin.send_replace(true);
    admin::flush_publish_audit(&local_node).await;
    if let Some(discovery) = discovery {
        discovery.shutdown().await;
    }
    cluster.shutdown().await;
    // Requests that are still running after the timeout are abandoned.
    let _ = tokio::time::timeout(ADMIN_SHUTDOWN_TIMEOUT, admin).await;
    result
}

/// Completes when the node has been signalled to stop, and may do so. It serves as usual meanwhile.
async fn planned_stop(signals: &mut Signals, node: &LocalNode) {
    handle_signals(signals, node).await;
    tokio::select! {
        () = admin::wait_until_safe_to_stop(node) => {}
        () = handle_signals(signals, node) => {}
    }
}

/// Reloads the configuration on SIGHUP. Returns on any other signal.
async fn handle_signals(signals: &mut Signals, node: &LocalNode) {
    while signals.next().await == SignalKind::hangup() {
        admin::reload_on_signal(node).await;
    }
}

pub(crate) fn load_admin_tls(config: &Config) -> Result<Option<ServerTls>, Problem> {
    let files = config.admin.cert.as_ref().zip(config.admin.key.as_ref());
    let tls = files.map(|(cert, key)| ServerTls::load(cert, key));
    tls.transpose().map_err(|error| {
        Problem::new(Code::Configuration, format!("admin API: {error}")).with_hint(
            "set admin.cert and admin.key to PEM files with a certificate and its private key",
        )
    })
}

/// What a core or replicant is built from, besides its configuration.
struct Components {
    declarations: Option<Arc<DeclaredObjects>>,
    /// Certificate, key and CAs from the operator's files, if the built-in CA is not used.
    pki: Option<Credentials>,
    cookie: Option<CookieKey>,
    replicant_secret: Option<CookieKey>,
    discovery: Option<Arc<Discovery>>,
    metrics: BrokerMetricsHandle,
    peers: Peers,
    forwarding_threads: Option<Handle>,
    live_config: Arc<LiveConfig>,
}

async fn start_role(
    config: &Config,
    platform: Arc<OsPlatform>,
    components: Components,
) -> Result<ClusterHandle, Problem> {
    // Bind the transport's UDP port and release it at once. A port conflict then fails the start
    // before a new node has written its name to the data directory.
    let port_check = platform.bind().map(drop);
    port_check.map_err(|error| problems::from_node_error(&NodeError::Socket(error)))?;
    if config.node.roles == Roles::Replicant {
        let settings = replicant_settings(config, components)?;
        let node = Replicant::start(settings, Arc::clone(&platform) as _);
        let node = node.map_err(|error| problems::from_replicant_error(&error))?;
        let space = platform.disk_space();
        if space.is_some_and(|space| space.free > 2 * REPLICANT_BALLAST_BYTES) {
            resize_ballast(platform.dir(), REPLICANT_BALLAST_BYTES);
        }
        return Ok(ClusterHandle::Replicant(node));
    }
    let observer = Arc::new(BrokerObserver::new(components.peers.clone()));
    let settings = core_settings(config, components);
    let forms_no_cluster = matches!(settings.bootstrap_mode, BootstrapMode::Manual);
    let node = CoreNode::start(settings, platform, Arc::new(SystemClock), observer).await;
    let node = node.map_err(|error| problems::from_node_error(&error))?;
    if forms_no_cluster && node.phase() == Phase::Idle {
        tracing::warn!("{}", problems::LOST_DATA);
    }
    Ok(ClusterHandle::Core(node))
}

fn resize_ballast(dir: &DataDir, bytes: u64) {
    if let Err(error) = dir.resize_ballast(bytes) {
        tracing::warn!(%error, "cannot adjust the reserved disk space");
    }
}

/// Returns the keys of the cookie and of the replicant secret.
fn derive_shared_keys(config: &Config) -> (Option<CookieKey>, Option<CookieKey>) {
    let cluster_name = config.cluster.name.as_str();
    let cookie = config.node.cookie.as_ref();
    let secret = config.node.replicant_secret.as_ref();
    (
        cookie.map(|cookie| CookieKey::derive(cookie.reveal(), cluster_name)),
        secret.map(|secret| CookieKey::derive_for_replicants(secret.reveal(), cluster_name)),
    )
}

/// Returns the supported protocol versions. In debug builds, tests can override them with
/// `SPEAK_QUORATE_PROTOCOL` to simulate other releases.
fn supported_protocols() -> ProtocolRange {
    #[cfg(debug_assertions)]
    if let Ok(Ok(version)) = std::env::var("SPEAK_QUORATE_PROTOCOL").map(|value| value.parse()) {
        return ProtocolRange {
            min: version,
            max: version,
        };
    }
    PROTOCOLS
}

fn transport_config(config: &Config) -> TransportConfig {
    let dial = config.transport.dial.iter();
    TransportConfig {
        protocols: supported_protocols(),
        timing: TransportTiming::new(&config.cluster.timeouts()),
        dial_overrides: dial
            .map(|(name, address)| (name.clone(), address.to_string()))
            .collect(),
        ..TransportConfig::default()
    }
}

fn problems_source(metrics: BrokerMetricsHandle) -> Arc<dyn Fn() -> Vec<String> + Send + Sync> {
    Arc::new(move || metrics.problems())
}

fn core_settings(config: &Config, components: Components) -> NodeSettings {
    let Components { metrics, peers, .. } = components;
    let storage = components.live_config.storage();
    let config_file = components.live_config.file();
    let was_in_cluster = config_file.is_some_and(|file| config::has_cluster_record(&file));
    let cluster = config.cluster.clone();
    NodeSettings {
        name: config.node.name.clone(),
        roles: config.node.roles,
        cookie: components.cookie,
        replicant_secret: components.replicant_secret,
        pki: components.pki,
        cluster_name: config.cluster.name.clone(),
        advertise: vec![config.transport.advertise.to_string()],
        version: member_version(),
        memory_limit: memory::for_quotas(config.node.max_memory),
        bootstrap_mode: match components.discovery {
            Some(discovery) => BootstrapMode::Discovery(discovery),
            // An empty cluster would be ready, and refuse the clients of the real one.
            None if was_in_cluster => BootstrapMode::Manual,
            // Without discovery, a core that is not in a cluster forms one of its own.
            None => BootstrapMode::SingleNode,
        },
        shards: config.sessions.shard_count(config.cluster.bootstrap_expect),
        shard_replicas: config.sessions.log_replicas,
        zone: config.node.zone.clone(),
        timing: config.cluster.timeouts(),
        transport: transport_config(config),
        environment: Environment {
            forwarding_threads: components.forwarding_threads,
            ..Environment::system(random_seed())
        },
        forward_handler: Arc::new(peers),
        broker_problems: problems_source(metrics.clone()),
        client_count: Arc::new(move || metrics.client_count()),
        declarations: components
            .declarations
            .map(|declared| declared as Arc<dyn Declarations>),
        adjust_config: Box::new(move |core| CoreConfig {
            storage: Arc::clone(&storage),
            cluster: cluster.clone(),
            release_free_memory: allocator::release_free_memory,
            threads: process::threads(),
            ..core
        }),
    }
}

fn replicant_settings(
    config: &Config,
    components: Components,
) -> Result<ReplicantSettings, Problem> {
    let Components { metrics, peers, .. } = components;
    let token = config.node.token.as_ref();
    let token = token.map(|token| token.reveal().parse()).transpose();
    let token = token.map_err(|error: TokenError| {
        let problem = Problem::new(Code::Configuration, format!("node.token: {error}"));
        problem.with_hint("create one on a core: quorate token create --role replicant")
    })?;
    Ok(ReplicantSettings {
        zone: config.node.zone.clone(),
        name: config.node.name.clone(),
        cluster_name: config.cluster.name.clone(),
        // Configuration validation ensures that a replicant has discovery; the fallback channel
        // never yields addresses.
        discovered_cores: components
            .discovery
            .map_or_else(|| watch::channel(None).1, |discovery| discovery.addresses()),
        advertise: vec![config.transport.advertise.to_string()],
        version: member_version(),
        memory_limit: memory::for_quotas(config.node.max_memory),
        cookie: components.cookie,
        replicant_secret: components.replicant_secret,
        token,
        pki: components.pki,
        timing: config.cluster.timeouts(),
        transport: transport_config(config),
        environment: Environment::system(random_seed()),
        hash_seed: random_seed(),
        observer: Arc::new(BrokerObserver::new(peers.clone())),
        forward_handler: Arc::new(peers),
        broker_problems: problems_source(metrics.clone()),
        client_count: Arc::new(move || metrics.client_count()),
    })
}

/// Completes when stdin reaches EOF. Uses a dedicated thread, because tokio's stdin would block
/// runtime shutdown.
async fn stdin_eof() -> Result<(), oneshot::error::RecvError> {
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 64];
        while matches!(std::io::stdin().read(&mut buffer), Ok(bytes_read) if bytes_read > 0) {}
        // The node may already have stopped.
        let _ = sender.send(());
    });
    closed.await
}

fn member_version() -> String {
    let suffix = if cfg!(feature = "kafka") {
        ""
    } else {
        NO_KAFKA_SUFFIX
    };
    format!("{}{suffix}", env!("CARGO_PKG_VERSION"))
}
