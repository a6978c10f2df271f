//! Passes members, access rules and notices to this node's broker, and fences it while the node has
//! no lease. Cores report through `ApplyObserver`, and replicants through `ViewObserver`.
//!
//! A fenced node is *isolated* if its broker is hung, or unless its probes of other nodes point to
//! a failure of the cores.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_broker::{Peers, ServingLease};
use quorate_core::ApplyObserver;
use quorate_core::CoreNode;
use quorate_model::ids::{ClusterId, Revision, TenantId};
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::Applied;
use quorate_model::state::view::ClusterView;
use quorate_replicant::{Readiness, Replicant, ViewObserver};
use quorate_transport::sleep_aligned;
use tokio::time::Instant;

use crate::handle::{ClusterHandle, Diagnosis, PROBE_TIMEOUT};

/// How often a core without a lease checks whether it has become a member, or recovered.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the finding that the cores have failed is relied on. Outlasts a lost probe.
pub const OUTAGE_VALIDITY: Duration = Duration::from_millis(2_500);

/// Forwards cluster changes to the broker, on both cores and replicants.
pub struct BrokerObserver {
    peers: Peers,
    last_observed: Mutex<LastObserved>,
}

/// The cluster and revision of the newest state that a core has passed to its broker.
#[derive(Default)]
struct LastObserved(Option<(ClusterId, Revision)>);

/// How a state relates to the last one that the broker has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Observation {
    /// It is older, or belongs to no cluster yet. The broker must not see it.
    Ignored,
    /// The broker has seen no state of this cluster. The entry that forms a cluster can follow
    /// other data, as after a restore, so the changes of one entry are not enough.
    First,
    Next,
}

impl LastObserved {
    /// Records `revision` unless it is ignored. A core that restarts within the same process
    /// replays its Raft log to the same broker, which must not be taken back to the outdated member
    /// lists of those entries.
    fn observe(&mut self, cluster: ClusterId, revision: Revision) -> Observation {
        let observation = match self.0 {
            Some((observed, _)) if observed != cluster => Observation::First,
            Some((_, observed)) if revision < observed => return Observation::Ignored,
            Some(_) => Observation::Next,
            None => Observation::First,
        };
        self.0 = Some((cluster, revision));
        observation
    }
}

impl BrokerObserver {
    pub fn new(peers: Peers) -> Self {
        Self {
            peers,
            last_observed: Mutex::default(),
        }
    }

    fn observe(&self, state: &ClusterState) -> Observation {
        let Some(cluster) = state.view().cluster() else {
            return Observation::Ignored;
        };
        let mut last_observed = self.last_observed.lock();
        last_observed.observe(cluster.id, state.revision())
    }

    fn pass_on_all(&self, view: &ClusterView) {
        self.peers.members_changed(view);
        self.peers.access_changed(view);
        self.peers.catalog_changed(view);
    }
}

impl ApplyObserver for BrokerObserver {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        let Some(applied) = applied else {
            return;
        };
        match self.observe(state) {
            Observation::Ignored => return,
            Observation::First => self.pass_on_all(state.view()),
            Observation::Next => {}
        }
        if applied.changes.iter().any(Change::affects_members) {
            self.peers.members_changed(state.view());
        }
        let tenants = applied.changes.iter().filter_map(Change::access_tenant);
        for tenant in BTreeSet::from_iter(tenants) {
            self.peers.access_changed_in(state.view(), tenant);
        }
        if applied.changes.iter().any(Change::affects_catalog) {
            self.peers.catalog_changed(state.view());
        }
        let local_node = state.view().local_node();
        let notices = applied
            .notices
            .iter()
            .filter(|(recipient, _)| Some(*recipient) == local_node);
        let notices: Vec<Notice> = notices.map(|(_, notice)| notice.clone()).collect();
        if !notices.is_empty() {
            self.peers.apply_notices(notices);
        }
    }

    fn is_broker_hung(&self) -> bool {
        self.peers.is_hung()
    }

    fn restored(&self, state: &ClusterState) {
        if self.observe(state) != Observation::Ignored {
            self.pass_on_all(state.view());
        }
    }
}

impl ViewObserver for BrokerObserver {
    fn members_changed(&self, view: &ClusterView) {
        self.peers.members_changed(view);
    }

    fn access_changed(&self, view: &ClusterView, tenant: TenantId) {
        self.peers.access_changed_in(view, tenant);
    }

    fn catalog_changed(&self, view: &ClusterView) {
        self.peers.catalog_changed(view);
    }

    fn notices(&self, notices: Vec<Notice>) {
        self.peers.apply_notices(notices);
    }

    fn resync(&self) -> BoxFuture<'static, ()> {
        self.peers.resync()
    }

    fn is_broker_hung(&self) -> bool {
        self.peers.is_hung()
    }
}

/// Keeps the broker fenced whenever the node lacks a valid lease or has yet to resync, since other
/// nodes may have taken over its clients. Runs until the node stops.
///
/// With `serve_when_isolated`, a node is never fenced again once it has served clients. This
/// favours availability, at the risk of losing acknowledged messages.
pub async fn run_fencing(cluster: ClusterHandle, peers: Peers, serve_when_isolated: bool) {
    let fence = Fence {
        peers,
        serve_when_isolated,
        has_served: false,
    };
    match cluster {
        ClusterHandle::Core(node) => fence.run_core(&node).await,
        ClusterHandle::Replicant(node) => fence.run_replicant(&node).await,
    }
}

