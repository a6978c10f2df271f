//! A core node from its first start on: forms a cluster, joins one, leaves it,
//! and carries on as who it is after every restart.
//!
//! ```text
//! Fresh ── forms ──> In (Forming -> Member) ── join ──> In (Joining -> Member)
//!                     └── leave, or removed ──> Out ── join, init ──> In ...
//! ```

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::LogLayout;
use quorate_model::mutant::ActiveMutant;
use quorate_model::timing::Timing;
use quorate_raft_store::Engine;
use quorate_transport::{
    CookieKey, Credentials, Environment, ForwardHandler, RefusalLog, Transport, TransportConfig,
};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::bootstrap::bootstrapper::{self, BootstrapStatus};
use crate::bootstrap::init;
use crate::bootstrap::mode::BootstrapMode;
use crate::bootstrap::startup::{begin_life, lone_membership, new_node_id};
use crate::config::CoreConfig;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{MembershipOperation, OperationStep};
use crate::membership::{certificates, join, promotion};
use crate::message_log::shards;
use crate::node::active_member::{ActiveMember, SyncGeneration};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MemberStage, Membership, MembershipState, NodeIdentity};
use crate::node::incarnation::IncarnationStatus;
use crate::node::leader_logging;
use crate::node::platform::Platform;
use crate::state::clock::WallClock;
use crate::state::core::Core;
use crate::state::observer::ApplyObserver;

/// QUIC holds a socket for some round trips after the end, and a cut or a pause of
/// seconds counts as one.
const REBIND: Duration = Duration::from_secs(60);
const REBIND_PAUSE: Duration = Duration::from_millis(20);

/// What a node is told at its start; the same for all of its lives.
pub struct NodeSettings {
    pub name: NodeName,
    pub roles: Roles,
    /// Of the cluster that it forms.
    pub cluster_name: ClusterName,
    /// Where others reach it.
    pub advertise: Vec<String>,
    pub version: String,
    pub cookie: Option<CookieKey>,
    /// Of the operator's own authority, in place of the cluster's.
    pub pki: Option<Credentials>,
    pub beginning: BootstrapMode,
    /// Of the message log, if this node forms the cluster.
    pub shards: u8,
    pub timing: Timing,
    pub transport: TransportConfig,
    pub environment: Environment,
    /// Takes part in the messages between nodes.
    pub courier: Arc<dyn ForwardHandler>,
    /// How many clients are connected to the node; none where it serves none.
    pub clients: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    /// A bug that a test looks for.
    pub planted: ActiveMutant,
    /// Adapts the settings of the core to the machine.
    pub tune: Box<dyn Fn(CoreConfig) -> CoreConfig + Send + Sync>,
}

/// All that the parts of a node share.
pub(crate) struct NodeContext {
    pub(crate) settings: NodeSettings,
    pub(crate) surroundings: Arc<dyn Platform>,
    pub(crate) clock: Arc<dyn WallClock>,
    pub(crate) observer: Arc<dyn ApplyObserver>,
    pub(crate) refusals: Arc<RefusalLog>,
    /// It is about to give its own cluster up, and lets nobody into that.
    pub(crate) is_joining: AtomicBool,
    /// The store of an identity that is about to be taken on.
    pub(crate) made: Mutex<Option<(NodeId, Arc<dyn Engine>)>>,
}

/// A handle; clones share the node. Ends with [`CoreNode::shutdown`].
pub struct CoreNode {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) world: Arc<NodeContext>,
    identity: Mutex<NodeIdentity>,
    life: watch::Sender<Option<Arc<ActiveMember>>>,
    pub(crate) work: watch::Sender<Option<MembershipOperation>>,
    /// One change of standing at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// One write of the identity at a time.
    pub(crate) writing: Arc<tokio::sync::Mutex<()>>,
    /// The join that is under way has got more to go on with, or has been given up.
    pub(crate) more: Notify,
    /// The cluster has given up the present life.
    pub(crate) lapsed: Notify,
    /// Where it is found while it is in no cluster.
    pub(crate) lobby: tokio::sync::Mutex<Option<Transport>>,
    pub(crate) sought: watch::Sender<BootstrapStatus>,
    failure: watch::Sender<Option<String>>,
    pub(crate) is_stopping: watch::Sender<bool>,
    had_life: AtomicBool,
    /// What goes on from one life to the next.
    pub(crate) tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
}

