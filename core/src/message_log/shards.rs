//! Opens and runs all shards of the message log on one core (a node that runs Raft), once the
//! cluster state specifies their number.
//!
//! The message log stores messages for persistent sessions. It is split into *shards*, each a Raft
//! group of its own whose membership follows the cluster's member table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures::future::{join_all, select_all};
use quorate_model::ids::NodeId;
use quorate_model::message_log::LogLayout;
use quorate_model::protocol::control::{ControlRequest, ControlResponse, ShardLeaderReport};
use quorate_transport::Service;
use tokio::sync::{Mutex, watch};

use crate::api::control::{self, ControlService, REPORT_TIMEOUT};
use crate::membership::reconciler::{self, ReconciledGroup};
use crate::message_log::leader_balance;
use crate::message_log::retention::trim;
use crate::message_log::shared::fetch;
use crate::message_log::{Shard, split_shard_number};
use crate::metrics::Role;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{NodeContext, NodeInner};
use crate::node::error::NodeError;
use crate::raft::membership::{self, FormError};
use crate::raft::wire::message::{PeerResponse, Refusal};

/// The shards on this core, indexed by shard number. Empty until all are open.
pub(crate) struct Shards {
    open: watch::Sender<Vec<Shard>>,
    /// Set on shutdown, after which no shards are opened.
    is_closed: watch::Sender<bool>,
    /// Held while shards are being opened, so that shutdown waits for that to finish.
    open_lock: Mutex<()>,
    /// Messages that this core has dropped from session backlogs to enforce retention limits.
    pub(crate) dropped: AtomicU64,
}

impl Shards {
    pub(crate) fn new() -> Self {
        Self {
            open: watch::Sender::new(Vec::new()),
            is_closed: watch::Sender::new(false),
            open_lock: Mutex::new(()),
            dropped: AtomicU64::new(0),
        }
    }

    pub(crate) fn all(&self) -> Vec<Shard> {
        self.open.borrow().clone()
    }

    pub(crate) fn get(&self, number: u8) -> Option<Shard> {
        self.open.borrow().get(usize::from(number)).cloned()
    }

    /// Waits until the shards are open. Returns `None` if there is no such shard, or after
    /// shutdown.
    pub(crate) async fn wait_for(&self, number: u8) -> Option<Shard> {
        let (mut open, mut is_closed) = (self.open.subscribe(), self.is_closed.subscribe());
        tokio::select! {
            biased;
            _ = is_closed.wait_for(|is_closed| *is_closed) => return None,
            _ = open.wait_for(|open| !open.is_empty()) => {}
        }
        self.get(number)
    }

    pub(crate) fn are_open(&self) -> bool {
        !self.open.borrow().is_empty()
    }

    pub(crate) fn is_voter_in_all(&self) -> bool {
        let open = self.open.borrow();
        let is_voter = |shard: &Shard| {
            let metrics = shard.replica.metrics();
            metrics.voters.contains(&metrics.node)
        };
        !open.is_empty() && open.iter().all(is_voter)
    }

    /// Reports the membership of each shard that this core leads.
    pub(crate) fn leader_reports(&self) -> Vec<ShardLeaderReport> {
        let open = self.open.borrow();
        let reports = open.iter().filter_map(|shard| {
            let metrics = shard.replica.metrics();
            let is_leader = metrics.role == Role::Leader && !metrics.has_lost_quorum();
            is_leader.then(|| ShardLeaderReport {
                shard: shard.number,
                nodes: metrics.voters.union(&metrics.learners).copied().collect(),
            })
        });
        reports.collect()
    }

    /// Routes a Raft RPC from another core to its shard.
    pub(crate) async fn handle(&self, from: NodeId, message: Bytes) -> Bytes {
        let target = split_shard_number(message)
            .and_then(|(number, request)| Some((self.get(number)?, request)));
        match target {
            Some((shard, request)) => shard.handle(from, request).await,
            // The shard is not open on this core, or the message names no valid shard.
            None => PeerResponse::Refused(Refusal::Stopped).encode(),
        }
    }

    /// Returns once all shards have closed their files.
    pub(crate) async fn shutdown(&self) {
        self.is_closed.send_replace(true);
        let _guard = self.open_lock.lock().await;
        for shard in self.open.send_replace(Vec::new()) {
            shard.shutdown().await;
        }
    }
}

/// Whether every shard's leader confirms that `node` is neither voter nor learner. The leaders are
/// asked because a removed replica receives no further entries and may never learn of its removal.
pub(crate) async fn is_removed_from_all(control: &ControlService, node: NodeId) -> bool {
    let reports = collect_leader_reports(control).await;
    let excludes_node = |reports: &Vec<ShardLeaderReport>| {
        !reports.is_empty() && reports.iter().all(|shard| !shard.nodes.contains(&node))
    };
    reports.iter().all(excludes_node)
}

/// The numbers of the shards for which no reachable core is a leader with a quorum.
pub(crate) async fn leaderless(control: &ControlService) -> Vec<usize> {
    let reports = collect_leader_reports(control)
        .await
        .into_iter()
        .enumerate();
    let leaderless = reports.filter(|(_, reports)| reports.is_empty());
    leaderless.map(|(number, _)| number).collect()
}

