//! The bootstrap task: probes the discovered cores until this core joins or forms a cluster.
//!
//! `BootstrapState` decides each step; this module does the I/O. Once it has enough promises, the
//! founder *claims* the cluster: it registers the cluster's ID with the discovery backend, which
//! may refuse if it knows another.
//!
//! Once this core is a member, the task warns about other clusters of the same name and rediscovers
//! member addresses while there is no leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::{BootstrapAction, BootstrapState, ProbeRound, WaitReason};
use quorate_model::ids::{ClusterId, NodeId};
use quorate_transport::admission::{ProbeError, Prober};
use quorate_transport::{JoinConnectionError, aligned_delay, find_members};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bootstrap::init::{claim_cluster, promise_to_self};
use crate::bootstrap::server::BootstrapServer;
use crate::lifecycle::active_member::ActiveMember;
use crate::lifecycle::driver::Lifecycle;
use crate::lifecycle::join::{JoinOptions, Joiner};
use crate::local::bootstrap_mode::BootstrapDiscovery;
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::{Candidacy, MembershipState};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, FaultPoint};
use crate::membership::founding::founding_membership;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval while there is nothing to probe.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval of a member that has a leader. It coincides with the node's other periodic work.
const MEMBER_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after the discovery backend failed or refused to register the new cluster.
const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(30);
/// Initial interval between a member's checks for a duplicate cluster. It is short because other
/// cores may still be joining, and doubles after each check.
const MIN_DUPLICATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Upper limit of that interval. A duplicate cluster is an operator error, not an emergency, so
/// rare checks suffice.
const MAX_DUPLICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Time without a leader after which member addresses are rediscovered. Longer than an election.
const REDISCOVERY_DELAY: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PROBES: usize = 128;

pub type ProbeOutcome = (String, Result<ProbeResponse, ProbeError>);

/// The progress of bootstrap, as shown to operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootstrapStatus {
    pub probes: Vec<ProbeOutcome>,
    /// Why this node is not in a cluster yet.
    pub waiting_for: Option<String>,
    /// Probed cores that this cluster has removed, but that keep running under its ID.
    pub split_cores: BTreeSet<NodeId>,
}

pub(crate) struct Bootstrapper {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    lifecycle: Arc<Lifecycle>,
    joiner: Arc<Joiner>,
    status: watch::Sender<BootstrapStatus>,
    discovery: Arc<dyn BootstrapDiscovery>,
    /// The decision logic. Created in the first round, and again if the node ID or the expected
    /// number of cores changes.
    state: Option<BootstrapState>,
    started_at: Instant,
    /// Join attempts since this node was last in a cluster.
    join_attempts: u32,
    last_logged_reason: Option<String>,
    leaderless_since: Option<Instant>,
    /// When this member last checked for a duplicate cluster, and the interval until the next
    /// check.
    last_duplicate_check: Option<(Instant, Duration)>,
    split_detector: SplitDetector,
}

/// Finds removed cores that run on as a second cluster with the same ID, as after a recovery.
#[derive(Default)]
struct SplitDetector {
    /// The removed cores that claimed to be members in the previous check.
    suspects: BTreeSet<NodeId>,
}

impl SplitDetector {
    /// Returns the removed cores that claim to be in `cluster` for the second time in a row. Once
    /// proves nothing, because every core learns of its removal a little late.
    fn check(
        &mut self,
        probes: &[ProbeOutcome],
        cluster: ClusterId,
        is_removed: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let suspects = probes
            .iter()
            .filter_map(|(_, result)| result.as_ref().ok())
            .filter(|response| response.cluster == Some(cluster) && is_removed(response.node))
            .map(|response| response.node)
            .collect();
        let previous = std::mem::replace(&mut self.suspects, suspects);
        &previous & &self.suspects
    }
}