/// Where a node stands, for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// In no cluster.
    Idle,
    Joining,
    Member,
    Leaving,
    /// It was removed, by itself or by others.
    Removed,
}

impl CoreNode {
    pub async fn start(
        settings: NodeSettings,
        surroundings: Arc<dyn Platform>,
        clock: Arc<dyn WallClock>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Self, NodeError> {
        let world = Arc::new(NodeContext {
            settings,
            surroundings,
            clock,
            observer,
            refusals: Arc::default(),
            is_joining: AtomicBool::new(false),
            made: Mutex::default(),
        });
        let identity = begin_life(&world)?;
        world.is_joining.store(identity.joining.is_some(), Relaxed);
        let inner = Arc::new(Inner {
            world,
            identity: Mutex::new(identity),
            life: watch::Sender::new(None),
            work: watch::Sender::new(None),
            changing: tokio::sync::Mutex::default(),
            writing: Arc::default(),
            more: Notify::new(),
            lapsed: Notify::new(),
            lobby: tokio::sync::Mutex::default(),
            sought: watch::Sender::default(),
            failure: watch::Sender::new(None),
            is_stopping: watch::Sender::new(false),
            had_life: AtomicBool::new(false),
            tasks: Mutex::default(),
        });
        let node = Self { inner };
        node.carry_on().await?;
        node.inner.spawn(Arc::clone(&node.inner).revive());
        Ok(node)
    }

    /// Goes on from what the disk says.
    async fn carry_on(&self) -> Result<(), NodeError> {
        let identity = self.inner.identity();
        self.inner.world.discard_stores(&identity).await?;
        let next = self.next_standing(&identity.standing)?;
        if let Some(next) = next {
            self.inner
                .change(|identity| identity.standing = next)
                .await?;
        }
        if self.inner.identity().membership().is_some() {
            self.inner.live().await?;
        }
        if let Some(lookout) = self.inner.world.settings.beginning.lookout() {
            self.inner.open_lobby().await?;
            let inner = Arc::clone(&self.inner);
            self.inner
                .spawn(bootstrapper::run(inner, Arc::clone(lookout)));
        }
        if let Some(pending) = identity.joining {
            let inner = Arc::clone(&self.inner);
            self.inner.spawn(join::run(inner, pending.node));
        }
        Ok(())
    }

    /// What a node that is in no cluster yet begins as.
    fn next_standing(
        &self,
        standing: &MembershipState,
    ) -> Result<Option<MembershipState>, NodeError> {
        let world = &self.inner.world;
        Ok(match (standing, &world.settings.beginning) {
            (MembershipState::Fresh, BootstrapMode::Together(_)) => {
                Some(MembershipState::Waiting(Candidacy {
                    node: new_node_id(world),
                    only_joins: false,
                    promise: None,
                    has_claimed: false,
                }))
            }
            (MembershipState::Fresh | MembershipState::Waiting(_), BootstrapMode::Alone) => {
                if let Some(founder) = standing.promised_to() {
                    let founder = founder.clone();
                    return Err(NodeError::Promised { founder });
                }
                Some(MembershipState::In(lone_membership(world, standing)?))
            }
            _ => None,
        })
    }

    /// The core of the present life; none while the node is in no cluster.
    pub fn core(&self) -> Option<Core> {
        self.inner.life().map(|life| life.core.clone())
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.world.settings.timing
    }

    pub fn identity(&self) -> NodeIdentity {
        self.inner.identity()
    }

    pub fn phase(&self) -> Phase {
        let identity = self.inner.identity();
        let leaves = matches!(
            *self.inner.work.borrow(),
            Some(MembershipOperation {
                step: OperationStep::HandingOver | OperationStep::Leaving,
                outcome: None,
                ..
            })
        );
        match identity.standing {
            MembershipState::In(_) if leaves || self.inner.is_retiring() => Phase::Leaving,
            MembershipState::In(Membership {
                stage: MemberStage::Joining,
                ..
            }) => Phase::Joining,
            _ if identity.joining.is_some() => Phase::Joining,
            MembershipState::In(_) => Phase::Member,
            MembershipState::Fresh | MembershipState::Waiting(_) => Phase::Idle,
            MembershipState::Out { .. } => Phase::Removed,
        }
    }

    /// The join or leave that runs, or ended last.
    pub fn watch_work(&self) -> watch::Receiver<Option<MembershipOperation>> {
        self.inner.work.subscribe()
    }

    /// Whether the cluster knows that this life has begun.
    pub fn is_up(&self) -> bool {
        let life = self.inner.life();
        life.is_some_and(|life| *life.outlook.borrow() == IncarnationStatus::Up)
    }

    /// Whether this core has read its part of the message log, which a restart may take a while
    /// for. Others may need its vote there.
    pub fn has_log(&self) -> bool {
        let is_there = |life: Arc<ActiveMember>| {
            let layout = life.core.read_stale(|state| LogLayout::of(state.view()));
            layout.value.is_none() || life.shards.are_open()
        };
        self.inner.life().is_some_and(is_there)
    }

    /// Until when this node may serve clients; none before its first lease.
    pub fn serves_until(&self) -> Option<Instant> {
        *self.inner.life()?.serves_until.borrow()
    }

    pub fn stand(&self) -> Option<SyncGeneration> {
        self.inner.life().map(|life| life.stand())
    }

    /// Waits until all nodes that serve clients have heeded what was decided up to there.
    pub async fn heeded_by_all(&self, revision: Revision) {
        let Some(life) = self.inner.life() else {
            return;
        };
        let mut watermark = life.watermark.clone();
        // A closed channel means that the life is over.
        let _ = watermark.wait_for(|watermark| *watermark >= revision).await;
    }

    /// How many connections and requests of other nodes were refused.
    pub fn refusals(&self) -> u64 {
        self.inner.world.refusals.count()
    }

    /// Waits until the node cannot go on; for ever if that never happens.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            if failure.changed().await.is_err() {
                return String::from("the node is gone");
            }
        }
    }

    /// Stops without leaving the cluster; returns when all is let go of.
    pub async fn shutdown(&self) {
        self.inner.is_stopping.send_replace(true);
        {
            let _changing = self.inner.changing.lock().await;
            if let Some(life) = self.inner.life() {
                life.say_down().await;
            }
            self.inner.end_life().await;
        }
        let tasks = std::mem::take(&mut *self.inner.tasks());
        for task in tasks {
            // What it ended with has been said by it.
            let _ = task.await;
        }
        let _written = self.inner.writing.lock().await;
    }
}

