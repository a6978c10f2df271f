//! Joins this core to an existing cluster.
//!
//! ```text
//! intent persisted -> admitted -> new identity persisted -> learner -> voter
//!    after a crash: retries          after a crash: continues as the new node
//! ```
//!
//! The new identity is written atomically. Until then the node keeps its old identity and data;
//! afterwards the old data is discarded. Retries are safe because admission is idempotent for a
//! given node ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::admin::Holder;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::member::Member;
use quorate_model::ids::{NodeId, ObjectId, TenantId};
use quorate_model::object::Partition;
use quorate_model::state::ClusterState;
use quorate_transport::admission::{AdmissionError, AdmissionGrant, Applicant, KnownCores};
use quorate_transport::{CaFingerprint, JoinToken, NodeKey};
use tokio::sync::Notify;

use crate::lifecycle::active_member::ActiveMember;
use crate::lifecycle::application::Application;
use crate::lifecycle::driver::Lifecycle;
use crate::local::context::NodeContext;
use crate::local::declarations::{Declarations, DeclaredNames};
use crate::local::identity::{MemberStage, Membership, MembershipState, PendingJoin};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{FaultPoint, Platform, run_blocking};
use crate::local::stores::find_unknown_store;
use crate::membership::join_error::{JoinError, RetryDecision};
use crate::membership::operation::{OperationStatus, OperationStep};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long one attempt waits for this node to replay its own logs.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a repeated join waits for a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the core addresses given by the operator (the newest are kept) and, separately, those
/// found by discovery.
const MAX_SEED_ADDRESSES: usize = 16;

/// The arguments of `quorate node join`.
#[derive(Debug, Clone)]
pub struct JoinOptions {
    /// The `host:port` of any core of the target cluster.
    pub core: String,
    /// `None` to authenticate with the cookie.
    pub token: Option<JoinToken>,
    /// Whether this node's existing data may be discarded.
    pub may_wipe: bool,
}

pub(crate) struct Joiner {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    operation: OperationStatus,
    lifecycle: Arc<Lifecycle>,
    /// Wakes the join task when its options have changed or it was cancelled.
    join_updated: Notify,
    declarations: Mutex<Option<Arc<dyn Declarations>>>,
}

impl Joiner {
    pub(crate) fn new(
        context: Arc<NodeContext>,
        identity: Arc<IdentityStore>,
        operation: OperationStatus,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        let declarations = Mutex::new(context.settings.declarations.clone());
        Self {
            context,
            identity,
            operation,
            lifecycle,
            join_updated: Notify::new(),
            declarations,
        }
    }

    pub(crate) fn set_declarations(&self, declarations: Arc<dyn Declarations>) {
        *self.declarations.lock() = Some(declarations);
    }

    /// Starts a join, or merges `options` into the pending one. Fails with `Cancelled` unless
    /// `precondition` holds once the membership lock is taken.
    pub(crate) async fn join_if(
        self: &Arc<Self>,
        options: JoinOptions,
        precondition: fn(&MembershipState) -> bool,
    ) -> Result<(), JoinError> {
        let joiner = Arc::clone(self);
        let start = async move { joiner.start_join(options, precondition).await };
        let result = self.lifecycle.run_to_completion(start).await;
        result.unwrap_or(Err(JoinError::Stopping))
    }

    /// Starts the task that drives the pending join, which is for the new ID `node`.
    pub(crate) fn spawn(self: &Arc<Self>, node: NodeId) {
        self.lifecycle
            .tasks()
            .spawn_graceful(Arc::clone(self).run(node));
    }

    /// Why the most recent join or leave failed, if it did.
    pub(crate) fn last_error(&self) -> Option<String> {
        Some(self.operation.get()?.outcome?.err()?.to_string())
    }