/// Makes a node that has left its cluster look for a cluster to join again. Does nothing in any
/// other state, or if discovery is not configured.
pub(crate) async fn restart(
    context: &NodeContext,
    store: &Arc<IdentityStore>,
) -> Result<(), DiskError> {
    if context.settings.bootstrap_mode.discovery().is_none() {
        return Ok(());
    }
    let node = context.new_node_id();
    let founder_name = context.settings.name.clone();
    let update = store.update(move |identity| {
        if let MembershipState::Removed {
            claimed_cluster, ..
        } = &identity.state
            && identity.pending_join.is_none()
        {
            // An unfinished `quorate node init` may have claimed a cluster ID, and a retry must
            // claim the same one. Keep that ID as a promise to this node itself.
            let promise = claimed_cluster.map(|cluster| BootstrapPromise {
                founder: node,
                founder_name,
                cluster,
            });
            // Join only: other nodes may rely on the promise that this node gave for its
            // earlier cluster, so it must not help to form another.
            identity.state = MembershipState::Bootstrapping(Candidacy {
                node,
                is_join_only: true,
                promise,
                may_have_claimed: false,
            });
        }
    });
    update.await
}

impl Bootstrapper {
    pub(crate) fn new(
        context: Arc<NodeContext>,
        identity: Arc<IdentityStore>,
        lifecycle: Arc<Lifecycle>,
        joiner: Arc<Joiner>,
        status: watch::Sender<BootstrapStatus>,
        discovery: Arc<dyn BootstrapDiscovery>,
    ) -> Self {
        Self {
            context,
            identity,
            lifecycle,
            joiner,
            status,
            discovery,
            state: None,
            started_at: Instant::now(),
            join_attempts: 0,
            last_logged_reason: None,
            leaderless_since: None,
            last_duplicate_check: None,
            split_detector: SplitDetector::default(),
        }
    }

    pub(crate) async fn start_server(&self) -> Result<(), NodeError> {
        let server = BootstrapServer::new(Arc::clone(&self.context), Arc::clone(&self.identity));
        self.lifecycle
            .start_bootstrap_server(Arc::new(server))
            .await
    }

    pub(crate) async fn run(mut self) {
        loop {
            let delay = self.run_round().await;
            tokio::time::sleep(delay).await;
        }
    }

    /// Runs one round and returns the delay before the next.
    async fn run_round(&mut self) -> Duration {
        let identity = self.identity.get();
        let candidacy = match identity.state {
            // A join is under way in a separate task; wait for its outcome.
            _ if identity.pending_join.is_some() => return IDLE_INTERVAL,
            MembershipState::Bootstrapping(candidacy) => candidacy,
            MembershipState::InCluster(membership) => {
                self.join_attempts = 0;
                self.clear_wait_reason();
                return self.run_member_round(membership.cluster).await;
            }
            MembershipState::Fresh
            | MembershipState::Removed { .. }
            | MembershipState::Restoring
            | MembershipState::Restored { .. } => {
                self.publish_status(BootstrapStatus::default());
                return IDLE_INTERVAL;
            }
        };
        if let Err(error) = self.start_server().await {
            self.context.fail(error);
            return IDLE_INTERVAL;
        }
        self.last_duplicate_check = None;
        let Some(addresses) = self.discovery.addresses().borrow().clone() else {
            self.publish_status(BootstrapStatus {
                waiting_for: self.describe_earlier_data(),
                ..BootstrapStatus::default()
            });
            return IDLE_INTERVAL;
        };
        // A core that needs no other's promise has only the lookup to show that it is the first.
        let lookup_problem = if addresses.is_empty() && self.discovery.expected_cores() == Some(1) {
            self.discovery.empty_result_problem()
        } else {
            None
        };
        let probes = self.probe_all(addresses, None).await;
        let action = self.decide(candidacy, &probes, lookup_problem);
        // The node may have joined or formed a cluster while the probes were in flight.
        if !matches!(self.identity.get().state, MembershipState::Bootstrapping(_)) {
            return IDLE_INTERVAL;
        }
        let waiting_for = match &action {
            BootstrapAction::Wait(reason) => Some(self.describe_wait_reason(reason, &probes)),
            // Report why the previous join failed, if there was one.
            BootstrapAction::Join(_) => self.joiner.last_error(),
            // Keep the previous reason: a claim that was refused may be refused again.
            BootstrapAction::Form => self.last_logged_reason.clone(),
            _ => None,
        };
        self.publish_status(BootstrapStatus {
            probes: probes.clone(),
            waiting_for,
            ..BootstrapStatus::default()
        });
        match self.execute(action, &probes).await {
            Ok(delay) => delay,
            Err(error) => {
                self.context.fail(error);
                IDLE_INTERVAL
            }
        }
    }