/// Asks this core and every other core that is up for the shards that it leads. A core that does
/// not respond within `REPORT_TIMEOUT` is skipped. The result is indexed by shard number; a shard
/// has no report if no leader was found, and several if more than one core believes that it leads.
async fn collect_leader_reports(control: &ControlService) -> Vec<Vec<ShardLeaderReport>> {
    let (layout, others) = control
        .core
        .read_stale(|state| {
            let cores = state
                .view()
                .members()
                .filter(|member| member.roles.is_core());
            let others = cores.filter(|core| core.is_up() && core.id != control.core.node());
            let others: Vec<NodeId> = others.map(|core| core.id).collect();
            (LogLayout::from_view(state.view()), others)
        })
        .value;
    let calls = others.iter().map(|other| async {
        let transport = control.transport.get()?;
        let request = ControlRequest::LedShards;
        match control::call(transport, *other, &request, REPORT_TIMEOUT).await {
            Ok(ControlResponse::LedShards(reports)) => Some(reports),
            _ => None,
        }
    });
    let remote_reports = join_all(calls).await.into_iter().flatten().flatten();
    let shards = layout.map_or(0, |layout| usize::from(layout.shards));
    let mut reports = vec![Vec::new(); shards];
    for report in control
        .shards
        .leader_reports()
        .into_iter()
        .chain(remote_reports)
    {
        if let Some(reports) = reports.get_mut(usize::from(report.shard)) {
            reports.push(report);
        }
    }
    reports
}

/// Opens the shards and starts their background tasks. The failure of a shard is fatal to the whole
/// node. Runs until `active`, the node's current run as a cluster member, shuts down.
pub(crate) async fn run(inner: Arc<NodeInner>, active: Arc<ActiveMember>) {
    // Wait until the local copy of the cluster state holds the layout: the number of shards and the
    // founder. The layout never changes, so a stale read is safe.
    let mut applied = active.core.watch_applied();
    let layout = loop {
        applied.borrow_and_update();
        let layout = active
            .core
            .read_stale(|state| LogLayout::from_view(state.view()));
        if let Some(layout) = layout.value {
            break layout;
        }
        if applied.changed().await.is_err() {
            return;
        }
    };
    // Spawned so that it cannot be cancelled halfway, which would leave files open.
    let open_task = open(Arc::clone(&inner.context), Arc::clone(&active), layout);
    match crate::spawn(open_task).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return inner.report_fatal_error(error.to_string()),
        Err(error) => {
            return inner.report_fatal_error(format!("failed to open the message log: {error}"));
        }
    }
    let shards = active.shards.all();
    // The node that founded the cluster initialises each Raft group, as its only voter.
    for shard in &shards {
        if layout.founder == active.node {
            let voters = BTreeSet::from([active.node]);
            match membership::form(shard.replica.group(), &voters).await {
                Ok(()) | Err(FormError::AlreadyFormed) => {}
                Err(FormError::Stopped) => return,
                Err(error @ FormError::NotAMember { .. }) => {
                    return inner.report_fatal_error(error.to_string());
                }
            }
        }
        // Adds and removes the shard's replicas whenever the cluster's members change.
        let group = ReconciledGroup::Shard(shard.clone());
        let reconcile_task = reconciler::run(
            Arc::clone(&active.control),
            group,
            active.peer_sync.subscribe(),
        );
        active.spawn(reconcile_task).await;
        // Discards messages that are no longer needed or exceed the retention limits.
        let trim_task = trim::run(Arc::clone(&active.control), shard.clone());
        active.spawn(trim_task).await;
        // Saves how far each shared subscription has consumed the shard.
        let checkpoint_task = fetch::run(Arc::clone(&active.control), shard.clone());
        active.spawn(checkpoint_task).await;
        // Spreads the leadership of the shards over the cores.
        let balance_task = leader_balance::run(Arc::clone(&active.control), shard.clone());
        active.spawn(balance_task).await;
    }
    if !shards.is_empty() {
        let failures = shards.iter().map(|shard| Box::pin(shard.replica.failed()));
        let (failure, ..) = select_all(failures).await;
        inner.report_fatal_error(failure.to_string());
    }
}

/// Opens each shard's store and starts its Raft replica. If one fails to start, the others are shut
/// down again.
async fn open(
    context: Arc<NodeContext>,
    active: Arc<ActiveMember>,
    layout: LogLayout,
) -> Result<(), NodeError> {
    let _guard = active.shards.open_lock.lock().await;
    if *active.shards.is_closed.borrow() {
        return Ok(());
    }
    let engines = context.open_shards(active.node, layout.shards).await?;
    let mut shards = Vec::new();
    for (number, engine) in (0..layout.shards).zip(engines) {
        let started = Shard::start(
            number,
            active.core.config().clone(),
            engine,
            // Whether disk I/O runs on a dedicated thread or, in the simulator, in a task.
            context.platform.io_mode(),
            active.transport.link(Service::Shard),
            // The wall clock for the timestamps of Raft entries.
            Arc::clone(&active.time) as _,
        );
        match started.await {
            Ok(shard) => shards.push(shard),
            Err(error) => {
                for shard in shards {
                    shard.shutdown().await;
                }
                return Err(error.into());
            }
        }
    }
    active.shards.open.send_replace(shards);
    Ok(())
}