impl Inner {
    pub(crate) fn identity(&self) -> NodeIdentity {
        self.lock().clone()
    }

    /// The cluster has decided that this node is to go.
    fn is_retiring(&self) -> bool {
        self.life().is_some_and(|life| {
            let member = life
                .core
                .read_stale(|state| state.view().member(life.node).cloned());
            member.value.is_some_and(|member| member.retiring)
        })
    }

    pub(crate) fn life(&self) -> Option<Arc<ActiveMember>> {
        self.life.borrow().clone()
    }

    /// Starts the Raft groups, transport and background tasks of the current incarnation.
    ///
    /// An unboxed future is compiled in the crate that polls it, together with every task that it
    /// spawns. That would put openraft in the `node` crate, which `release` does not optimize.
    #[inline(never)]
    pub(crate) fn live(self: &Arc<Self>) -> BoxFuture<'_, Result<Arc<ActiveMember>, NodeError>> {
        Box::pin(self.start_incarnation())
    }

    async fn start_incarnation(self: &Arc<Self>) -> Result<Arc<ActiveMember>, NodeError> {
        let identity = self.identity();
        let Some(membership) = identity.membership() else {
            return Err(NodeError::Failed(String::from("the node is in no cluster")));
        };
        self.close_lobby().await;
        let socket = self.bind().await?;
        let life =
            ActiveMember::begin(&self.world, membership, identity.incarnation, socket).await?;
        self.life.send_replace(Some(Arc::clone(&life)));
        if let MemberStage::Forming(key) = &membership.stage {
            let forming = init::run(
                Arc::clone(self),
                Arc::clone(&life),
                membership.clone(),
                key.clone(),
            );
            life.spawn(forming).await;
        }
        if membership.stage == MemberStage::Joining {
            life.spawn(promotion::arrive(Arc::clone(self), Arc::clone(&life)))
                .await;
        }
        let log = shards::run(Arc::clone(self), Arc::clone(&life));
        life.spawn(log).await;
        let (inner, watched) = (Arc::clone(self), Arc::clone(&life));
        self.spawn(async move { inner.watch(watched).await });
        life.spawn(leader_logging::tell(Arc::clone(&life))).await;
        let renewer = certificates::keep(Arc::clone(self), Arc::clone(&life));
        life.spawn(renewer).await;
        let (inner, kept) = (Arc::clone(self), Arc::clone(&life));
        life.spawn(async move { inner.keep_hints(kept).await })
            .await;
        Ok(life)
    }

    /// A life after another one waits until that has let go of the socket.
    pub(crate) async fn bind(&self) -> Result<Arc<dyn AsyncUdpSocket>, NodeError> {
        let until = Instant::now() + REBIND;
        let had_life = self.had_life.swap(true, Relaxed);
        loop {
            match self.world.surroundings.bind() {
                Err(error)
                    if had_life
                        && error.kind() == io::ErrorKind::AddrInUse
                        && Instant::now() < until =>
                {
                    tokio::time::sleep(REBIND_PAUSE).await;
                }
                bound => return bound.map_err(NodeError::Socket),
            }
        }
    }

    /// Ends the present life, if there is one.
    pub(crate) async fn end_life(&self) {
        self.close_lobby().await;
        if let Some(life) = self.life.send_replace(None) {
            life.end().await;
        }
    }

    pub(crate) fn fail(&self, why: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(why);
            }
            is_first
        });
    }

    /// Acts on how a life ends that nobody here ended.
    async fn watch(self: Arc<Self>, life: Arc<ActiveMember>) {
        let mut outlook = life.outlook.clone();
        let mut lives = self.life.subscribe();
        loop {
            tokio::select! {
                biased;
                it = lives.wait_for(|present| !present.as_ref().is_some_and(|it| Arc::ptr_eq(it, &life))) => {
                    drop(it);
                    return;
                }
                failure = life.core.failed() => return self.fail(failure.to_string()),
                it = outlook.changed() => if it.is_err() { return },
            }
            let now = outlook.borrow_and_update().clone();
            match now {
                IncarnationStatus::Unannounced | IncarnationStatus::Up => {}
                IncarnationStatus::Lapsed => return self.lapsed.notify_one(),
                IncarnationStatus::Removed => return self.retire(&life).await,
                IncarnationStatus::Outlived { detail } => return self.stop_for_good(&detail).await,
            }
        }
    }

    /// The cluster has removed this node; its data has no worth any more.
    pub(crate) async fn retire(self: &Arc<Self>, life: &Arc<ActiveMember>) {
        let _changing = self.changing.lock().await;
        let is_present = self
            .life()
            .is_some_and(|present| Arc::ptr_eq(&present, life));
        if !is_present {
            return;
        }
        let is_leaving = |work: &MembershipOperation| !work.step.is_joining();
        if self.work.borrow().as_ref().is_some_and(is_leaving) {
            tracing::info!("this node has left its cluster");
        } else {
            tracing::warn!("this node was removed from its cluster and serves no more");
        }
        if let Err(error) = self.step_out().await {
            return self.fail(error.to_string());
        }
        self.end_life().await;
        self.work.send_if_modified(|work| match work {
            Some(work) if work.outcome.is_none() && work.step.is_joining() => {
                work.outcome = Some(Err(JoinError::Removed.into()));
                true
            }
            _ => false,
        });
        if let Err(error) = self.world.discard_stores(&self.identity()).await {
            self.fail(error.to_string());
        }
    }

    pub(crate) fn set_identity(&self, identity: NodeIdentity) {
        *self.lock() = identity;
    }

    fn lock(&self) -> MutexGuard<'_, NodeIdentity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for CoreNode {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl fmt::Debug for CoreNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoreNode")
            .field("name", &self.inner.world.settings.name)
            .finish_non_exhaustive()
    }
}