/// Disconnects all clients once this node has been fenced and isolated from the other nodes for
/// `grace`, so that they reconnect elsewhere. Clients stay if the other nodes are fenced too, which
/// points to a failure of the cores; the broker is then told that it may go on accepting publishes.
pub async fn evict_clients_when_isolated(cluster: ClusterHandle, peers: Peers, grace: Duration) {
    let mut isolated_since = None;
    let mut was_outage = false;
    let validity = cluster.timing().with_latency(OUTAGE_VALIDITY);
    loop {
        sleep_aligned(cluster.clock().now(), PROBE_TIMEOUT).await;
        let now = Instant::now();
        // Probing starts before the lease expires, so that an outage delays QoS 0 only briefly.
        let is_fenced = peers.is_fenced();
        let needs_diagnosis = is_fenced || cluster.is_lease_overdue();
        let diagnosis = if !needs_diagnosis {
            None
        } else if peers.is_hung() {
            Some(Diagnosis::Isolated)
        } else {
            Some(cluster.diagnose().await)
        };
        let is_outage = diagnosis == Some(Diagnosis::Outage);
        // Two probes in a row, so that a node that has just resumed gets the chance to rejoin.
        if mem::replace(&mut was_outage, is_outage) && is_outage {
            peers.report_outage(now + validity);
        }
        if !is_fenced || diagnosis != Some(Diagnosis::Isolated) {
            isolated_since = None;
            continue;
        }
        // After a cluster-wide outage, some nodes are ready slightly before the others, which then
        // appear isolated. The grace period keeps those from disconnecting their clients.
        let since = *isolated_since.get_or_insert(now);
        if since.elapsed() >= grace && peers.is_fenced() {
            peers.redirect_clients();
        }
    }
}

/// Passes the node's lease deadline to the broker, which is fenced once the deadline is reached.
struct Fence {
    peers: Peers,
    serve_when_isolated: bool,
    /// Whether the broker has ever been given a lease.
    has_served: bool,
}

impl Fence {
    fn set_lease(&mut self, leased_until: Option<Instant>) {
        self.has_served |= leased_until.is_some();
        self.peers.set_lease(match leased_until {
            _ if self.serve_when_isolated && self.has_served => ServingLease::Unlimited,
            Some(deadline) => ServingLease::Until(deadline),
            None => ServingLease::Expired,
        });
    }

    /// Keeps the broker's lease up to date, withholding it unless the replicant is ready to serve.
    async fn run_replicant(mut self, replicant: &Replicant) {
        let mut readiness = replicant.watch_readiness();
        let mut deadline = replicant.watch_lease_deadline();
        loop {
            // The readiness is read last, so that it is no older than the lease.
            let lease = *deadline.borrow_and_update();
            let is_ready = *readiness.borrow_and_update() == Readiness::Ready;
            self.set_lease(lease.filter(|_| is_ready));
            tokio::select! {
                biased;
                Ok(()) = readiness.changed() => {}
                Ok(()) = deadline.changed() => {}
                else => return,
            }
        }
    }

    /// Like `run_replicant`, but also resyncs the broker, keeping it fenced meanwhile, whenever the
    /// core's sync generation changes: after it has rejoined the cluster or installed a snapshot.
    async fn run_core(mut self, node: &CoreNode) {
        let mut synced_generation = None;
        let mut operation = node.watch_operation();
        loop {
            operation.mark_unchanged();
            // Stop serving: a pending `join --wipe` would discard what the broker acknowledges now.
            if node.is_joining_with_wipe() {
                self.peers.set_lease(ServingLease::Expired);
                tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
                continue;
            }
            let changed = node.incarnation_changed();
            // The lease counts only once the cluster has registered this run of the node as up.
            let lease = node.lease_deadline().filter(|_| node.is_up());
            let lease = lease.filter(|deadline| Instant::now() < *deadline);
            // The generation is read last, so that it is no older than the lease.
            let generation = node.sync_generation();
            if lease.is_some() && synced_generation != generation {
                self.set_lease(None);
                // A hung broker would register only some of its clients, and could serve none.
                if self.peers.is_hung() {
                    tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
                    continue;
                }
                self.peers.resync().await;
                synced_generation = generation;
                continue;
            }
            self.set_lease(lease);
            let next_check = lease.unwrap_or_else(|| Instant::now() + LEASE_CHECK_INTERVAL);
            tokio::select! {
                biased;
                _ = tokio::time::timeout_at(next_check, changed) => {}
                Ok(()) = operation.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Observation::{First, Ignored, Next};
    use super::*;

    #[test]
    fn replayed_revisions_are_ignored() {
        let mut last_observed = LastObserved::default();
        let mut observe = |cluster, revision| {
            let cluster = ClusterId::new(cluster);
            let revision = Revision::new(revision);
            last_observed.observe(cluster, revision)
        };
        assert_eq!([observe(1, 5), observe(1, 9)], [First, Next]);
        assert_eq!([observe(1, 2), observe(1, 8)], [Ignored, Ignored]);
        // A snapshot may have the same revision as the last entry.
        assert_eq!([observe(1, 9), observe(1, 10)], [Next, Next]);
        assert_eq!([observe(2, 3), observe(2, 2)], [First, Ignored]);
    }
}
