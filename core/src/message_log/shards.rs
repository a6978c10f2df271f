//! A core's part in the message log. It begins when the state says how many shards there are,
//! and each of them has a Raft group that follows the members like the cluster's own.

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
use crate::message_log::{Shard, addressed};
use crate::metrics::Role;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{Inner, NodeContext};
use crate::node::error::NodeError;
use crate::raft::membership::{self, FormError};
use crate::raft::wire::message::{PeerResponse, Refusal};

/// Those that this core has, by their numbers. None before they are open.
pub(crate) struct Shards {
    open: watch::Sender<Vec<Shard>>,
    /// No more are to be opened.
    is_over: watch::Sender<bool>,
    opening: Mutex<()>,
    /// Messages that this core has had sessions lose, since too much waited for their clients.
    pub(crate) dropped: AtomicU64,
}

impl Shards {
    pub(crate) fn new() -> Self {
        Self {
            open: watch::Sender::new(Vec::new()),
            is_over: watch::Sender::new(false),
            opening: Mutex::new(()),
            dropped: AtomicU64::new(0),
        }
    }

    pub(crate) fn all(&self) -> Vec<Shard> {
        self.open.borrow().clone()
    }

    pub(crate) fn get(&self, number: u8) -> Option<Shard> {
        self.open.borrow().get(usize::from(number)).cloned()
    }

    /// Waits until they are open. None if there is no such shard, or this life is over.
    pub(crate) async fn wait_for(&self, number: u8) -> Option<Shard> {
        let (mut open, mut is_over) = (self.open.subscribe(), self.is_over.subscribe());
        tokio::select! {
            biased;
            _ = is_over.wait_for(|is_over| *is_over) => return None,
            _ = open.wait_for(|open| !open.is_empty()) => {}
        }
        self.get(number)
    }

    pub(crate) fn are_open(&self) -> bool {
        !self.open.borrow().is_empty()
    }

    /// Whether this core has a vote in all of them.
    pub(crate) fn are_joined(&self) -> bool {
        let open = self.open.borrow();
        let votes = |shard: &Shard| {
            let metrics = shard.replica.metrics();
            metrics.voters.contains(&metrics.node)
        };
        !open.is_empty() && open.iter().all(votes)
    }

    /// Those that this core leads.
    pub(crate) fn led(&self) -> Vec<ShardLeaderReport> {
        let open = self.open.borrow();
        let led = open.iter().filter_map(|shard| {
            let metrics = shard.replica.metrics();
            let leads = metrics.role == Role::Leader && !metrics.has_lost_majority();
            leads.then(|| ShardLeaderReport {
                number: shard.number,
                nodes: metrics.voters.union(&metrics.learners).copied().collect(),
            })
        });
        led.collect()
    }

    /// What another core has to say to one of them.
    pub(crate) async fn handle(&self, from: NodeId, message: Bytes) -> Bytes {
        let addressee =
            addressed(message).and_then(|(number, request)| Some((self.get(number)?, request)));
        match addressee {
            Some((shard, request)) => shard.handle(from, request).await,
            None => PeerResponse::Refused(Refusal::Stopped).encode(),
        }
    }

    /// Returns when all of them have let go of their files.
    pub(crate) async fn end(&self) {
        self.is_over.send_replace(true);
        let _opened = self.opening.lock().await;
        for shard in self.open.send_replace(Vec::new()) {
            shard.shutdown().await;
        }
    }
}

/// Whether that core has no part in any shard. Their leaders say so: who is out of a group hears
/// nothing from it any more, and does not know.
pub(crate) async fn are_without(control: &ControlService, node: NodeId) -> bool {
    let accounts = accounts(control).await;
    let is_without = |accounts: &Vec<ShardLeaderReport>| {
        !accounts.is_empty() && accounts.iter().all(|shard| !shard.nodes.contains(&node))
    };
    accounts.iter().all(is_without)
}

