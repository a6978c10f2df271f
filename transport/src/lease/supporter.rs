//! One core's support for the leases of all nodes.
//!
//! The core answers a renewal with a *promise* not to withdraw its support for that node for the
//! duration of the lease. Once its promises have run out, it may *withdraw*, and never renews that
//! lease again. Neither is stored on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::cluster::lease::{Lease, MAX_LEASE_MS};
use quorate_model::ids::{NodeId, Origin, Revision};
use quorate_model::protocol::lease::RenewalOutcome;
use quorate_model::state::ClusterState;
use tokio::time::Instant;

use crate::lease::drift::drift_margin;

#[derive(Debug)]
pub struct Supporter {
    origin: Origin,
    started_at: Instant,
    /// How long a node that has just come up has for acquiring its first lease.
    startup_grace: Duration,
    /// Whether this core has applied the registration of its own incarnation. Until then, a
    /// suspension can still commit on a withdrawal that it has forgotten.
    is_registered: bool,
    /// The revision of the state that was observed last, and its voters.
    revision: Revision,
    voters: BTreeSet<NodeId>,
    /// Has an entry for each member that can serve clients.
    nodes: BTreeMap<NodeId, NodeSupport>,
}

#[derive(Clone, Copy, Debug)]
struct NodeSupport {
    /// `None` while the node is down.
    lease: Option<Lease>,
    /// Leases with a lower ID have ended or been withdrawn from. Never decreases.
    first_renewable: Revision,
    /// Covers all leases of the node. Never decreases.
    promised_until: Instant,
    heard_at: Option<Instant>,
}

/// What a core knows about a node that is up.
#[derive(Clone, Copy, Debug)]
pub struct SupportedLease {
    pub node: NodeId,
    pub lease: Lease,
    pub promised_until: Instant,
    pub heard_at: Option<Instant>,
}

impl Supporter {
    pub fn new(origin: Origin, startup_grace: Duration, now: Instant) -> Self {
        Self {
            origin,
            started_at: now,
            startup_grace,
            is_registered: false,
            revision: Revision::default(),
            voters: BTreeSet::new(),
            nodes: BTreeMap::new(),
        }
    }

    /// Whether this core has run before, and no leader has registered it since.
    pub const fn is_restarting(&self) -> bool {
        self.origin.incarnation.get() > 1 && !self.is_registered
    }

    pub fn uptime(&self, now: Instant) -> Duration {
        now - self.started_at
    }

    /// When the promise for a renewal begins: at the latest time at which it can have been sent, so
    /// that its delay does not postpone a suspension.
    fn promise_start(&self, lease: Lease, max_uptime: Option<Duration>, now: Instant) -> Instant {
        let Some(max_uptime) = max_uptime else {
            return now;
        };
        let delay = self.uptime(now).saturating_sub(max_uptime);
        // This core may have been paused, so the rest of the promise must allow for another renewal.
        let max_delay = lease.duration() * 3 / 4;
        now - delay.min(max_delay)
    }

    pub const fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Must be called whenever the members or the voters have changed.
    pub fn observe(&mut self, state: &ClusterState, now: Instant) {
        let view = state.view();
        let own_member = view.member(self.origin.node);
        self.is_registered =
            own_member.is_some_and(|member| member.incarnation == self.origin.incarnation);
        let have_voters_changed = state.voters_changed_at() > self.revision;
        self.revision = state.revision();
        self.voters.clone_from(state.voters());
        self.nodes.retain(|node, _| view.member(*node).is_some());
        for member in view.members().filter(|member| member.roles.is_replicant()) {
            let support = self.nodes.entry(member.id).or_insert(NodeSupport {
                lease: None,
                first_renewable: Revision::default(),
                promised_until: now,
                heard_at: None,
            });
            let lease = member.is_up().then_some(member.lease);
            // Before it restarted, this core may have made a promise for a lease that is new to it.
            // After a change of voters, it stands in for the promises of the previous ones.
            let is_new_lease = lease != support.lease;
            if is_new_lease || have_voters_changed {
                support.promise(member.lease.duration().max(self.startup_grace), now);
            }
            support.lease = lease;
            if !lease.is_some_and(Lease::is_renewable) {
                support.end_leases_through(state.revision());
            }
        }
    }

    pub fn record_contact(&mut self, node: NodeId, now: Instant) {
        if let Some(support) = self.nodes.get_mut(&node) {
            support.heard_at = Some(now);
        }
    }

    /// Handles a renewal, even of a lease whose entry this core has yet to apply. `stored_voters` are
    /// the voters of the last membership in this core's Raft log, unless that is joint.
    pub fn renew(
        &mut self,
        node: NodeId,
        lease: Lease,
        max_uptime: Option<Duration>,
        stored_voters: Option<&BTreeSet<NodeId>>,
        now: Instant,
    ) -> RenewalOutcome {
        let promise_start = self.promise_start(lease, max_uptime, now);
        let Some(support) = self.nodes.get_mut(&node) else {
            return RenewalOutcome::Unavailable;
        };
        if lease.id < support.first_renewable {
            return RenewalOutcome::Withdrawn;
        }
        // A stored change of voters may have committed. The new voters wait for the duration of one
        // promise, so a later promise could outlast their wait.
        let are_voters_current = stored_voters == Some(&self.voters);
        if !self.is_registered || !are_voters_current || lease.duration_ms > MAX_LEASE_MS {
            return RenewalOutcome::Unavailable;
        }
        support.promise(lease.duration(), promise_start);
        RenewalOutcome::Promised
    }

    /// Withdraws from the node's current lease, if that is `id` and all promises have run out.
    pub fn withdraw(&mut self, node: NodeId, id: Revision, now: Instant) -> bool {
        let Some(support) = self.nodes.get_mut(&node) else {
            return false;
        };
        let is_current = support.lease.is_some_and(|lease| lease.id == id);
        let is_promised = now < support.promised_until;
        if !is_current || is_promised {
            return false;
        }
        support.end_leases_through(id);
        true
    }

    pub fn leases(&self) -> impl Iterator<Item = SupportedLease> {
        self.nodes.iter().filter_map(|(node, support)| {
            Some(SupportedLease {
                node: *node,
                lease: support.lease?,
                promised_until: support.promised_until,
                heard_at: support.heard_at,
            })
        })
    }
}

impl NodeSupport {
    fn promise(&mut self, duration: Duration, from: Instant) {
        let margin = drift_margin(duration);
        self.promised_until = self.promised_until.max(from + duration + margin);
    }

    fn end_leases_through(&mut self, id: Revision) {
        self.first_renewable = self.first_renewable.max(id.next());
    }
}