    /// Warns if a discovered core belongs to a different cluster of the same name, which an
    /// operator may have formed manually, or runs on although this cluster has removed it.
    async fn check_for_duplicate_cluster(&mut self, cluster: ClusterId) {
        let addresses = self.discovery.addresses().borrow().clone();
        let is_due = self
            .last_duplicate_check
            .is_none_or(|(checked_at, interval)| checked_at.elapsed() >= interval);
        let Some(addresses) = addresses.filter(|_| is_due) else {
            return;
        };
        let next_interval =
            |(_, interval): (Instant, Duration)| MAX_DUPLICATE_CHECK_INTERVAL.min(interval * 2);
        self.last_duplicate_check = Some((
            Instant::now(),
            self.last_duplicate_check
                .map_or(MIN_DUPLICATE_CHECK_INTERVAL, next_interval),
        ));
        let probes = self.probe_all(addresses, None).await;
        let active = self.lifecycle.active_member();
        let split_cores = self.split_detector.check(&probes, cluster, |node| {
            let core = active.as_ref().map(|active| active.core());
            core.is_some_and(|core| core.read_local(|state| state.has_tombstone(node)))
        });
        for (address, result) in &probes {
            if let Ok(response) = result
                && let Some(other_cluster) = response.cluster
                && (other_cluster != cluster || split_cores.contains(&response.node))
            {
                tracing::warn!(
                    %address, other_cluster_id = %other_cluster, cluster_id = %cluster,
                    "found a second cluster with the same name; stop the cores of one cluster or \
                     make them leave it"
                );
            }
        }
        self.publish_status(BootstrapStatus {
            probes,
            waiting_for: None,
            split_cores,
        });
    }

    /// Runs one round as a member. After a while without a leader, rediscovers the other members,
    /// because all their addresses may have changed.
    async fn run_member_round(&mut self, cluster: ClusterId) -> Duration {
        let active = self.lifecycle.active_member();
        let has_leader =
            |active: &Arc<ActiveMember>| active.core().replica().group().leader().is_some();
        let Some(active) = active.filter(|active| !has_leader(active)) else {
            self.leaderless_since = None;
            self.check_for_duplicate_cluster(cluster).await;
            return aligned_delay(self.context.cluster_clock.now(), MEMBER_INTERVAL);
        };
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        let addresses = self.discovery.addresses().borrow().clone();
        if let Some(addresses) = addresses
            && since.elapsed() >= REDISCOVERY_DELAY
        {
            let context = &self.context;
            find_members(
                &context.settings.environment,
                &context.settings.transport,
                || context.platform.bind_for_join(),
                self.without_own_addresses(addresses),
                cluster,
                &active.directory,
            )
            .await;
            return REDISCOVERY_DELAY;
        }
        IDLE_INTERVAL
    }

    fn without_own_addresses(&self, mut addresses: Vec<String>) -> Vec<String> {
        let own_addresses = &self.context.settings.advertise;
        addresses.retain(|address| !own_addresses.contains(address));
        addresses
    }

