//! The leader's record of how far each node that serves clients has caught up with the cluster
//! state.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use quorate_model::cluster::member::Member;
use quorate_model::ids::{Incarnation, NodeId, Revision};
use quorate_model::state::ClusterState;
use quorate_model::state::view::ClusterView;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(super) struct ProgressTable {
    term_state: Mutex<TermState>,
    watermark: watch::Sender<Revision>,
}

/// What the leader has learnt during one Raft term.
#[derive(Debug, Default)]
struct TermState {
    term: u64,
    /// The version of the member table that `by_revision` was built from.
    members_version: Option<u64>,
    /// The latest revision that each node has reported, and the node's incarnation at the time.
    processed: BTreeMap<NodeId, (Incarnation, Revision)>,
    /// The processed revisions of the nodes that serve clients, lowest first. Each equals the
    /// node's entry in `processed`, or is 0 if it has none.
    by_revision: BTreeSet<(Revision, NodeId)>,
}

impl ProgressTable {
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
    /// call from an earlier term, which must not erase the progress of the current one.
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
        let serving = view.members().filter(|member| member.is_serving());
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
    use quorate_model::cluster::lease::Lease;
    use quorate_model::cluster::member::{Liveness, Roles};
    use quorate_model::cluster::node_name::NodeName;
    use quorate_model::ids::Timestamp;
    use quorate_model::state::change::Change;

    use super::*;

    fn member(id: u64, roles: Roles) -> Member {
        Member {
            id: NodeId::new(id),
            name: NodeName::new(format!("n{id}@h")).unwrap(),
            roles,
            key: [0; 32],
            addresses: Vec::new(),
            max_version: 1,
            memory_limit: None,
            version: String::new(),
            incarnation: Incarnation::new(1),
            liveness: Liveness::Up,
            lease: Lease::default(),
            retiring: false,
        }
    }

    fn reports(nodes: &[(u64, u64)]) -> Vec<(NodeId, Revision)> {
        let nodes = nodes.iter();
        nodes
            .map(|(node, revision)| (NodeId::new(*node), Revision::new(*revision)))
            .collect()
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
        let mut suspended = member(4, Roles::Replicant);
        suspended.lease.is_suspended = true;
        view.apply_change(&Change::MemberSet(suspended));
        assert_eq!(lowest(&view, &[]), Some(20));
        view.apply_change(&Change::MemberSet(member(4, Roles::Replicant)));
        assert_eq!(lowest(&view, &[]), Some(15));
        view.apply_change(&Change::MemberRemoved {
            node: NodeId::new(4),
        });
        assert_eq!(lowest(&view, &[]), Some(20));
    }
}
