//! `quorate node start`: one node, in the foreground.

use std::future::Future;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::api::{Code, Problem};
use quorate_admin::{AdminService, AdminSocket, serve_tcp, serve_unix};
use quorate_broker::{Peers, ServingLease};
use quorate_conf::{ByteSize, Config, HumanDuration, Isolation, Loaded};
use quorate_core::{BacklogQuota, CoreConfig, SystemClock};
use quorate_core::{BootstrapMode, CoreNode, NodeError, NodeSettings, Platform};
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::rules::AutocleanPolicy;
use quorate_replicant::{Replicant, ReplicantSettings};
use quorate_transport::{
    CookieKey, Credentials, Environment, PROTOCOLS, ProtocolRange, TokenError, TransportConfig,
};
use quorate_wiring::{BrokerObserver, ClusterHandle, fence, send_away};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

use crate::cli::{Failure, Output, SOCKET, StartArgs};
use crate::control::NodeControl;
use crate::data_dir::{DataDir, keep_new_files_private};
use crate::discovery::Discovery;
use crate::machine::Machine;
use crate::mqtt::BrokerMetrics;
use crate::replicant_control::ReplicantControl;
use crate::{config, logging, mqtt, pki, problems, process};

/// How long the admin API may take to answer what it is asked when it stops.
const ADMIN_PATIENCE: Duration = Duration::from_secs(8);

/// Runs the node, and returns when a signal ends it.
pub(crate) fn run(args: &StartArgs, output: &Output) -> Result<(), Failure> {
    let loaded = config::load(args.config.as_deref(), &args.set, args.dir.as_deref())?;
    let logging = logging::init(&loaded.config.log);
    logging.map_err(|error| Failure::internal(error.to_string()))?;
    let Loaded {
        config, warnings, ..
    } = loaded;
    output.configuration_warnings(&warnings);
    // Before there is a cluster that cannot be served.
    mqtt::check_files(&config)?;
    keep_new_files_private();
    process::return_freed_memory();
    let open_files = process::raise_open_files();
    tracing::debug!(
        ?open_files,
        "the most files that this process may have open"
    );
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::internal(format!("no runtime: {error}")))?;
    let result = runtime.block_on(serve(config, args.until_stdin_closes));
    // A read of standard input cannot be given up; nobody waits for it.
    runtime.shutdown_background();
    Ok(result?)
}

/// From the locked directory to the last task's end.
async fn serve(config: Config, until_stdin_closes: bool) -> Result<(), Problem> {
    let stop = stop_signal(until_stdin_closes)?;
    let dir =
        DataDir::open(&config.node.data_dir).map_err(|error| problems::of_data_dir(&error))?;
    let socket = AdminSocket::bind(&dir.path().join(SOCKET)).await;
    let socket = socket.map_err(|error| Problem::new(Code::Unavailable, error.to_string()))?;
    let listener = TcpListener::bind(config.admin.bind)
        .await
        .map_err(|error| {
            let at = config.admin.bind;
            Problem::new(
                Code::Unavailable,
                format!("the admin API cannot listen on {at}: {error}"),
            )
            .with_hint("another process has that port: set admin.bind, or stop it")
        })?;
    let pki = config.transport.pki.as_ref().map(pki::load).transpose();
    let pki = pki.map_err(|error| problems::of_pki(&error))?;
    let metrics = BrokerMetrics::default();
    let neighbours = Peers::default();
    let machine = Arc::new(Machine::new(dir, config.transport.bind));
    let cookie = cookie(&config);
    let discovery = Discovery::start(&config, cookie.as_ref(), &machine);
    let parts = Parts {
        machine,
        pki,
        cookie,
        discovery: discovery.clone(),
        metrics: metrics.clone(),
        neighbours: neighbours.clone(),
    };
    let (member, control) = start_member(&config, parts).await?;
    if let Some(discovery) = &discovery {
        tokio::spawn(Arc::clone(discovery).follow(member.clone()));
    }
    let (stop_admin, stopping) = watch::channel(false);
    let unix = serve_unix(socket, Arc::clone(&control), stopped(stopping.clone()));
    let tcp = serve_tcp(listener, control, stopped(stopping));
    let admin = tokio::spawn(async { tokio::join!(unix, tcp).1 });
    tracing::info!(
        name = %config.node.name,
        transport = %config.transport.bind,
        admin = %config.admin.bind,
        "the node runs"
    );
    let (stop_mqtt, mqtt_stopping) = watch::channel(false);
    // Until it is known that the node may serve.
    neighbours.serve(ServingLease::Over);
    let goes_on = config.cluster.isolation == Isolation::Serve;
    tokio::spawn(fence(member.clone(), neighbours.clone(), goes_on));
    let grace = config.cluster.isolation_grace.get();
    tokio::spawn(send_away(member.clone(), neighbours.clone(), grace));
    let mqtt = mqtt::serve(
        config.clone(),
        member.clone(),
        neighbours,
        metrics,
        stopped(mqtt_stopping),
    );
    let mut mqtt = tokio::spawn(mqtt);
    let result = tokio::select! {
        () = stop => Ok(()),
        failure = member.failed() => Err(Problem::new(Code::Internal, failure)),
        ended = &mut mqtt => Err(mqtt::why_it_ended(ended)),
    };
    tracing::info!("the node stops");
    if !mqtt.is_finished() {
        stop_mqtt.send_replace(true);
        if let Ok(Err(problem)) = mqtt.await {
            tracing::warn!(problem = %problem.error, "MQTT clients were not seen off");
        }
    }
    stop_admin.send_replace(true);
    if let Some(discovery) = discovery {
        discovery.shutdown().await;
    }
    member.shutdown().await;
    // Whatever it still answers is not worth more than that.
    let _ = tokio::time::timeout(ADMIN_PATIENCE, admin).await;
    result
}