    /// Chooses the next action. `candidacy` is this node's state from before the probes were sent.
    /// A `lookup_problem` counts like an address that does not respond.
    fn decide(
        &mut self,
        candidacy: Candidacy,
        probes: &[ProbeOutcome],
        lookup_problem: Option<String>,
    ) -> BootstrapAction {
        let node = candidacy.node;
        let initial_promise = candidacy.promise;
        // Without an expected number of cores, `BootstrapState` only joins existing clusters.
        let expected_cores = self
            .discovery
            .expected_cores()
            .filter(|_| !candidacy.is_join_only);
        let promise = self.stored_promise();
        let previous = self.state.take();
        let previous = previous.filter(|previous| previous.is_configured_for(node, expected_cores));
        let new_state = || {
            let settings = &self.context.settings;
            BootstrapState::new(
                node,
                settings.name.clone(),
                expected_cores,
                &settings.timing,
            )
        };
        let state = self.state.insert(previous.unwrap_or_else(new_state));
        let unreachable = probes
            .iter()
            .filter_map(|(address, result)| match result.as_ref().err()? {
                error if error.is_ignorable() => None,
                ProbeError::Connection(JoinConnectionError::Unreachable { attempts: failures }) => Some(format!(
                    "{failures}; start that core, which may already be in a cluster, or correct the \
                     address"
                )),
                error => Some(format!("{address}: {error}")),
            });
        let round = ProbeRound {
            promise_at_start: initial_promise,
            responses: probes
                .iter()
                .filter_map(|(_, result)| result.clone().ok())
                .collect(),
            failures: unreachable.chain(lookup_problem).collect(),
        };
        let now_ms = self.started_at.elapsed().as_millis() as u64;
        match state.step(now_ms, promise.as_ref(), &round) {
            // The discovery backend may have recorded this node's claim, in which case no other
            // cluster can be formed, so finish forming this one. That is safe because the node had
            // enough promises before it claimed, and they hold even if the cores that gave them are
            // no longer discovered.
            BootstrapAction::ReleasePromise
            | BootstrapAction::Wait(WaitReason::TooFewCores { .. })
                if self.may_have_claimed() =>
            {
                BootstrapAction::Form
            }
            action => action,
        }
    }

    fn stored_promise(&self) -> Option<BootstrapPromise> {
        match self.identity.get().state {
            MembershipState::Bootstrapping(candidacy) => candidacy.promise,
            _ => None,
        }
    }

    fn may_have_claimed(&self) -> bool {
        let state = self.identity.get().state;
        matches!(state, MembershipState::Bootstrapping(candidacy) if candidacy.may_have_claimed)
    }

    /// Executes `action` and returns the delay before the next round.
    async fn execute(
        &mut self,
        action: BootstrapAction,
        probes: &[ProbeOutcome],
    ) -> Result<Duration, NodeError> {
        match action {
            BootstrapAction::Wait(_) => {}
            BootstrapAction::Join(cluster) => return self.join(cluster, probes).await,
            BootstrapAction::Propose => {
                promise_to_self(&self.context, &self.identity).await?;
                return Ok(Duration::ZERO);
            }
            BootstrapAction::RequestPromises(nodes) => {
                self.request_promises(&nodes, probes).await;
                return Ok(Duration::ZERO);
            }
            BootstrapAction::ReleasePromise => self.release_promise().await?,
            BootstrapAction::Form => return self.form_cluster(probes).await,
        }
        Ok(PROBE_INTERVAL)
    }

    /// Asks `nodes` to promise to this node's cluster. The next probe round shows whether they did.
    async fn request_promises(&self, nodes: &[NodeId], probes: &[ProbeOutcome]) {
        let Some(promise) = self.stored_promise() else {
            return;
        };
        let is_target = |probe: &&ProbeOutcome| {
            probe
                .1
                .as_ref()
                .is_ok_and(|response| nodes.contains(&response.node))
        };
        let addresses = probes.iter().filter(is_target);
        let addresses = addresses.map(|(address, _)| address.clone()).collect();
        self.probe_all(addresses, Some(promise)).await;
    }

    async fn release_promise(&self) -> Result<(), NodeError> {
        // Take the lock so that the promise is not withdrawn while a concurrent `quorate node init`
        // is forming the promised cluster.
        let _membership_guard = self.lifecycle.lock_membership().await;
        let current_promise = self.stored_promise();
        let update = self.identity.update(|identity| {
            if let MembershipState::Bootstrapping(candidacy) = &mut identity.state
                && candidacy.promise == current_promise
            {
                candidacy.promise = None;
            }
        });
        Ok(update.await?)
    }

