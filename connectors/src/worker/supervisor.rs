//! Keeps this node's workers in line with the catalog and the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::access::Tenants;
use quorate_model::ids::{Incarnation, NodeId, ObjectId, TenantId, Timestamp};
use quorate_model::object::{
    ConnectorPlacement, Object, ObjectKind, ObjectSpec, Options, SchemaRegistry,
};
use quorate_model::stable_hash::stable_hash;
use quorate_model::state::view::ClusterView;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::host::Host;
use super::retry::{MAX_ERROR_BYTES, Retrier, State, Status, sanitize, within};
use super::roll_call;
use super::sink::{self, Births, SinkReader, Turns};
use super::sink_log::SinkLog;
use super::source::SourceWorker;
use crate::contract::{Opener, Unavailable};
use crate::definition;
use crate::edit;
use crate::local_broker::LocalBroker;
use crate::settings::{Context, MAX_BACKOFF, Share};
use crate::sockets::Sockets;
use crate::sparkplug::is_decoded_by;
use crate::tenancy::Tenancy;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Lets the connector's previous node stop its worker first, which avoids duplicates.
const TAKEOVER_DELAY: Duration = Duration::from_millis(1_250);
/// A younger connector has not run on another node.
const NEW_CONNECTOR_AGE_MS: u64 = 2_000;
/// A worker that is to stop is aborted after this time. That only repeats messages.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// A move that has not happened this long after it was announced has failed.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(6);
const RECONCILE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const CONNECTION_TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The workers of one node.
pub struct Workers {
    shared: Arc<Shared>,
    shutdown: CancellationToken,
    closed: CancellationToken,
    /// A worker that is to stop stays here until it has done so.
    by_id: Mutex<BTreeMap<ObjectId, Worker>>,
    /// Never locked before `by_id`.
    arrivals: Mutex<BTreeMap<ObjectId, Arrival>>,
}

/// A partition of a failing sink that is about to move to this node.
struct Arrival {
    object: Object,
    status: Status,
    deadline: Instant,
}

struct Shared {
    host: Arc<dyn Host>,
    opener: Box<dyn Opener>,
    log: SinkLog,
    sockets: Sockets,
    turns: Turns,
}

/// A worker is restarted when any of this changes.
#[derive(Clone)]
struct Assignment {
    /// Has the ID of the partition.
    object: Object,
    share: Share,
    tenancy: Tenancy,
    cluster_id: String,
    cluster_version: u16,
    /// A new incarnation may follow a recovery, which can have rolled the connector back.
    incarnation: Incarnation,
    /// Has the versions that `object` names. Those never change, so this is not compared.
    schemas: SchemaRegistry,
}

impl PartialEq for Assignment {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            object,
            share,
            tenancy,
            cluster_id,
            cluster_version,
            incarnation,
            schemas: _,
        } = self;
        let is_same_object = object.id == other.object.id
            && object.created == other.object.created
            && object.spec.is_equivalent_to(&other.object.spec);
        is_same_object
            && *share == other.share
            && *tenancy == other.tenancy
            && *cluster_id == other.cluster_id
            && *cluster_version == other.cluster_version
            && *incarnation == other.incarnation
    }
}

/// Since when this node has run a connector with its present Kafka topic, if any. The catalog does
/// not have the time of an edit.
#[derive(Clone, Copy)]
enum TopicSince {
    Arrival(Timestamp),
    Edit(Timestamp),
}

impl TopicSince {
    /// The time from which a source reads a topic in which it has no position yet.
    const fn origin(self, created: Timestamp, stored_position: &str) -> Timestamp {
        match self {
            Self::Arrival(_) if stored_position.is_empty() => created,
            Self::Arrival(time) | Self::Edit(time) => time,
        }
    }
}

