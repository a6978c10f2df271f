//! Executes a plan against a cluster and records the history.
//!
//! ```text
//! form cluster ─> load with faults ─> heal ─> converge ─> dump state ─> final publishes
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use quorate_admin::{ClientError, PageRequest};
use quorate_checkers::history::{Event, Phase, StateDump};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::client::{self, Client, MqttEndpoint};
use crate::cluster::{Cluster, Node};
use crate::console;
use crate::monitor::Monitor;
use crate::nemesis::ActiveFault;
use crate::noise;
use crate::objects;
use crate::operator::{ABUSER, Operator, SUPERUSER};
use crate::plan::fault::PlannedFault;
use crate::plan::{Op, Plan, workload};
use crate::recorder::Recorder;
use crate::webhook::Webhook;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Twice the time that the checkers allow for recovery, so that the report can show how late a slow
/// recovery was.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delivery is considered complete once no client has received a message for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

struct Run<'a> {
    plan: &'a Plan,
    cluster: &'a mut Cluster,
    recorder: &'a Recorder,
    monitor: Monitor,
    /// One task, which ends only if it fails.
    noise: JoinSet<anyhow::Result<()>>,
    clients: JoinSet<()>,
    /// One task for each right that is still to be granted or revoked.
    changes: JoinSet<()>,
    /// For each client, whether it is connected and has no outstanding requests.
    clients_ready: Vec<watch::Receiver<bool>>,
    last_progress: Instant,
}