    async fn start_join(
        self: &Arc<Self>,
        options: JoinOptions,
        precondition: fn(&MembershipState) -> bool,
    ) -> Result<(), JoinError> {
        if !self.context.settings.roles.is_core() {
            return Err(JoinError::NotACore);
        }
        let _membership_guard = self.lifecycle.lock_membership().await;
        let identity = self.identity.get();
        if !precondition(&identity.state) {
            return Err(JoinError::Cancelled);
        }
        if identity.pending_join.is_some() {
            return self.update_pending_join(options).await;
        }
        // An earlier join has been admitted, but this node is not a voter yet.
        let awaits_promotion = identity
            .membership()
            .is_some_and(|membership| membership.stage == MemberStage::Joining);
        if awaits_promotion {
            return Err(JoinError::Busy);
        }
        if options.token.is_none() && self.context.settings.cookie.is_none() {
            return Err(AdmissionError::NoProof.into());
        }
        match self.check_can_abandon_cluster(options.may_wipe) {
            Err(JoinError::InCluster { cluster, .. }) if self.names_own_cluster(&options) => {
                return self.confirm_membership(&options, cluster).await;
            }
            result => result?,
        }
        let key = NodeKey::generate().map_err(JoinError::node)?;
        let node = self.context.new_node_id();
        let pending = PendingJoin {
            seed_addresses: vec![options.core],
            // `cluster` and `cores` are learnt from the first core that responds.
            cluster: None,
            cores: Vec::new(),
            token: options.token.as_ref().map(token_to_secret),
            node,
            key: SecretKey::new(key.bytes().to_vec()),
            may_wipe: options.may_wipe,
        };
        let update = self
            .identity
            .update(|identity| identity.pending_join = Some(pending));
        update.await.map_err(JoinError::node)?;
        self.context.fault_point(FaultPoint::JoinIntentPersisted);
        self.operation.begin(OperationStep::RequestingAdmission);
        self.spawn(node);
        Ok(())
    }

    /// The cluster's own CA identifies it, so a token decides. A cookie or an external CA can be
    /// shared by clusters, which leaves only the address.
    fn names_own_cluster(&self, options: &JoinOptions) -> bool {
        if let Some(token) = self.identifying_token(options) {
            let Some(membership) = self.identity.membership() else {
                return false;
            };
            let mut authorities = membership.credentials.authorities.iter();
            return authorities.any(|(_, certificate)| {
                CaFingerprint::from_certificate(&certificate[..].into()) == token.ca_fingerprint
            });
        }
        let Some(active) = self.lifecycle.active_member() else {
            return false;
        };
        let core = active.core();
        core.read_local(|state| find_member_at(state, &options.core).is_some())
    }