/// What a node is made of, beside its configuration.
struct Parts {
    machine: Arc<Machine>,
    pki: Option<Credentials>,
    cookie: Option<CookieKey>,
    discovery: Option<Arc<Discovery>>,
    metrics: BrokerMetrics,
    neighbours: Peers,
}

/// The node in its role, and what the admin API can ask of it.
async fn start_member(
    config: &Config,
    parts: Parts,
) -> Result<(ClusterHandle, Arc<dyn AdminService>), Problem> {
    let machine = Arc::clone(&parts.machine);
    // A port that is taken shows before a first start has chosen a name.
    let free = machine.bind().map(drop);
    free.map_err(|error| problems::of_node(&NodeError::Socket(error)))?;
    let (conf, metrics) = (config.clone(), parts.metrics.clone());
    let discovery = parts.discovery.clone();
    if config.node.roles == Roles::Replicant {
        let settings = replicant_settings(config, parts)?;
        let node = Replicant::start(settings, machine);
        let node = node.map_err(|error| problems::of_replicant(&error))?;
        let control = ReplicantControl::new(node.clone(), conf, metrics, discovery);
        return Ok((ClusterHandle::Replicant(node), Arc::new(control)));
    }
    let heeding = Arc::new(BrokerObserver::new(parts.neighbours.clone()));
    let settings = core_settings(config, parts);
    let node = CoreNode::start(settings, machine, Arc::new(SystemClock), heeding).await;
    let node = node.map_err(|error| problems::of_node(&error))?;
    let control = NodeControl::new(node.clone(), conf, metrics, discovery);
    Ok((ClusterHandle::Core(node), Arc::new(control)))
}

fn cookie(config: &Config) -> Option<CookieKey> {
    let cookie = config.node.cookie.as_ref()?;
    Some(CookieKey::derive(
        cookie.reveal(),
        config.cluster.name.as_str(),
    ))
}

/// Tests of a debug build start nodes of versions that do not exist.
fn protocols() -> ProtocolRange {
    #[cfg(debug_assertions)]
    if let Ok(Ok(only)) = std::env::var("SPEAK_QUORATE_PROTOCOL").map(|it| it.parse()) {
        return ProtocolRange {
            min: only,
            max: only,
        };
    }
    PROTOCOLS
}

fn transport_config(config: &Config) -> TransportConfig {
    let dial = config.transport.dial.iter();
    TransportConfig {
        protocols: protocols(),
        dial: dial
            .map(|(name, address)| (name.clone(), address.to_string()))
            .collect(),
        ..TransportConfig::default()
    }
}

/// Spreads the retries of nodes that failed together.
fn seed(machine: &Machine) -> u64 {
    (machine.random() >> 64) as u64
}