    /// Claims the promised cluster with the discovery backend, persists the membership and starts
    /// the node as its founder.
    async fn form_cluster(&mut self, probes: &[ProbeOutcome]) -> Result<Duration, NodeError> {
        let Some(promise) = self.stored_promise() else {
            return Ok(PROBE_INTERVAL);
        };
        self.context.fault_point(FaultPoint::BootstrapAgreed);
        let claim_result = claim_cluster(&self.identity, &*self.discovery, promise.cluster).await?;
        if let Err(reason) = claim_result {
            self.publish_status(BootstrapStatus {
                probes: probes.to_vec(),
                waiting_for: Some(reason),
                ..BootstrapStatus::default()
            });
            return Ok(CLAIM_RETRY_DELAY);
        }
        self.context.fault_point(FaultPoint::BootstrapClaimed);
        let _membership_guard = self.lifecycle.lock_membership().await;
        let expected = self.discovery.expected_cores().unwrap_or(0);
        let membership =
            founding_membership(&self.context, promise.founder, promise.cluster, expected)?;
        let update = self.identity.update(move |identity| {
            // While the claim was in flight, an operator may have run `quorate node init` or
            // started a join. In that case, leave the state as it is.
            let is_promise_unchanged = matches!(&identity.state, MembershipState::Bootstrapping(candidacy)
                if candidacy.promise.as_ref() == Some(&promise));
            if is_promise_unchanged && identity.pending_join.is_none() {
                identity.state = MembershipState::InCluster(membership);
            }
        });
        update.await?;
        if self.identity.get().membership().is_some() && !self.lifecycle.tasks().is_stopping() {
            self.context.fault_point(FaultPoint::BootstrapStarted);
            self.lifecycle.start_incarnation().await?;
        }
        Ok(IDLE_INTERVAL)
    }

    /// Starts joining `cluster`, through a different one of its cores on each attempt, and returns
    /// the backoff before the next round.
    async fn join(
        &mut self,
        cluster: ClusterId,
        probes: &[ProbeOutcome],
    ) -> Result<Duration, NodeError> {
        let member_addresses = probes.iter().filter(|(_, result)| {
            let probed_cluster = result.as_ref().ok().and_then(|response| response.cluster);
            probed_cluster == Some(cluster)
        });
        let member_addresses: Vec<&String> = member_addresses.map(|(address, _)| address).collect();
        let Some(core) =
            member_addresses.get(self.join_attempts as usize % member_addresses.len().max(1))
        else {
            return Ok(PROBE_INTERVAL);
        };
        tracing::info!(%core, cluster_id = %cluster, "discovered an existing cluster; joining it");
        let options = JoinOptions {
            core: (*core).clone(),
            token: None,
            may_wipe: false,
        };
        // Join only if this node is still bootstrapping: an operator may have made it form a
        // cluster in the meantime.
        let is_bootstrapping =
            |state: &MembershipState| matches!(state, MembershipState::Bootstrapping(_));
        if let Err(error) = self.joiner.join_if(options, is_bootstrapping).await {
            tracing::warn!(%core, %error, "failed to start joining the discovered cluster");
        }
        self.join_attempts += 1;
        // Retry quickly at first: the first attempt may simply have been too early.
        let delay =
            PROBE_INTERVAL * 2_u32.saturating_pow(self.join_attempts.saturating_sub(1).min(10));
        Ok(delay.min(MAX_JOIN_BACKOFF))
    }

    /// Probes all addresses except this node's own, optionally asking each core for a promise.
    async fn probe_all(
        &self,
        addresses: Vec<String>,
        requested_promise: Option<BootstrapPromise>,
    ) -> Vec<ProbeOutcome> {
        let requests = self
            .without_own_addresses(addresses)
            .into_iter()
            .map(|address| {
                let requested_promise = requested_promise.clone();
                async move {
                    let result = self.probe(&address, requested_promise).await;
                    (address, result)
                }
            });
        let probes = stream::iter(requests).buffered(MAX_CONCURRENT_PROBES);
        probes.collect().await
    }

