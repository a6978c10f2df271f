//! The leader's lease table: tracks which of the nodes that serve clients are alive, and how far
//! each has caught up with the cluster state.
//!
//! The reports of a replicant ask for lease renewals and state the node's progress, and its core
//! passes both on to the leader:
//!
//! ```text
//! replicant ─ report ─> its core ── renewals, progress ──> leader
//!     ^                    ^                                 |
//!     `────────────────────┴─────── lease, watermark ────────'
//! ```
//!
//! Clocks are never compared across nodes. A node counts its lease from when it sent the request,
//! and the leader from when the request arrived, so the node's lease always ends first.
//!
//! The visibility watermark is the lowest revision that any serving node has reported as processed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_model::cluster::member::Member;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use quorate_model::state::ClusterState;
use quorate_model::state::view::ClusterView;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct LeaseTable {
    /// How long a lease lasts after its last renewal.
    expiry: Duration,
    term_state: Mutex<TermState>,
    watermark: watch::Sender<Revision>,
}

/// What the leader has learnt during one Raft term.
#[derive(Debug, Default)]
struct TermState {
    term: u64,
    /// The version of the member table that `by_revision` was built from.
    members_version: Option<u64>,
    /// When each node's lease expires, and the incarnation that holds the lease.
    deadlines: BTreeMap<NodeId, (Incarnation, Instant)>,
    /// The incarnations that this leader has proposed to mark down. The proposal may commit at any
    /// time during the term, so their leases are never renewed.
    revoked: BTreeMap<NodeId, Incarnation>,
    /// The latest revision that each node has reported, and the node's incarnation at the time.
    processed: BTreeMap<NodeId, (Incarnation, Revision)>,
    /// The processed revisions of the nodes that serve clients, lowest first. Each equals the
    /// node's entry in `processed`, or is 0 if it has none.
    by_revision: BTreeSet<(Revision, NodeId)>,
}

impl LeaseTable {
    pub(crate) fn new(expiry: Duration) -> Self {
        Self {
            expiry,
            term_state: Mutex::default(),
            watermark: watch::Sender::new(Revision::default()),
        }
    }

    /// Renews leases and returns the renewed incarnations. An expired lease is not renewed, because
    /// its node may be about to be marked down.
    pub(crate) fn renew(&self, term: u64, mut origins: Vec<Origin>) -> Vec<Origin> {
        let Some(mut term_state) = self.lock_term(term) else {
            return Vec::new();
        };
        // Read under the lock, so that it is no earlier than a check that found a lease expired.
        let now = Instant::now();
        origins.retain(|origin| {
            let existing = term_state.deadlines.get(&origin.node);
            let is_expired = existing.is_some_and(|(incarnation, deadline)| {
                *incarnation == origin.incarnation && *deadline <= now
            });
            if !is_expired {
                let lease = (origin.incarnation, now + self.expiry);
                term_state.deadlines.insert(origin.node, lease);
            }
            !is_expired
        });
        origins
    }

    /// Makes the expiry of these leases final for the rest of `term`.
    pub(crate) fn revoke(&self, term: u64, expired: &[Origin]) {
        let Some(mut term_state) = self.lock_term(term) else {
            return;
        };
        for origin in expired {
            term_state.revoked.insert(origin.node, origin.incarnation);
        }
    }

    /// Gives every node a fresh, full-length lease, unless its lease was revoked. Called when this
    /// leader was cut off or stalled and may have missed renewals.
    pub(crate) fn reset_deadlines(&self, term: u64) {
        let Some(mut term_state) = self.lock_term(term) else {
            return;
        };
        let TermState {
            deadlines, revoked, ..
        } = &mut *term_state;
        deadlines.retain(|node, (incarnation, _)| revoked.get(node) == Some(&*incarnation));
    }

    /// Records the revision that each reporting node has processed, and raises the watermark if
    /// possible.
    pub(crate) fn record_progress(
        &self,
        term: u64,
        reports: &[(NodeId, Revision)],
        state: &ClusterState,
    ) {
        let Some(mut term_state) = self.lock_term(term) else {
            return;
        };
        term_state.sync_members(state.view());
        for (node, revision) in reports {
            if let Some(member) = state.view().member(*node) {
                term_state.record_processed(member, *revision);
            }
        }
        self.publish_watermark(&term_state, state);
    }