struct Worker {
    assignment: Assignment,
    topic_since: TopicSince,
    status: Arc<Mutex<Status>>,
    stop: CancellationToken,
    /// Set once the previous worker has stopped, so that `status` is this one's.
    has_started: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Workers {
    /// The workers open at most `max_sockets` connections together.
    pub fn start(host: Arc<dyn Host>, opener: Box<dyn Opener>, max_sockets: usize) -> Arc<Self> {
        let shared = Shared {
            log: SinkLog::new(Arc::clone(&host)),
            host,
            opener,
            sockets: Sockets::new(max_sockets),
            turns: Turns::default(),
        };
        let workers = Arc::new(Self {
            shared: Arc::new(shared),
            shutdown: CancellationToken::new(),
            closed: CancellationToken::new(),
            by_id: Mutex::default(),
            arrivals: Mutex::default(),
        });
        let supervisor = Box::pin(Arc::clone(&workers).supervise());
        // Detached: it ends with `close`, or with the host's runtime.
        workers.shared.host.spawn(supervisor);
        workers
    }

    async fn supervise(self: Arc<Self>) {
        let reviews = async {
            loop {
                self.review();
                sleep(REVIEW_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.closed.cancelled() => {}
            () = reviews => {}
            never = self.shared.log.run() => never,
        }
    }

    /// Stops all workers for good, after they have committed their progress.
    pub async fn stop(&self) {
        self.shutdown.cancel();
        let workers = std::mem::take(&mut *self.by_id.lock());
        join_all(workers.into_values().map(|worker| worker.task)).await;
    }

    /// Follows [`Self::stop`], and drops the checkpoints that are still uncommitted.
    pub fn close(&self) {
        self.closed.cancel();
    }

    pub fn statuses(&self) -> Vec<(Object, Status)> {
        let workers = self.by_id.lock();
        let active = workers
            .values()
            .filter(|worker| !worker.stop.is_cancelled());
        active
            .map(|worker| {
                (
                    worker.assignment.object.clone(),
                    worker.status.lock().clone(),
                )
            })
            .collect()
    }

    /// If this partition moves here soon, its worker starts with `status`.
    pub fn inherit(&self, object: Object, status: Status) {
        let arrival = Arrival {
            object,
            status,
            deadline: Instant::now() + ARRIVAL_TIMEOUT,
        };
        self.arrivals.lock().insert(arrival.object.id, arrival);
    }

    /// The inherited statuses whose workers have yet to start.
    pub fn arrivals(&self) -> Vec<(Object, Status)> {
        let arrivals = self.arrivals.lock();
        arrivals
            .values()
            .map(|arrival| (arrival.object.clone(), arrival.status.clone()))
            .collect()
    }

    /// How many messages each of this node's workers of `sink` has delivered.
    pub fn deliveries(&self, sink: ObjectId) -> Vec<(ObjectId, u64)> {
        let mut deliveries = Vec::new();
        for (partition, worker) in self.by_id.lock().iter() {
            if partition.object() == sink && !worker.stop.is_cancelled() {
                deliveries.push((*partition, worker.status.lock().delivered));
            }
        }
        deliveries
    }

    /// Puts the view into effect at once, and waits briefly until the connector has connected, failed
    /// or stopped.
    pub async fn reconcile(&self, id: ObjectId) {
        self.review();
        let is_reconciled = || {
            let workers = self.by_id.lock();
            let mut own = workers
                .iter()
                .filter(|(partition, _)| partition.object() == id);
            own.all(|(_, worker)| worker.is_reconciled())
        };
        let reconciled = async {
            while !is_reconciled() {
                sleep(RECONCILE_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(RECONCILE_TIMEOUT, reconciled).await;
    }

    /// Connects with a sealed spec of `tenant`, and sends no message.
    pub async fn test_connection(
        &self,
        tenant: TenantId,
        spec: &ObjectSpec,
        secrets: &Options,
    ) -> Result<(), String> {
        let mut tenancy = Tenancy::of(tenant, &Tenants::default());
        let host = &self.shared.host;
        host.view(&mut |view| tenancy = Tenancy::of(tenant, view.policy().tenants()));
        let attempt = async {
            let sockets = self.shared.sockets.of_tenant(tenancy.id);
            let context = Context::for_connection_test(tenancy, sockets);
            let settings = definition::load(spec, secrets, context)?;
            let opener = &*self.shared.opener;
            if spec.kind() == ObjectKind::Sink {
                opener.open_sink(&settings)?.connect().await
            } else {
                let mut source = opener.open_source(&settings, String::new())?.await?;
                source.close(false).await
            }
        };
        let result = within(CONNECTION_TEST_TIMEOUT, attempt).await;
        result.map_err(|error| sanitize(&error.reason, secrets, MAX_ERROR_BYTES))
    }

    fn review(&self) {
        let mut workers = self.by_id.lock();
        let now = Instant::now();
        self.arrivals
            .lock()
            .retain(|_, arrival| now < arrival.deadline);
        let assignments = self.assignments();
        for (id, worker) in workers.iter() {
            if assignments.get(id) != Some(&worker.assignment) {
                worker.stop.cancel();
            }
        }
        for (id, assignment) in assignments {
            let worker = match workers.remove(&id) {
                Some(worker) if !worker.stop.is_cancelled() => worker,
                previous => self.start_worker(assignment, previous),
            };
            workers.insert(id, worker);
        }
        // A worker that has panicked is thus started again.
        workers.retain(|_, worker| !worker.task.is_finished());
    }

    /// A node without a lease may be cut off, and must not compete with its successor.
    fn assignments(&self) -> BTreeMap<ObjectId, Assignment> {
        let mut assignments = BTreeMap::new();
        let mut placement = None;
        if self.shared.host.has_lease() && !self.shutdown.is_cancelled() {
            self.shared
                .host
                .view(&mut |view| placement = Placement::of(view));
        }
        let Some(placement) = placement else {
            return assignments;
        };
        for partition in placement.connectors.catalog().connector_partitions() {
            let object = &partition.object;
            if partition.is_served()
                && placement.connectors.node_of(object) == Some(placement.local_node)
            {
                let assignment = Assignment {
                    share: Share::of(partition),
                    tenancy: Tenancy::of(object.name.tenant(), &placement.tenants),
                    object: object.clone(),
                    cluster_id: placement.cluster_id.clone(),
                    cluster_version: placement.cluster_version,
                    incarnation: placement.incarnation,
                    schemas: placement.connectors.catalog().schemas().clone(),
                };
                assignments.insert(object.id, assignment);
            }
        }
        assignments
    }

    fn start_worker(&self, assignment: Assignment, previous: Option<Worker>) -> Worker {
        let arrival = self.arrivals.lock().remove(&assignment.object.id);
        let status = match (&previous, arrival) {
            (Some(worker), _) => Arc::clone(&worker.status),
            (None, Some(arrival)) => Arc::new(Mutex::new(arrival.status)),
            (None, None) => Arc::default(),
        };
        let now = self.shared.host.cluster_time();
        let spec = &assignment.object.spec;
        let topic_since = match &previous {
            Some(worker) if edit::forgets_offsets(&worker.assignment.object.spec, spec) => {
                TopicSince::Edit(now)
            }
            Some(worker) => worker.topic_since,
            None => TopicSince::Arrival(now),
        };
        let stop = self.shutdown.child_token();
        let has_started = Arc::default();
        let task = Task {
            shared: Arc::clone(&self.shared),
            assignment: assignment.clone(),
            topic_since,
            status: Arc::clone(&status),
            stop: stop.clone(),
            has_started: Arc::clone(&has_started),
        };
        let previous = previous.map(|worker| worker.task);
        let task = self.shared.host.spawn(Box::pin(task.run(previous)));
        Worker {
            assignment,
            topic_since,
            status,
            stop,
            has_started,
            task,
        }
    }
}

impl Worker {
    fn is_reconciled(&self) -> bool {
        if self.stop.is_cancelled() {
            return self.task.is_finished();
        }
        self.has_started.load(Ordering::Acquire) && self.status.lock().state != State::Starting
    }
}

/// A copy of what the assignment depends on, so that the view is locked only briefly.
struct Placement {
    connectors: ConnectorPlacement,
    tenants: Tenants,
    local_node: NodeId,
    incarnation: Incarnation,
    cluster_id: String,
    cluster_version: u16,
}

impl Placement {
    /// `None` if there is nothing to assign, or this node is not a member.
    fn of(view: &ClusterView) -> Option<Self> {
        view.catalog().connectors().next()?;
        let member = view.member(view.local_node()?)?;
        Some(Self {
            connectors: view.connector_placement(),
            tenants: view.policy().tenants().clone(),
            local_node: member.id,
            incarnation: member.incarnation,
            cluster_id: view.cluster()?.id.to_string(),
            cluster_version: view.cluster_version(),
        })
    }
}

struct Task {
    shared: Arc<Shared>,
    assignment: Assignment,
    topic_since: TopicSince,
    status: Arc<Mutex<Status>>,
    stop: CancellationToken,
    has_started: Arc<AtomicBool>,
}

impl Task {
    /// `previous` is the task of the connector's previous worker on this node.
    async fn run(self, previous: Option<JoinHandle<()>>) {
        let object = &self.assignment.object;
        let age_ms = self.shared.host.cluster_time().millis_since(object.created);
        if let Some(previous) = previous {
            // A panic has been reported already.
            let _ = previous.await;
            self.status.lock().is_inherited = false;
        } else if age_ms > NEW_CONNECTOR_AGE_MS {
            let delay = TAKEOVER_DELAY.max(self.status.lock().retry_after);
            self.stop.run_until_cancelled(sleep(delay)).await;
        }
        let connector = object.spec.connector();
        let is_paused = connector.is_some_and(|connector| connector.is_paused)
            || !self.assignment.tenancy.is_active;
        let is_inherited = self.status.lock().is_inherited;
        if is_paused {
            self.status.lock().state = State::Paused;
        } else if !is_inherited {
            self.status.lock().state = State::Starting;
        }
        self.has_started.store(true, Ordering::Release);
        if is_paused {
            self.stop.run_until_cancelled(self.stay_paused()).await;
            return;
        }
        let overdue = async {
            self.stop.cancelled().await;
            sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            () = self.work_until_stopped() => {}
            () = overdue => {}
        }
    }

    async fn stay_paused(&self) -> ! {
        let sink = &self.assignment.object;
        let needs_births = self.assignment.tenancy.is_active && is_decoded_by(&sink.spec);
        match self.shared.host.births() {
            Some(store) if needs_births => {
                let births = Births::new(self.assignment.share);
                Box::pin(births.follow(store, &self.shared.log, sink)).await
            }
            _ => std::future::pending().await,
        }
    }

    async fn work_until_stopped(&self) {
        let object = &self.assignment.object;
        let name = self.assignment.tenancy.full_name(object.name.plain());
        let label = format!("{} {name}", object.spec.kind());
        if let Some(warning) = edit::warning(&object.spec) {
            tracing::warn!("{label}: {warning}");
        }
        let host = Arc::clone(&self.shared.host);
        let mut retrier = Retrier::new(host, label, Arc::clone(&self.status), self.stop.clone());
        while !self.stop.is_cancelled() {
            if let Err(error) = self.work(&mut retrier).await {
                retrier.on_failure(error).await;
            }
        }
    }

    async fn work(&self, retrier: &mut Retrier) -> Result<(), Unavailable> {
        let Object {
            id,
            name,
            created,
            spec,
        } = &self.assignment.object;
        let host = &*self.shared.host;
        let secrets_version = spec
            .connector()
            .map_or(0, |connector| connector.secrets_version);
        let state = host.load_state(*id, secrets_version).await?;
        let broker: Arc<dyn LocalBroker> = Arc::<dyn Host>::clone(&self.shared.host);
        let origin = self.topic_since.origin(*created, &state.position);
        let age = Duration::from_millis(host.cluster_time().millis_since(origin));
        let context = Context {
            name: name.plain().to_owned(),
            tenancy: self.assignment.tenancy.clone(),
            fingerprint: stable_hash(created.get(), format!("{}/{name}", id.object()).as_bytes()),
            origin: Instant::now().checked_sub(age),
            share: self.assignment.share,
            cluster_id: self.assignment.cluster_id.clone(),
            cluster_version: self.assignment.cluster_version,
            sockets: self.shared.sockets.of_tenant(self.assignment.tenancy.id),
            stop: self.stop.clone(),
            is_connection_test: false,
            broker: Some(broker),
            schemas: Some(self.assignment.schemas.clone()),
        };
        let settings = definition::load(spec, &state.secrets, context)?;
        retrier.secrets = state.secrets;
        retrier.max_backoff = settings.duration(MAX_BACKOFF)?;
        let opener = &*self.shared.opener;
        if spec.kind() == ObjectKind::Sink {
            let sink = &self.assignment.object;
            let secrets = retrier.secrets.clone();
            let position = &state.position;
            let roll_calls = roll_call::run(sink, host, opener, &settings, &secrets, position);
            let reader = SinkReader {
                object: sink,
                settings: &settings,
                host,
                log: &self.shared.log,
                births: &Births::new(self.assignment.share),
                effort: &self.shared.turns.enter(self.assignment.tenancy.id),
            };
            let target = opener.open_sink(&settings)?;
            tokio::select! {
                biased;
                result = sink::run(reader, &*target, retrier) => result?,
                never = Box::pin(roll_calls) => never,
            }
        } else {
            let worker = SourceWorker::new(*id, host, state.position, opener, &settings, retrier)?;
            worker.run(&self.shared.log).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_reads_from_its_creation_unless_its_topic_was_edited() {
        let created = Timestamp::new(1);
        let later = Timestamp::new(2);
        assert_eq!(TopicSince::Arrival(later).origin(created, ""), created);
        assert_eq!(TopicSince::Arrival(later).origin(created, "other"), later);
        assert_eq!(TopicSince::Edit(later).origin(created, ""), later);
    }
}
