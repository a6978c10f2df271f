//! What each process of the full-cluster scenario runs: a core or a replicant, plus its broker if
//! it serves clients. The broker's reactors are stepped from one task instead of running on their
//! own threads, which keeps the run deterministic.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_broker::{Peers, ServingLease, SteppedBroker};
use quorate_core::{CoreNode, JoinOptions, Phase};
use quorate_model::ids::Timestamp;
use quorate_wiring::{
    ClusterControlPlane, ClusterHandle, evict_clients_when_isolated, run_fencing,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::machine::initial_endpoint;
use crate::engine::driver::Host;
use crate::engine::runtime::NodeContext;
use crate::scenarios::full_cluster::observer::Observer;
use crate::scenarios::full_cluster::{Process, connectors, feed_lag, operator, settings};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum delay between two turns of a reactor. Simulates scheduling on a busy machine.
const MAX_TURN_DELAY_MS: u64 = 6;
/// A leaving core lets the objects fill first, so that their shard has something to move.
const OBJECT_FILL_TIME: Duration = Duration::from_secs(2);
/// How long a stopping node waits for its broker to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the node, and returns its error if it fails.
pub(super) async fn run_node(process: Arc<Process>) -> String {
    let peers = Peers::default();
    let handle = match start(&process, &peers).await {
        Ok(handle) => handle,
        Err(error) => return error,
    };
    process.machine.set_node(handle.clone());
    let failure = tokio::select! {
        biased;
        failure = handle.failed() => Some(failure),
        result = serve(&process, handle.clone(), peers) => result.err(),
    };
    if let Some(failure) = failure {
        return failure;
    }
    // The state of a node that is shutting down must not be sampled.
    process.machine.forget_process();
    handle.shutdown().await;
    process.log(String::from("has stopped"));
    // The driver restarts the machine when the fault ends.
    std::future::pending().await
}

/// Returns when the node has been asked to stop and its broker, if it has one, has drained.
async fn serve(process: &Arc<Process>, handle: ClusterHandle, peers: Peers) -> Result<(), String> {
    if !process.machine.roles.is_replicant() {
        while !process.machine.is_stopping() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        return Ok(());
    }
    peers.set_lease(ServingLease::Expired);
    let serve_when_isolated = false;
    quorate_core::spawn(run_fencing(
        handle.clone(),
        peers.clone(),
        serve_when_isolated,
    ));
    if let Some(grace) = process.world.plan.isolation_grace {
        let eviction = evict_clients_when_isolated(handle.clone(), peers.clone(), grace);
        quorate_core::spawn(eviction);
    }
    let id = process.machine.id;
    let world = Arc::clone(&process.world);
    quorate_core::spawn(feed_lag::add_routes(handle.clone(), id, world));
    run_broker(process, handle, peers).await
}

async fn start(process: &Arc<Process>, peers: &Peers) -> Result<ClusterHandle, String> {
    if !process.machine.roles.is_core() {
        let node = process.start_replicant(settings::replicant(process, peers))?;
        return Ok(ClusterHandle::Replicant(node));
    }
    operator::restore_if_requested(process)?;
    let settings = settings::core(process, peers);
    let observer = Arc::new(Observer::new(Arc::clone(process), peers.clone()));
    let node = process.start_core(settings, observer).await?;
    quorate_core::spawn(join(node.clone(), Arc::clone(process)));
    if process.world.plan.leaving_core == Some(process.machine.id) {
        quorate_core::spawn(leave(node.clone(), process.world.plan.cores));
    }
    connectors::serve_queries(&node, process);
    operator::serve_jobs(node.clone(), process);
    if !process.world.plan.resizes.is_empty() {
        quorate_core::spawn(operator::resize_log(node.clone(), Arc::clone(process)));
    }
    Ok(ClusterHandle::Core(node))
}

/// As in production, the broker starts only once the node holds a lease.
async fn run_broker(
    process: &Arc<Process>,
    handle: ClusterHandle,
    peers: Peers,
) -> Result<(), String> {
    while peers.is_fenced() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let (control_plane, proposer_task) = ClusterControlPlane::new(handle.clone());
    let proposer = quorate_core::spawn(proposer_task);
    let config = settings::broker(process);
    let broker = SteppedBroker::start(config, control_plane, peers.clone(), wall_now);
    let mut broker = broker.map_err(|error| error.to_string())?;
    process.machine.start_listening();
    let mut workers = connectors::start_workers(process, &handle, &broker.admin());
    let mut stopping_workers: Vec<JoinHandle<()>> = Vec::new();
    let mut drain_deadline: Option<Instant> = None;
    while drain_deadline.is_none_or(|deadline| Instant::now() < deadline && !broker.is_drained()) {
        if drain_deadline.is_none() && process.machine.is_stopping() {
            // As in production, the workers stop first: a source needs the broker for its batch.
            while let Some(workers) = workers.pop() {
                stopping_workers.push(quorate_core::spawn(async move { workers.stop().await }));
            }
            if stopping_workers.iter().all(JoinHandle::is_finished) {
                broker.start_draining();
                drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT);
            }
        }
        process.machine.set_serving(!peers.is_fenced());
        step_broker(process, &mut broker).map_err(|error| error.to_string())?;
        let delay_ms = process
            .context
            .with_rng(|rng| rng.between(1, MAX_TURN_DELAY_MS));
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let steps = &process.machine.counters.broker_steps;
        steps.fetch_add(1, Ordering::Relaxed);
    }
    proposer.abort();
    Ok(())
}

/// Accepts pending connections and runs one turn of each reactor, starting with a random one.
fn step_broker(process: &Process, broker: &mut SteppedBroker) -> io::Result<()> {
    while let Some(incoming) = process.machine.accept() {
        broker.accept(incoming.listener, incoming.stream, incoming.user)?;
    }
    let count = broker.reactor_count();
    let first = process.context.with_rng(|rng| rng.below(count as u64)) as usize;
    (0..count).try_for_each(|offset| broker.turn((first + offset) % count))
}

/// Makes a core that is not yet a member join the cluster through machine 1.
async fn join(node: CoreNode, process: Arc<Process>) {
    let world = &process.world;
    while world.plan.is_late_core(process.machine.id)
        && !world.state.has_load_started.load(Ordering::Relaxed)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while node.phase() != Phase::Member {
        if node.phase() == Phase::Idle {
            let options = JoinOptions {
                core: initial_endpoint(1),
                // The cookie admits the node.
                token: None,
                may_wipe: true,
            };
            // The loop retries on failure.
            let _ = node.join(options).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes the core leave once the cluster has grown to `cores` voters.
async fn leave(node: CoreNode, cores: u64) {
    let voters = || node.core().map_or(0, |core| core.metrics().voters.len());
    while (voters() as u64) < cores {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tokio::time::sleep(OBJECT_FILL_TIME).await;
    while node.phase() != Phase::Removed {
        if node.phase() == Phase::Member {
            // The loop retries on failure.
            let _ = node.leave().await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn wall_now() -> Timestamp {
    NodeContext::current().wall_now()
}