    async fn probe(
        &self,
        address: &str,
        requested_promise: Option<BootstrapPromise>,
    ) -> Result<ProbeResponse, ProbeError> {
        let context = &self.context;
        let settings = &context.settings;
        let Some(cookie) = &settings.cookie else {
            let reason = String::from("node.cookie is not set, so this node cannot authenticate");
            return Err(ProbeError::InvalidResponse(reason));
        };
        let prober = Prober {
            environment: &settings.environment,
            transport: &settings.transport,
            cookie,
            external_credentials: settings.pki.as_ref(),
            cluster_name: &settings.cluster_name,
            expected_cores: self.discovery.expected_cores(),
            now: context.wall_clock.now(),
        };
        let socket = context.platform.bind_for_join();
        let socket = socket.map_err(|error| JoinConnectionError::Endpoint(error.to_string()))?;
        prober.probe(address, socket, requested_promise).await
    }

    /// Clears the wait reason once this node is a member. The probe results stay visible to
    /// operators.
    fn clear_wait_reason(&mut self) {
        self.last_logged_reason = None;
        self.status
            .send_if_modified(|current| current.waiting_for.take().is_some());
    }

    /// Publishes `status`, and logs the wait reason if it has changed.
    fn publish_status(&mut self, status: BootstrapStatus) {
        if status.waiting_for != self.last_logged_reason {
            self.last_logged_reason.clone_from(&status.waiting_for);
            if let Some(reason) = &self.last_logged_reason {
                tracing::info!(%reason, "waiting to form or join a cluster");
            }
        }
        self.status.send_if_modified(|current| {
            let is_changed = *current != status;
            *current = status;
            is_changed
        });
    }

    /// Formats `reason`. If cores are missing, appends the first refused probe as a possible cause.
    fn describe_wait_reason(&self, reason: &WaitReason, probes: &[ProbeOutcome]) -> String {
        let earlier_data = match reason {
            WaitReason::NoCluster => self.describe_earlier_data(),
            _ => None,
        };
        let text = earlier_data.unwrap_or_else(|| reason.to_string());
        let lacks_cores = matches!(
            reason,
            WaitReason::TooFewCores { .. } | WaitReason::NoCluster
        );
        let mut refusals = probes.iter().filter_map(|(address, result)| match result {
            Err(error @ ProbeError::Refused(_)) => Some((address, error)),
            _ => None,
        });
        match refusals.next() {
            Some((address, error)) if lacks_cores => format!("{text}; {address}: {error}"),
            _ => text,
        }
    }

    /// The advice for a core that may not form a cluster, because that would replace its store.
    fn describe_earlier_data(&self) -> Option<String> {
        let damage = self.identity.get().damage?;
        if !self.context.platform.has_earlier_data() {
            return None;
        }
        Some(format!(
            "{damage}, and this core has not found its cluster yet; its data directory may be the \
             only copy: start the other cores, or see docs/guides/replace-a-core.md"
        ))
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::member::Roles;
    use quorate_model::cluster::node_name::NodeName;

    use super::*;

    fn probe(node: u64, cluster: Option<ClusterId>) -> ProbeOutcome {
        let response = ProbeResponse {
            node: NodeId::new(node),
            name: NodeName::new("core@host").unwrap(),
            roles: Roles::Core,
            cluster,
            is_joining: false,
            expected_cores: None,
            promise: None,
        };
        (format!("host:{node}"), Ok(response))
    }

    #[test]
    fn removed_core_that_keeps_claiming_membership_is_a_second_cluster() {
        let cluster = ClusterId::new(1);
        let is_removed = |node| node != NodeId::new(1);
        let mut detector = SplitDetector::default();
        let mut probes = [1, 2, 3].map(|node| probe(node, Some(cluster)));
        assert!(detector.check(&probes, cluster, is_removed).is_empty());

        // Core 3 has learnt of its removal.
        probes[2] = probe(3, None);
        let split = detector.check(&probes, cluster, is_removed);
        assert_eq!(split, BTreeSet::from([NodeId::new(2)]));
        assert!(detector.check(&[], cluster, is_removed).is_empty());
    }
}