    /// Updates the table to match the members in `state`, raises the watermark if possible, and
    /// returns the serving nodes whose leases have expired. A node that has no deadline yet,
    /// because it or the leader is new, gets a fresh, full-length lease.
    pub(crate) fn expired(&self, term: u64, state: &ClusterState) -> Vec<Origin> {
        let now = Instant::now();
        let Some(mut term_state) = self.lock_term(term) else {
            return Vec::new();
        };
        let serving: BTreeMap<NodeId, Incarnation> = state
            .view()
            .members()
            .filter(|member| serves_clients(member))
            .map(|member| (member.id, member.incarnation))
            .collect();
        term_state
            .deadlines
            .retain(|node, _| serving.contains_key(node));
        term_state
            .revoked
            .retain(|node, _| serving.contains_key(node));
        term_state.sync_members(state.view());
        self.publish_watermark(&term_state, state);
        let mut expired = Vec::new();
        for (node, incarnation) in serving {
            let lease = term_state.deadlines.entry(node);
            let (leased_incarnation, deadline) = lease.or_insert((incarnation, now + self.expiry));
            // A new incarnation does not inherit the previous one's deadline.
            if *leased_incarnation < incarnation {
                *leased_incarnation = incarnation;
                *deadline = now + self.expiry;
            }
            if *deadline <= now {
                expired.push(Origin { node, incarnation });
            }
        }
        expired
    }

    pub(crate) fn watermark(&self) -> watch::Receiver<Revision> {
        self.watermark.subscribe()
    }

    /// Raises the watermark, but not beyond this core's applied revision: later entries may add
    /// serving nodes that this core does not know of yet.
    fn publish_watermark(&self, term_state: &TermState, state: &ClusterState) {
        // If no node serves clients, there is none to wait for.
        let lowest = term_state.lowest().unwrap_or(state.revision());
        raise_watermark(&self.watermark, lowest.min(state.revision()));
    }

    /// Locks the state for `term`, and resets it if that term is new. Returns `None` for a late
    /// call from an earlier term, which must not erase the revocations of the current one.
    fn lock_term(&self, term: u64) -> Option<MutexGuard<'_, TermState>> {
        let mut term_state = self.term_state.lock();
        if term < term_state.term {
            return None;
        }
        if term > term_state.term {
            *term_state = TermState {
                term,
                ..TermState::default()
            };
        }
        Some(term_state)
    }
}

/// Raises `watermark` to `revision`. Its receivers are woken only if it advances.
pub(crate) fn raise_watermark(watermark: &watch::Sender<Revision>, revision: Revision) {
    watermark.send_if_modified(|current| {
        let advanced = revision > *current;
        *current = revision.max(*current);
        advanced
    });
}

fn serves_clients(member: &Member) -> bool {
    member.is_up() && member.roles.is_replicant()
}

impl TermState {
    /// Records that `member` has processed `revision`. A lower revision for the same incarnation is
    /// ignored: after a node switches cores, its previous core may still send an old report.
    fn record_processed(&mut self, member: &Member, revision: Revision) {
        let node = member.id;
        let incarnation = member.incarnation;
        let previous = self.processed_by(node);
        let is_same_incarnation = self
            .processed
            .get(&node)
            .is_some_and(|(recorded, _)| *recorded == incarnation);
        if is_same_incarnation && revision < previous {
            return;
        }
        self.processed.insert(node, (incarnation, revision));
        // Only serving nodes are in `by_revision`; do not add any other.
        if self.by_revision.remove(&(previous, node)) {
            self.by_revision.insert((revision, node));
        }
    }

    fn processed_by(&self, node: NodeId) -> Revision {
        let processed = self.processed.get(&node);
        processed.map_or(Revision::default(), |(_, revision)| *revision)
    }

    /// Rebuilds `by_revision` if the members have changed. Only serving nodes hold back the
    /// watermark, and one that has not reported yet counts as revision 0.
    fn sync_members(&mut self, view: &ClusterView) {
        if self.members_version == Some(view.members_version()) {
            return;
        }
        self.members_version = Some(view.members_version());
        let serving = view.members().filter(|member| serves_clients(member));
        let serving = serving.map(|member| member.id);
        self.by_revision = serving
            .map(|node| (self.processed_by(node), node))
            .collect();
    }