/// Runs all phases of `plan`. The caller must stop the cluster afterwards, also if this future
/// fails or is cancelled.
pub(crate) async fn run(
    plan: &Plan,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> anyhow::Result<()> {
    if let Some(bytes) = workload::log_limit(&plan.settings) {
        recorder.record(Event::LogLimit { bytes });
    }
    cluster.form().await?;
    if plan.settings.has_zones() {
        cluster.await_zone_tolerance().await?;
    }
    let operator = Arc::new(Operator::new(cluster, recorder));
    let rights = operator.set_up(plan).await?;
    let webhook = Webhook::start(cluster.harness_ip(), &plan.settings, recorder).await;
    let webhook = webhook.context("cannot start the webhook receiver")?;
    for object in workload::objects(&plan.settings) {
        let created =
            objects::create(&cluster.first_core().admin_client(), &object, &webhook).await;
        created.with_context(|| format!("cannot create the object {}", object.name))?;
        recorder.record(Event::ObjectCreated(object));
    }
    let endpoints = Arc::new(cluster.mqtt_endpoints());
    let mut noise = JoinSet::new();
    noise.spawn(noise::measure(cluster.dir().to_owned(), recorder.clone()));
    let topics = retained_topics(plan);
    if !topics.is_empty() {
        client::publish_markers(recorder, &endpoints[0], default_user(plan), &topics).await?;
    }
    let (phase_tx, phase_rx) = watch::channel(Phase::Load);
    recorder.record(Event::Phase(Phase::Load));
    let mut clients = JoinSet::new();
    let mut clients_ready = Vec::new();
    for script in &plan.scripts {
        let mut script = script.clone();
        let endpoints = Arc::clone(&endpoints);
        script.user = script.user.or_else(|| default_user(plan));
        let phase = phase_rx.clone();
        let revoked = operator.revoked();
        let (client, is_ready) = Client::new(script, endpoints, recorder.clone(), phase, revoked);
        clients.spawn(client.run());
        clients_ready.push(is_ready);
    }
    let mut changes = JoinSet::new();
    let start = Instant::now();
    for right in rights {
        let operator = Arc::clone(&operator);
        changes.spawn(async move { operator.run(right, start).await });
    }
    let mut run = Run {
        monitor: Monitor::new(cluster, recorder),
        noise,
        clients,
        changes,
        plan,
        cluster,
        recorder,
        clients_ready,
        last_progress: Instant::now(),
    };
    run.run_load().await?;
    run.enter_phase(&phase_tx, Phase::Healed);
    if run.await_convergence().await? {
        run.enter_phase(&phase_tx, Phase::Converged);
        run.await_quiet().await?;
        run.record_state_dumps().await;
        run.read_retained(&endpoints).await;
        run.enter_phase(&phase_tx, Phase::FinalPublish);
        // Ignore a timeout here: the checkers report any operation that is still incomplete.
        run.await_convergence().await?;
        run.record_queue_dumps().await?;
        run.await_quiet().await?;
    }
    run.monitor.read_views(run.cluster);
    run.enter_phase(&phase_tx, Phase::Finished);
    Ok(())
}

/// The user of a client that has none of its own.
fn default_user(plan: &Plan) -> Option<String> {
    (!plan.rights.is_empty()).then(|| SUPERUSER.to_owned())
}

/// The topics on which the plan writes or reads retained messages.
fn retained_topics(plan: &Plan) -> BTreeSet<String> {
    let steps = plan.scripts.iter().flat_map(|script| &script.steps);
    let topics = steps.filter_map(|step| match &step.op {
        Op::Publish {
            topic,
            retain: true,
            ..
        }
        | Op::ReadRetained { topic } => Some(topic.clone()),
        _ => None,
    });
    topics.collect()
}

impl Run<'_> {
    /// Records the start of `phase` in the history and announces it to the clients.
    fn enter_phase(&self, phase_tx: &watch::Sender<Phase>, phase: Phase) {
        self.recorder.record(Event::Phase(phase));
        phase_tx.send_replace(phase);
    }

    /// Injects and heals the planned faults, while the client tasks generate load. An episode
    /// starts only once the previous one is over, so a second core is never damaged while the first
    /// is being repaired.
    async fn run_load(&mut self) -> anyhow::Result<()> {
        let plan = self.plan;
        let start = Instant::now();
        let end = start + Duration::from_secs(plan.settings.time);
        // The time from which the plan's times are measured. It moves when an episode overruns.
        let mut origin = start;
        // A fault is still observed after it has been healed, because its evidence, such as a new
        // leader, may appear only then.
        let mut faults = Vec::<ActiveFault>::new();
        let mut first_id = 0;
        for episode in plan.episodes() {
            let due = Duration::from_millis(episode[0].start_ms);
            origin += (origin + due).elapsed();
            let end_ms = episode.iter().map(|fault| fault.end_ms).max();
            let episode_end = origin + Duration::from_millis(end_ms.unwrap_or_default());
            let is_too_late = origin > start && episode_end > end;
            if is_too_late || faults.iter().any(ActiveFault::is_unrepaired) {
                self.print_event("remaining faults skipped, because an earlier one overran");
                break;
            }
            self.observe_until(&mut faults, origin + due).await?;
            faults = self.run_episode(episode, first_id, origin).await?;
            first_id += episode.len() as u32;
        }
        self.observe_until(&mut faults, end).await
    }

    /// Returns the episode's faults once all of them are over.
    async fn run_episode(
        &mut self,
        episode: &[PlannedFault],
        first_id: u32,
        origin: Instant,
    ) -> anyhow::Result<Vec<ActiveFault>> {
        // The time of each step, whether it heals the fault or injects it, and the fault's index.
        let mut steps = Vec::new();
        for (index, fault) in episode.iter().enumerate() {
            steps.extend([(fault.start_ms, false, index), (fault.end_ms, true, index)]);
        }
        steps.sort_unstable();
        let abuser = (!self.plan.rights.is_empty()).then_some(ABUSER);
        let mut faults: Vec<ActiveFault> = Vec::new();
        for (at_ms, is_healing, index) in steps {
            let at = origin + Duration::from_millis(at_ms);
            self.observe_until(&mut faults, at).await?;
            if is_healing {
                faults[index].heal(self.cluster).await?;
                self.print_event(&format!("ended: {}", faults[index].description));
            } else {
                let id = first_id + index as u32;
                let fault = &episode[index];
                let fault =
                    ActiveFault::inject(id, fault, abuser, self.cluster, self.recorder).await?;
                self.print_event(&fault.description);
                faults.push(fault);
            }
        }
        while !faults.iter().all(ActiveFault::is_over) {
            let deadline = Instant::now() + POLL_INTERVAL;
            self.observe_until(&mut faults, deadline).await?;
        }
        Ok(faults)
    }

    fn print_event(&self, event: &str) {
        let seconds = self.recorder.elapsed_secs();
        console::print_err(format_args!("  {seconds:>5.1} s  {event}"));
    }

    /// Like `supervise_until`, but also polls the faults.
    async fn observe_until(
        &mut self,
        faults: &mut [ActiveFault],
        deadline: Instant,
    ) -> anyhow::Result<()> {
        while Instant::now() < deadline {
            self.supervise_until(deadline.min(Instant::now() + 2 * POLL_INTERVAL))
                .await?;
            for fault in faults.iter_mut() {
                fault.poll(self.cluster).await?;
            }
        }
        Ok(())
    }

    /// Waits until `deadline` while monitoring the nodes and restarting any that exit.
    async fn supervise_until(&mut self, deadline: Instant) -> anyhow::Result<()> {
        while Instant::now() < deadline {
            sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
            self.recorder.check()?;
            self.monitor.poll(self.cluster).await;
            if let Some(result) = self.noise.try_join_next() {
                result?.context("cannot measure the machine's load")?;
            }
            while let Some(result) = self.clients.try_join_next() {
                result.context("a client task panicked; this is a bug in the harness")?;
            }
            while let Some(result) = self.changes.try_join_next() {
                result.context("an operator task panicked; this is a bug in the harness")?;
            }
            for node in &mut self.cluster.nodes {
                // A node whose disk is still failing would exit again immediately.
                if node.poll_exit().is_some() && !node.machine.is_disk_failing {
                    node.start()?;
                }
            }
            self.print_progress();
        }
        Ok(())
    }

    fn print_progress(&mut self) {
        if self.last_progress.elapsed() < Duration::from_secs(10) {
            return;
        }
        self.last_progress = Instant::now();
        let counters = self.recorder.counters();
        console::print_err(format_args!(
            "  {} operations ok, {} failed or indeterminate; {} messages received",
            counters.ok.load(Relaxed),
            counters.failed.load(Relaxed),
            counters.received.load(Relaxed)
        ));
    }

    /// Waits until the nodes have converged, all changes of rights have returned and all clients
    /// are ready. Returns `false` on timeout.
    async fn await_convergence(&mut self) -> anyhow::Result<bool> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            self.supervise_until(Instant::now() + POLL_INTERVAL).await?;
            let problem = self.cluster.convergence_problem().await;
            let clients = self.clients_ready.iter();
            let unready = clients.filter(|is_ready| !*is_ready.borrow()).count();
            let problem = match (problem, unready) {
                (None, 0) if self.changes.is_empty() => return Ok(true),
                (None, 0) => format!("{} changes of rights are pending", self.changes.len()),
                (None, unready) => format!("{unready} clients are not ready"),
                (Some(problem), _) => problem,
            };
            if Instant::now() > deadline {
                console::print_err(format_args!("  the cluster did not converge: {problem}"));
                return Ok(false);
            }
        }
    }

    /// Waits until clients stop receiving messages. A slow machine may have a large backlog to
    /// deliver.
    async fn await_quiet(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        let mut last_received = None;
        loop {
            let received = self.recorder.counters().received.load(Relaxed);
            if last_received.replace(received) == Some(received) || Instant::now() > deadline {
                return Ok(());
            }
            self.supervise_until(Instant::now() + QUIET_PERIOD).await?;
        }
    }

    /// Reads every retained topic of the plan from each node that serves MQTT, using a new client.
    async fn read_retained(&self, endpoints: &[MqttEndpoint]) {
        let topics = retained_topics(self.plan);
        if !topics.is_empty() {
            let reads = endpoints.iter().map(|endpoint| {
                client::read_retained(self.recorder, endpoint, default_user(self.plan), &topics)
            });
            futures::future::join_all(reads).await;
        }
    }

    /// Gives the workers time to empty each queue and sink, and records what is left.
    async fn record_queue_dumps(&mut self) -> anyhow::Result<()> {
        let client = self.cluster.first_core().admin_client();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        let all = workload::objects(&self.plan.settings);
        for object in all
            .iter()
            .filter(|object| object.is_queue() || object.is_sink())
        {
            while !objects::is_drained(&client, object).await && Instant::now() < deadline {
                self.supervise_until(Instant::now() + POLL_INTERVAL).await?;
            }
            let dump = objects::dump(&client, object).await;
            self.recorder.record(Event::AdminCommand {
                description: format!("listing the messages of {}", object.name),
                error: dump.as_ref().err().map(ToString::to_string),
            });
            if let Ok(dump) = dump {
                self.recorder.record(Event::QueueDump(dump));
            }
        }
        Ok(())
    }

    /// Records the routes and the clients that each member lists through its admin API.
    async fn record_state_dumps(&self) {
        for node in self.cluster.nodes.iter().filter(|node| node.is_member) {
            let dump = self.dump_state(node).await;
            self.recorder.record(Event::AdminCommand {
                description: format!("listing the routes and clients of {}", node.name),
                error: dump.as_ref().err().map(ToString::to_string),
            });
            if let Ok(dump) = dump {
                self.recorder.record(Event::StateDump(dump));
            }
        }
    }

    async fn dump_state(&self, node: &Node) -> Result<StateDump, ClientError> {
        // The admin API reports names such as `core1@127.77.0.1`; the history uses `core1`.
        let short_name = |full_name: &str| {
            let mut nodes = self.cluster.nodes.iter();
            let node = nodes.find(|node| node.full_name == full_name);
            node.map_or_else(|| full_name.to_owned(), |node| node.name.clone())
        };
        let client = node.admin_client();
        let mut dump = StateDump {
            node: node.name.clone(),
            routes: Vec::new(),
            clients: Vec::new(),
        };
        let mut cursor = Some(String::new());
        while let Some(page_start) = cursor.take() {
            let page = client.list_routes(&page_request(page_start)).await?;
            let routes = page.routes.into_iter().map(|route| {
                let nodes = route.nodes.iter().map(|node| short_name(node));
                (route.filter, nodes.collect())
            });
            dump.routes.extend(routes);
            cursor = page.next;
        }
        let mut cursor = Some(String::new());
        while let Some(page_start) = cursor.take() {
            let page = client.list_clients(&page_request(page_start)).await?;
            let clients = page.clients.into_iter();
            let clients = clients.map(|client| (client.id, short_name(&client.node)));
            dump.clients.extend(clients);
            cursor = page.next;
        }
        Ok(dump)
    }
}

/// An empty `page_start` requests the first page.
fn page_request(page_start: String) -> PageRequest {
    PageRequest {
        from: (!page_start.is_empty()).then_some(page_start),
        limit: PageRequest::MAX_LIMIT,
    }
}