    fn identifying_token<'a>(&self, options: &'a JoinOptions) -> Option<&'a JoinToken> {
        let has_own_ca = self.context.settings.pki.is_none();
        options.token.as_ref().filter(|_| has_own_ca)
    }

    /// Completes a join to the cluster that this node is in, without changing anything.
    async fn confirm_membership(
        &self,
        options: &JoinOptions,
        cluster: String,
    ) -> Result<(), JoinError> {
        let active = self.lifecycle.active_member().ok_or(JoinError::Busy)?;
        let core = active.core();
        // A node that is cut off does not know whether it has been removed.
        let is_current = core
            .read_with_timeout(CONFIRM_TIMEOUT, |_| ())
            .await
            .is_ok();
        // The address of a member that is down may belong to another cluster by now.
        let is_same_cluster = self.identifying_token(options).is_some()
            || core.read_local(|state| {
                find_member_at(state, &options.core).is_some_and(Member::is_up)
            });
        if !is_current || !is_same_cluster {
            return Err(JoinError::Unconfirmed { cluster });
        }
        let is_staying = core.read_local(|state| {
            let member = state.view().member(core.node());
            member.is_some_and(|member| !member.retiring)
        });
        let message = format!("already a member of the cluster {cluster}");
        if is_staying && self.operation.try_skip_join(message) {
            Ok(())
        } else {
            Err(JoinError::Busy)
        }
    }

    /// Cancels a pending join. Called when the operator tells a joining node to leave.
    pub(crate) async fn cancel_join(&self) -> Result<(), JoinError> {
        let _membership_guard = self.lifecycle.lock_membership().await;
        let mut cancelled = None;
        let update = self
            .identity
            .update(|identity| cancelled = identity.pending_join.take());
        update.await.map_err(JoinError::node)?;
        // The caller saw a pending join, so it has ended since then. It may have succeeded, in
        // which case the node is still busy becoming a voter.
        let pending = cancelled.ok_or(JoinError::Busy)?;
        self.join_updated.notify_one();
        let name = &self.context.settings.name;
        let message = if pending.may_have_been_admitted() {
            format!(
                "join cancelled, but the cluster may already have admitted this node; if so, run on \
                 one of its cores: quorate cluster force-leave {name}"
            )
        } else {
            String::from("join cancelled; the cluster has not admitted this node")
        };
        self.operation.cancel_join(message);
        Ok(())
    }

    /// Drives the pending join under the new ID `node`, trying each known core in turn until the
    /// join succeeds, fails permanently or is cancelled.
    async fn run(self: Arc<Self>, node: NodeId) {
        let mut attempt = 0;
        // Set once a core has responded that it is temporarily unavailable. That core may admit
        // this node later, so from then on an unreachable core is no reason to give up.
        let mut saw_transient_error = false;
        loop {
            let Some(attempted) = self.begin_attempt(node).await else {
                return;
            };
            let error = match self.try_join(&attempted, attempt).await {
                Ok(()) | Err(JoinError::Stopping | JoinError::Cancelled) => return,
                Err(error) => error,
            };
            let Some(pending) = self.pending_join(node) else {
                return;
            };
            if !pending.has_same_options(&attempted) {
                // The operator changed the options during the attempt, so its error is obsolete.
                attempt = 0;
                continue;
            }
            saw_transient_error |= error.is_transient();
            let is_fault_of_target = error != JoinError::NotLoaded;
            let delay = match error
                .retry_decision(pending.may_have_been_admitted(), saw_transient_error)
            {
                RetryDecision::GiveUp => {
                    if self.fail_join(&pending, error).await {
                        return;
                    }
                    continue;
                }
                RetryDecision::Retry => {
                    if self.operation.record_retry(&error) {
                        tracing::warn!(%error, "join attempt failed; retrying");
                    }
                    RETRY_DELAY
                }
                RetryDecision::WaitForOperator => {
                    tracing::warn!(%error, "join blocked; waiting for an operator to retry or cancel it");
                    self.operation.finish(Err(error.into()));
                    Duration::MAX
                }
            };
            tokio::select! {
                biased;
                () = self.lifecycle.tasks().stopping() => return,
                // Start again with the address that the operator gave last.
                () = self.join_updated.notified() => attempt = 0,
                () = tokio::time::sleep(delay) => attempt += usize::from(is_fault_of_target),
            }
        }
    }

    fn pending_join(&self, node: NodeId) -> Option<PendingJoin> {
        self.identity
            .get()
            .pending_join
            .filter(|pending| pending.node == node)
    }

    async fn update_pending_join(&self, options: JoinOptions) -> Result<(), JoinError> {
        let update = self.identity.update(|identity| {
            let Some(pending) = &mut identity.pending_join else {
                return;
            };
            pending
                .seed_addresses
                .retain(|address| *address != options.core);
            pending.seed_addresses.insert(0, options.core);
            pending.seed_addresses.truncate(MAX_SEED_ADDRESSES);
            if let Some(token) = &options.token {
                pending.token = Some(token_to_secret(token));
            }
            pending.may_wipe |= options.may_wipe;
        });
        update.await.map_err(JoinError::node)?;
        self.operation.begin(OperationStep::RequestingAdmission);
        self.join_updated.notify_one();
        Ok(())
    }

    /// Publishes that a new attempt is starting and returns the pending join, or `None` if the join
    /// has been cancelled.
    async fn begin_attempt(&self, node: NodeId) -> Option<PendingJoin> {
        // The lock prevents publishing progress for a join that is being cancelled.
        let _membership_guard = self.lifecycle.lock_membership().await;
        let pending = self.pending_join(node)?;
        self.operation.begin_attempt();
        Some(pending)
    }

    /// Makes one attempt: requests admission and, if it is granted, switches to the new cluster.
    async fn try_join(&self, pending: &PendingJoin, attempt: usize) -> Result<(), JoinError> {
        let node = pending.node;
        let membership = tokio::select! {
            biased;
            () = self.lifecycle.tasks().stopping() => return Err(JoinError::Stopping),
            membership = self.request_admission(pending, attempt) => membership?,
        };
        self.context.fault_point(FaultPoint::JoinAdmitted);
        let _membership_guard = self.lifecycle.lock_membership().await;
        let pending = self.pending_join(node).ok_or(JoinError::Cancelled)?;
        // This node may have gained data or members while the request was in flight, or have
        // started another incarnation.
        self.check_is_loaded(pending.may_wipe).await?;
        self.check_can_abandon_cluster(pending.may_wipe)?;
        // Not before admission, so that the consent to a refused join does not outlive it.
        if pending.may_wipe {
            let only = |owners: &[NodeId]| owners.first().copied().filter(|_| owners.len() == 1);
            self.mark_store_of_lost_identity(only).await?;
        }
        self.operation.begin(OperationStep::SwitchingCluster);
        // The broker drains without delay only while its cluster still commits.
        self.lifecycle.tenures().end().await;
        // The broker and the sources have stored messages until now.
        if let Err(error) = self.check_can_abandon_cluster(pending.may_wipe) {
            if let Err(failure) = self.lifecycle.start_next_incarnation().await {
                self.context.fail(failure);
            }
            return Err(error);
        }
        self.lifecycle.stop_incarnation().await;
        if self.lifecycle.tasks().is_stopping() {
            return Err(JoinError::Stopping);
        }
        if let Err(error) = self.lifecycle.switch_identity(membership).await {
            // A partial switch is not rolled back: the node resumes it after a restart.
            self.context
                .fail(format!("failed to switch to the new cluster: {error}"));
            return Err(JoinError::Stopping);
        }
        Ok(())
    }

    /// Requests admission from one core, chosen round-robin by `attempt`. The list of the target
    /// cluster's cores is persisted first, so that the join can continue through any of them.
    async fn request_admission(
        &self,
        pending: &PendingJoin,
        attempt: usize,
    ) -> Result<Membership, JoinError> {
        self.check_is_loaded(pending.may_wipe).await?;
        let settings = &self.context.settings;
        let mut seed_addresses = pending.seed_addresses.clone();
        // The given cores may have moved, so also try the addresses found by discovery (DNS, for
        // example). Skip them when joining with a token: it is valid for one particular cluster,
        // and discovery may find another.
        if let Some(discovery) = settings.bootstrap_mode.discovery()
            && pending.token.is_none()
        {
            let discovered = discovery.addresses().borrow().clone();
            let discovered = discovered.into_iter().flatten().take(MAX_SEED_ADDRESSES);
            seed_addresses
                .extend(discovered.filter(|address| !pending.seed_addresses.contains(address)));
        }
        let token = parse_token(pending)?;
        let application =
            Application::new(&self.context, pending.node, settings.roles, &pending.key)?;
        let applicant = Applicant {
            cookie: settings.cookie.as_ref(),
            token: token.as_ref(),
            own_id: self.identity.membership().map(|membership| membership.node),
            expected_cluster: pending.cluster,
            ..application.applicant()
        };
        let client = application
            .connect(applicant, &seed_addresses, &pending.cores, attempt)
            .await?;
        let known_cores = client.list_cores().await?;
        // This node may have gained data or members since the join started. Unless an earlier
        // attempt may already have been admitted, check for that now: failing after admission would
        // leave a member behind in the target cluster.
        if !pending.may_have_been_admitted() {
            self.check_can_abandon_cluster(pending.may_wipe)?;
            if !pending.may_wipe {
                self.check_closed_stores(&known_cores)?;
            }
        }
        // Admission takes the former ID off the list.
        let own_name = self.identity.get().name;
        let namesake = known_cores.cores.iter().find(|core| core.name == own_name);
        let former_id = namesake.map(|core| core.node);
        self.mark_store_of_lost_identity(move |owners| former_id.filter(|id| owners.contains(id)))
            .await?;
        let node = pending.node;
        let update = self.identity.update(|identity| {
            let pending = identity
                .pending_join
                .as_mut()
                .filter(|pending| pending.node == node);
            if let Some(pending) = pending {
                pending.cluster = Some(known_cores.cluster);
                pending.cores = known_cores.cores;
            }
        });
        update.await.map_err(JoinError::node)?;
        if self.pending_join(node).is_none() {
            return Err(JoinError::Cancelled);
        }
        Ok(self.build_membership(client.request_admission().await?, pending.node))
    }

    fn build_membership(&self, grant: AdmissionGrant, node: NodeId) -> Membership {
        let settings = &self.context.settings;
        Membership {
            cluster: grant.cluster,
            cluster_name: grant.cluster_name,
            configured_cluster_name: settings.cluster_name.clone(),
            node,
            roles: settings.roles,
            stage: MemberStage::Joining,
            credentials: grant.credentials,
            peers: grant.peers,
        }
    }

    /// Ends the join with `error`; the node keeps its old identity. Returns `false`, and leaves the
    /// join pending, if the operator has changed the options since `attempted` was read.
    async fn fail_join(&self, attempted: &PendingJoin, error: JoinError) -> bool {
        let _membership_guard = self.lifecycle.lock_membership().await;
        let pending = self.pending_join(attempted.node);
        if pending.is_some_and(|pending| !pending.has_same_options(attempted)) {
            return false;
        }
        let update = self
            .identity
            .update(|identity| identity.pending_join = None);
        if let Err(disk_error) = update.await {
            self.context.fail(disk_error);
        }
        tracing::warn!(%error, "failed to join cluster; giving up");
        self.operation.finish(Err(error.into()));
        true
    }

    /// Checks that [`Self::check_can_abandon_cluster`] will see all data. After a restart, it would
    /// miss whatever this node has yet to replay.
    async fn check_is_loaded(&self, may_wipe: bool) -> Result<(), JoinError> {
        let Some(active) = self.lifecycle.active_member().filter(|_| !may_wipe) else {
            return Ok(());
        };
        match tokio::time::timeout(LOAD_TIMEOUT, catch_up(&active)).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(JoinError::NotLoaded),
        }
    }

    /// Fails if the join would delete a store that is not open, unless it rebuilds this core in its
    /// own cluster. Such a store cannot be examined, and may be the only copy of its data.
    fn check_closed_stores(&self, target: &KnownCores) -> Result<(), JoinError> {
        let identity = self.identity.get();
        // Without a membership, only the name shows that this core belongs to the target.
        let is_rebuild = match identity.membership() {
            Some(membership) => membership.cluster == target.cluster,
            None => target.cores.iter().any(|core| core.name == identity.name),
        };
        if is_rebuild {
            return Ok(());
        }
        let closed = if identity.is_lost() {
            find_unknown_store(&*self.context.platform, &identity).map_err(JoinError::node)?
        } else {
            let owner = identity.store_owner();
            owner.filter(|_| self.lifecycle.awaits_repair())
        };
        let Some(owner) = closed else {
            return Ok(());
        };
        let summary = format!("the store raft-{owner} of a former membership");
        Err(JoinError::HasData { summary })
    }

    /// If this core has lost its identity, lets the join delete the store that `choose` picks: the
    /// one whose ID the target has under this core's name or, with `--wipe`, the only one. The name
    /// alone proves nothing, because another cluster can have it too.
    async fn mark_store_of_lost_identity(
        &self,
        choose: impl FnOnce(&[NodeId]) -> Option<NodeId> + Send + 'static,
    ) -> Result<(), JoinError> {
        if !self.identity.get().is_lost() {
            return Ok(());
        }
        let mark = move |platform: &dyn Platform| match choose(&platform.store_owners()?) {
            Some(owner) => platform.mark_store_for_discard(owner),
            None => Ok(()),
        };
        let marked = run_blocking(&self.context.platform, mark).await;
        marked.map_err(JoinError::node)
    }

    /// Checks that this node can abandon its current cluster: it must be the only member, and hold
    /// no user data unless `may_wipe` is set.
    fn check_can_abandon_cluster(&self, may_wipe: bool) -> Result<(), JoinError> {
        let Some(active) = self.lifecycle.active_member() else {
            return Ok(());
        };
        let declarations = self.declarations.lock().clone();
        let declared = match declarations {
            Some(declarations) if !may_wipe => find_unedited(&active, declarations.as_ref()),
            _ => DeclaredNames::default(),
        };
        let messages = count_stored_messages(&active);
        // A stale read is enough: the check passes only for a sole member, whose copy is the
        // newest.
        active.core().read_local(|state| {
            let other_members = state.view().members().count().saturating_sub(1);
            if other_members > 0 {
                let cluster = state.view().cluster();
                let cluster = cluster.map_or_else(String::new, |cluster| cluster.name.to_string());
                return Err(JoinError::InCluster {
                    cluster,
                    other_members,
                });
            }
            match describe_user_data(state, &declared, messages) {
                Some(summary) if !may_wipe => Err(JoinError::HasData { summary }),
                _ => Ok(()),
            }
        })
    }
}