/// The shards that nobody leads: the cores that are there are no majority of those that have them.
pub(crate) async fn unled(control: &ControlService) -> Vec<usize> {
    let accounts = accounts(control).await.into_iter().enumerate();
    let unled = accounts.filter(|(_, accounts)| accounts.is_empty());
    unled.map(|(number, _)| number).collect()
}

/// What leaders say of each shard.
async fn accounts(control: &ControlService) -> Vec<Vec<ShardLeaderReport>> {
    let (layout, others) = control
        .core
        .read_stale(|state| {
            let cores = state.view().members().filter(|it| it.roles.is_core());
            let others = cores.filter(|core| core.is_up() && core.id != control.core.node());
            let others: Vec<NodeId> = others.map(|core| core.id).collect();
            (LogLayout::of(state.view()), others)
        })
        .value;
    let asked = others.iter().map(|other| async {
        let transport = control.transport.get()?;
        let request = ControlRequest::LedShards;
        match control::ask(transport, *other, &request, REPORT_TIMEOUT).await {
            Ok(ControlResponse::LedShards(led)) => Some(led),
            _ => None,
        }
    });
    let answers = join_all(asked).await.into_iter().flatten().flatten();
    let shards = layout.map_or(0, |layout| usize::from(layout.shards));
    let mut accounts = vec![Vec::new(); shards];
    for account in control.shards.led().into_iter().chain(answers) {
        if let Some(accounts) = accounts.get_mut(usize::from(account.number)) {
            accounts.push(account);
        }
    }
    accounts
}

/// Runs as long as the life does.
pub(crate) async fn run(inner: Arc<Inner>, life: Arc<ActiveMember>) {
    let mut applied = life.core.watch_applied();
    let layout = loop {
        applied.borrow_and_update();
        let layout = life.core.read_stale(|state| LogLayout::of(state.view()));
        if let Some(layout) = layout.value {
            break layout;
        }
        if applied.changed().await.is_err() {
            return;
        }
    };
    // Not given up half-way: files that are open have to be let go of.
    let opening = open(Arc::clone(&inner.world), Arc::clone(&life), layout);
    match crate::spawn(opening).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return inner.fail(error.to_string()),
        Err(error) => return inner.fail(format!("the message log was not opened: {error}")),
    }
    let shards = life.shards.all();
    for shard in &shards {
        if layout.founder == life.node {
            let alone = BTreeSet::from([life.node]);
            match membership::form(shard.replica.group(), &alone).await {
                Ok(()) | Err(FormError::AlreadyFormed) => {}
                Err(FormError::Stopped) => return,
                Err(error @ FormError::NotAMember { .. }) => return inner.fail(error.to_string()),
            }
        }
        let kept = ReconciledGroup::Shard(shard.clone());
        let keeper = reconciler::run(Arc::clone(&life.control), kept, life.roster.watch());
        life.spawn(keeper).await;
        let freeing = trim::run(Arc::clone(&life.control), shard.clone());
        life.spawn(freeing).await;
        let dealing = fetch::run(Arc::clone(&life.control), shard.clone());
        life.spawn(dealing).await;
        let spreading = leader_balance::run(Arc::clone(&life.control), shard.clone());
        life.spawn(spreading).await;
    }
    if !shards.is_empty() {
        let failures = shards.iter().map(|shard| Box::pin(shard.replica.failed()));
        let (failure, ..) = select_all(failures).await;
        inner.fail(failure.to_string());
    }
}

async fn open(
    world: Arc<NodeContext>,
    life: Arc<ActiveMember>,
    layout: LogLayout,
) -> Result<(), NodeError> {
    let _opening = life.shards.opening.lock().await;
    if *life.shards.is_over.borrow() {
        return Ok(());
    }
    let engines = world.open_shards(life.node, layout.shards).await?;
    let mut shards = Vec::new();
    for (number, engine) in (0..layout.shards).zip(engines) {
        let started = Shard::start(
            number,
            life.core.config().clone(),
            engine,
            world.surroundings.io_mode(),
            life.transport.link(Service::Shard),
            Arc::clone(&life.time) as _,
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
    life.shards.open.send_replace(shards);
    Ok(())
}