/// Few enough that each gets much at a time, and enough that no core has to lead all of them.
const SHARDS: u8 = 4;

fn core_settings(config: &Config, parts: Parts) -> NodeSettings {
    let Parts {
        machine,
        metrics,
        neighbours,
        ..
    } = parts;
    let max_log_bytes = config.sessions.max_log_bytes.bytes();
    let max_message_age = config.sessions.max_message_age.map(HumanDuration::get);
    let most_waiting = BacklogQuota {
        messages: config.sessions.max_backlog_messages.map(u64::from),
        bytes: config.sessions.max_backlog_bytes.map(ByteSize::bytes),
    };
    let min_free_disk = config.sessions.min_free_disk.bytes();
    let millis = |time: HumanDuration| time.get().as_millis() as u64;
    let autoclean = AutocleanPolicy {
        replicants_ms: config.cluster.autoclean.map(millis),
        cores_ms: config.cluster.autoclean_cores.map(millis),
    };
    NodeSettings {
        name: config.node.name.clone(),
        roles: config.node.roles,
        cookie: parts.cookie,
        pki: parts.pki,
        cluster_name: config.cluster.name.clone(),
        advertise: vec![config.transport.advertise.to_string()],
        version: env!("CARGO_PKG_VERSION").to_owned(),
        beginning: match parts.discovery {
            Some(discovery) => BootstrapMode::Together(discovery),
            None => BootstrapMode::Alone,
        },
        shards: SHARDS,
        timing: config.cluster.timing.values(),
        transport: transport_config(config),
        environment: Environment::system(seed(&machine)),
        courier: Arc::new(neighbours),
        clients: Arc::new(move || metrics.clients()),
        planted: crate::planted::planted(),
        tune: Box::new(move |core| CoreConfig {
            max_log_bytes: Some(max_log_bytes),
            max_message_age,
            most_waiting,
            min_free_disk: Some(min_free_disk),
            autoclean,
            ..core
        }),
    }
}

fn replicant_settings(config: &Config, parts: Parts) -> Result<ReplicantSettings, Problem> {
    let Parts {
        machine,
        metrics,
        neighbours,
        ..
    } = parts;
    let token = config.node.token.as_ref();
    let token = token.map(|token| token.reveal().parse()).transpose();
    let token = token.map_err(|error: TokenError| {
        let problem = Problem::new(Code::Configuration, format!("node.token: {error}"));
        problem.with_hint("make one on a core: quorate token create --role replicant")
    })?;
    Ok(ReplicantSettings {
        name: config.node.name.clone(),
        cluster_name: config.cluster.name.clone(),
        // Without a search, it is told nothing; the configuration was checked for that.
        places: parts
            .discovery
            .map_or_else(|| watch::channel(None).1, |discovery| discovery.places()),
        advertise: vec![config.transport.advertise.to_string()],
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cookie: parts.cookie,
        token,
        pki: parts.pki,
        timing: config.cluster.timing.values(),
        transport: transport_config(config),
        environment: Environment::system(seed(&machine)),
        hash_seed: seed(&machine),
        heed: Arc::new(BrokerObserver::new(neighbours.clone())),
        courier: Arc::new(neighbours),
        clients: Arc::new(move || metrics.clients()),
    })
}

/// SIGINT and SIGTERM; and the end of standard input, where a parent process
/// holds it.
fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()>, Problem> {
    let unheard = |error| Problem::new(Code::Internal, format!("no signals are heard: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(unheard)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(unheard)?;
    let mut hang_up = signal(SignalKind::hangup()).map_err(unheard)?;
    let closed = until_stdin_closes.then(stdin_closes);
    Ok(async move {
        let closed = async {
            if let Some(closed) = closed
                && closed.await.is_ok()
            {
                return;
            }
            // Nobody holds it, or the reading thread is gone; signals remain.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hang_up.recv() => {}
            () = closed => {}
        }
    })
}

/// A thread of its own: tokio's standard input would hold up the shutdown.
fn stdin_closes() -> oneshot::Receiver<()> {
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 64];
        while matches!(std::io::stdin().read(&mut buffer), Ok(read) if read > 0) {}
        // The node may have stopped before.
        let _ = sender.send(());
    });
    closed
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // A closed channel means that the node is gone.
    let _ = stop.wait_for(|is_stopping| *is_stopping).await;
}