fn find_member_at<'a>(state: &'a ClusterState, address: &str) -> Option<&'a Member> {
    let mut members = state.view().members();
    members.find(|member| member.addresses.iter().any(|own| own == address))
}

fn token_to_secret(token: &JoinToken) -> SecretKey {
    SecretKey::new(token.reveal().into_bytes())
}

fn parse_token(pending: &PendingJoin) -> Result<Option<JoinToken>, AdmissionError> {
    let token = pending.token.as_ref().map(|token| {
        let text = String::from_utf8_lossy(token.as_bytes());
        text.parse::<JoinToken>()
    });
    Ok(token.transpose()?)
}

fn find_unedited(active: &ActiveMember, declarations: &dyn Declarations) -> DeclaredNames {
    let (catalog, secrets, cluster_version) = active.core().read_local(|state| {
        let view = state.view();
        let mut secrets = BTreeMap::new();
        for object in view.catalog().connectors() {
            if let Some(stored) = state.connector_state(object.id) {
                secrets.insert(object.id, stored.secrets.clone());
            }
        }
        (view.catalog().clone(), secrets, view.cluster_version())
    });
    declarations.unedited(&catalog, &secrets, cluster_version)
}

/// Returns whether the cluster state and the object shards have applied all that was committed.
async fn catch_up(active: &ActiveMember) -> bool {
    let core = active.core();
    if core.read(|_| ()).await.is_err() || !active.shards.are_stored_ones_open(core) {
        return false;
    }
    for shard in active.shards.of_objects() {
        if shard.replica.catch_up().await.is_err() {
            return false;
        }
    }
    true
}