    fn lowest(&self) -> Option<Revision> {
        let (revision, node) = *self.by_revision.first()?;
        debug_assert_eq!(
            revision,
            self.processed_by(node),
            "the watermark would use an outdated revision of node {node}"
        );
        Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::member::{Liveness, Roles};
    use quorate_model::cluster::node_name::NodeName;
    use quorate_model::ids::Timestamp;
    use quorate_model::state::change::Change;
    use tokio::time::advance;

    use super::*;

    fn member(id: u64, roles: Roles) -> Member {
        Member {
            id: NodeId::new(id),
            name: NodeName::new(format!("n{id}@h")).unwrap(),
            roles,
            key: [0; 32],
            addresses: Vec::new(),
            max_version: 1,
            version: String::new(),
            incarnation: Incarnation::new(1),
            liveness: Liveness::Up,
            retiring: false,
        }
    }

    fn reports(nodes: &[(u64, u64)]) -> Vec<(NodeId, Revision)> {
        let nodes = nodes.iter();
        nodes
            .map(|(node, revision)| (NodeId::new(*node), Revision::new(*revision)))
            .collect()
    }

    const EXPIRY: Duration = Duration::from_secs(6);
    const ORIGIN: Origin = Origin {
        node: NodeId::new(1),
        incarnation: Incarnation::new(3),
    };

    #[tokio::test(start_paused = true)]
    async fn expired_lease_is_not_renewed_until_reset_or_new_term() {
        let leases = LeaseTable::new(EXPIRY);
        let next = Origin {
            incarnation: ORIGIN.incarnation.next(),
            ..ORIGIN
        };
        assert_eq!(leases.renew(1, vec![ORIGIN]), [ORIGIN]);
        advance(EXPIRY).await;
        assert_eq!(leases.renew(1, vec![ORIGIN]), []);
        leases.reset_deadlines(1);
        assert_eq!(leases.renew(1, vec![ORIGIN]), [ORIGIN]);
        advance(EXPIRY).await;
        assert_eq!(leases.renew(1, vec![ORIGIN, next]), [next]);
        // A new leader does not know when the lease was last renewed.
        assert_eq!(leases.renew(2, vec![ORIGIN]), [ORIGIN]);
    }

    #[tokio::test(start_paused = true)]
    async fn revoked_lease_is_not_renewed_after_a_reset() {
        let leases = LeaseTable::new(EXPIRY);
        leases.renew(1, vec![ORIGIN]);
        advance(EXPIRY).await;
        leases.revoke(1, &[ORIGIN]);
        leases.reset_deadlines(1);
        assert_eq!(leases.renew(1, vec![ORIGIN]), []);
        assert_eq!(leases.renew(2, vec![ORIGIN]), [ORIGIN]);
    }

    #[tokio::test(start_paused = true)]
    async fn late_call_from_an_earlier_term_keeps_the_revocations() {
        let leases = LeaseTable::new(EXPIRY);
        leases.renew(2, vec![ORIGIN]);
        advance(EXPIRY).await;
        leases.revoke(2, &[ORIGIN]);
        assert_eq!(leases.renew(1, vec![ORIGIN]), []);
        assert_eq!(leases.renew(2, vec![ORIGIN]), []);
    }

    #[test]
    fn watermark_follows_the_slowest_serving_node() {
        let mut view = ClusterView::new(1);
        let mut term_state = TermState::default();
        // Records `(node, revision)` reports and returns the lowest revision among the serving
        // nodes.
        let mut lowest = |view: &ClusterView, reported: &[(u64, u64)]| {
            term_state.sync_members(view);
            for (node, revision) in reports(reported) {
                term_state.record_processed(view.member(node).unwrap(), revision);
            }
            term_state.lowest().map(Revision::get)
        };
        view.apply_change(&Change::MemberSet(member(1, Roles::Core)));
        assert_eq!(lowest(&view, &[(1, 50)]), None);
        view.apply_change(&Change::MemberSet(member(2, Roles::Replicant)));
        view.apply_change(&Change::MemberSet(member(3, Roles::Both)));
        assert_eq!(lowest(&view, &[(2, 10)]), Some(0));
        assert_eq!(lowest(&view, &[(3, 20)]), Some(10));
        assert_eq!(lowest(&view, &[(2, 30)]), Some(20));
        // A lower revision is ignored for the same incarnation, but accepted for a new one.
        assert_eq!(lowest(&view, &[(3, 5)]), Some(20));
        let mut next = member(3, Roles::Both);
        next.incarnation = next.incarnation.next();
        view.apply_change(&Change::MemberSet(next));
        assert_eq!(lowest(&view, &[(3, 18)]), Some(18));
        assert_eq!(lowest(&view, &[(3, 20)]), Some(20));
        // A new node reports its progress before it is marked up.
        let mut newcomer = member(4, Roles::Replicant);
        let since = Timestamp::new(0);
        newcomer.liveness = Liveness::Down { since };
        view.apply_change(&Change::MemberSet(newcomer));
        assert_eq!(lowest(&view, &[(4, 15)]), Some(20));
        view.apply_change(&Change::MemberSet(member(4, Roles::Replicant)));
        assert_eq!(lowest(&view, &[]), Some(15));
        view.apply_change(&Change::MemberRemoved {
            node: NodeId::new(4),
        });
        assert_eq!(lowest(&view, &[]), Some(20));
    }
}