/// Counts the delayed messages and those of objects, in this core's replicas.
fn count_stored_messages(active: &ActiveMember) -> u64 {
    let partitions = active.core().read_local(|state| {
        let view = state.view();
        let catalog = view.catalog();
        let mut ids = vec![ObjectId::DELAYED];
        for object in catalog.iter() {
            // A sink of a stream stores nothing but its position.
            if catalog.stream_of(&object.spec).is_none() {
                let partitions = catalog.live_partitions_of(object.id);
                ids.extend(partitions.map(Partition::id));
            }
        }
        Vec::from_iter(ids.into_iter().map(|id| (id, view.shard_of_object(id))))
    });
    let mut messages = 0;
    for (id, number) in partitions {
        if let Some(shard) = number.and_then(|number| active.shards.get(number)) {
            messages += shard.objects().stats(id).held.messages;
        }
    }
    messages
}

/// Summarises the user data that a join would discard, or returns `None` if there is none.
fn describe_user_data(
    state: &ClusterState,
    declared: &DeclaredNames,
    messages: u64,
) -> Option<String> {
    let view = state.view();
    // The access file is applied again after the join.
    let (users, rules) = view.policy().api_counts(TenantId::DEFAULT);
    let objects = view.catalog().iter().filter(|object| {
        let key = (object.spec.kind(), object.name.clone());
        !declared.objects.contains(&key)
    });
    let schemas = view.catalog().schemas().iter();
    let schemas = schemas.filter(|schema| !declared.schemas.contains(&schema.id.name));
    // The other keys are logins.
    let api_keys = view.api_keys().filter(|(_, key)| {
        matches!(key.holder(), Holder::Bearer { .. }) && !key.has_expired(state.time())
    });
    let counts = [
        (view.policy().tenants().len(), "tenants"),
        (users, "users"),
        (rules, "ACL rules"),
        (view.route_count(), "subscriptions"),
        (view.retained_count(), "retained messages"),
        (view.ban_count(), "bans"),
        (view.setting_count(), "settings"),
        (state.owner_count(), "clients"),
        (state.tokens().count(), "join tokens"),
        (state.operators().count(), "operators"),
        (api_keys.count(), "API keys"),
        (state.session_count(), "sessions"),
        (objects.count(), "streams, queues and connectors"),
        (schemas.count(), "schemas"),
        (
            usize::try_from(messages).unwrap_or(usize::MAX),
            "stored messages",
        ),
    ];
    let descriptions: Vec<String> = counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, label)| format!("{label}: {count}"))
        .collect();
    (!descriptions.is_empty()).then(|| descriptions.join(", "))
}
