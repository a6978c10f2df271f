//! The leader's watch over the nodes that serve clients: whether they live, and how much of
//! what was decided all of them have heeded.
//!
//! ```text
//! replicant ── question ── its core ── Renew, Progress ──> leader
//!     ^                       ^                              |  silent for a lease
//!     `── leased, watermark ──┴──────────────────────────────┴────> MemberDown
//! ```
//!
//! No clock is compared with another one. A node counts its lease from the moment at which
//! it asked, and the leader from when it heard of that, which is later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_model::cluster::member::Member;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use quorate_model::mutant::Mutant;
use quorate_model::state::ClusterState;
use quorate_model::state::view::ClusterView;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct LeaseTable {
    expiry: Duration,
    ledger: Mutex<Ledger>,
    watermark: watch::Sender<Revision>,
}

/// What a leader has learnt in its term.
#[derive(Debug, Default)]
struct Ledger {
    term: u64,
    /// By which it is known that others serve than before.
    member_changes: Option<u64>,
    lives: BTreeMap<NodeId, (Incarnation, Instant)>,
    heeded: BTreeMap<NodeId, (Incarnation, Revision)>,
    /// The same by revision, of those that serve.
    order: BTreeSet<(Revision, NodeId)>,
}

impl LeaseTable {
    pub(crate) fn new(expiry: Duration) -> Self {
        Self {
            expiry,
            ledger: Mutex::default(),
            watermark: watch::Sender::new(Revision::default()),
        }
    }

    /// Says which of them go on: whose lease has been found over is about to be declared
    /// down.
    pub(crate) fn renew(&self, term: u64, mut lives: Vec<Origin>, now: Instant) -> Vec<Origin> {
        let mut ledger = self.ledger(term);
        lives.retain(|life| {
            let known = ledger.lives.get(&life.node);
            let is_over = known.is_some_and(|(it, until)| *it == life.incarnation && *until <= now);
            if !is_over {
                let lease = (life.incarnation, now + self.expiry);
                ledger.lives.insert(life.node, lease);
            }
            !is_over
        });
        lives
    }

    /// Everybody gets a whole lease again.
    pub(crate) fn forget(&self, term: u64) {
        self.ledger(term).lives.clear();
    }

    pub(crate) fn progress(&self, term: u64, heeded: &[(NodeId, Revision)], state: &ClusterState) {
        let mut ledger = self.ledger(term);
        ledger.follow(state.view());
        for (node, revision) in heeded {
            if let Some(member) = state.view().member(*node) {
                ledger.heed(member, *revision);
            }
        }
        self.publish(&ledger, state);
    }

    /// Those of the members that serve whose leases are over. A new leader gives everybody
    /// a whole lease, as it does to who has just come.
    pub(crate) fn expired(&self, term: u64, state: &ClusterState) -> Vec<Origin> {
        let now = Instant::now();
        let mut ledger = self.ledger(term);
        let serving: BTreeMap<NodeId, Incarnation> = state
            .view()
            .members()
            .filter(|member| serves(member))
            .map(|member| (member.id, member.incarnation))
            .collect();
        ledger.lives.retain(|node, _| serving.contains_key(node));
        ledger.follow(state.view());
        self.publish(&ledger, state);
        let mut expired = Vec::new();
        for (node, incarnation) in serving {
            let lease = ledger.lives.entry(node);
            let (known, until) = lease.or_insert((incarnation, now + self.expiry));
            if *known < incarnation {
                (*known, *until) = (incarnation, now + self.expiry);
            }
            let is_over = *until <= now && !state.planted().is(Mutant::NobodyGivenUp);
            if is_over {
                expired.push(Origin { node, incarnation });
            }
        }
        expired
    }

    pub(crate) fn watermark(&self) -> watch::Receiver<Revision> {
        self.watermark.subscribe()
    }

    /// Who has just come may not be known here yet: beyond what this node has applied, it
    /// cannot speak for all.
    fn publish(&self, ledger: &Ledger, state: &ClusterState) {
        if let Some(lowest) = ledger.lowest().map(|lowest| lowest.min(state.revision())) {
            self.watermark.send_if_modified(|watermark| {
                let is_more = lowest > *watermark;
                *watermark = lowest.max(*watermark);
                is_more
            });
        }
    }

    /// What another term has learnt is old.
    fn ledger(&self, term: u64) -> MutexGuard<'_, Ledger> {
        // Nothing panics while it is held.
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        if ledger.term != term {
            *ledger = Ledger {
                term,
                ..Ledger::default()
            };
        }
        ledger
    }
}

fn serves(member: &Member) -> bool {
    member.is_up() && member.roles.is_replicant()
}

impl Ledger {
    /// A core that has lost the node to another one may tell of it late.
    fn heed(&mut self, member: &Member, revision: Revision) {
        let (node, life) = (member.id, member.incarnation);
        let before = self.heeded_by(node);
        let is_same_life = self
            .heeded
            .get(&node)
            .is_some_and(|(known, _)| *known == life);
        if is_same_life && revision < before {
            return;
        }
        self.heeded.insert(node, (life, revision));
        if self.order.remove(&(before, node)) {
            self.order.insert((revision, node));
        }
    }

    fn heeded_by(&self, node: NodeId) -> Revision {
        let heeded = self.heeded.get(&node);
        heeded.map_or(Revision::default(), |(_, revision)| *revision)
    }

    /// Those that serve now, and no others, hold the watermark up: who has just come has
    /// heeded nothing before it says so.
    fn follow(&mut self, view: &ClusterView) {
        if self.member_changes == Some(view.member_changes()) {
            return;
        }
        self.member_changes = Some(view.member_changes());
        let serving = view.members().filter(|member| serves(member));
        let serving = serving.map(|member| member.id);
        self.order = serving.map(|node| (self.heeded_by(node), node)).collect();
    }

    fn lowest(&self) -> Option<Revision> {
        self.order.first().map(|(revision, _)| *revision)
    }
}

#[cfg(test)]
mod tests {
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
            version: String::new(),
            election_slot: None,
            incarnation: Incarnation::new(1),
            liveness: Liveness::Up,
            retiring: false,
        }
    }

    fn heeded(nodes: &[(u64, u64)]) -> Vec<(NodeId, Revision)> {
        let nodes = nodes.iter();
        nodes
            .map(|(node, revision)| (NodeId::new(*node), Revision::new(*revision)))
            .collect()
    }

    #[test]
    fn a_lease_that_is_over_stays_so_unless_nobody_could_be_heard() {
        let expiry = Duration::from_secs(6);
        let leases = LeaseTable::new(expiry);
        let life = Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(3),
        };
        let next = Origin {
            incarnation: life.incarnation.next(),
            ..life
        };
        let start = Instant::now();
        assert_eq!(leases.renew(1, vec![life], start), [life]);
        let late = start + expiry;
        assert_eq!(leases.renew(1, vec![life], late), []);
        leases.forget(1);
        assert_eq!(leases.renew(1, vec![life], late), [life]);
        let later = late + expiry;
        assert_eq!(leases.renew(1, vec![life, next], later), [next]);
        // Another leader does not know how long it was silent.
        assert_eq!(leases.renew(2, vec![life], later), [life]);
    }

    #[test]
    fn the_slowest_that_serves_is_the_watermark() {
        let mut view = ClusterView::new(1);
        let mut ledger = Ledger::default();
        let mut lowest = |view: &ClusterView, said: &[(u64, u64)]| {
            ledger.follow(view);
            for (node, revision) in heeded(said) {
                ledger.heed(view.member(node).unwrap(), revision);
            }
            ledger.lowest().map(Revision::get)
        };
        view.fold(&Change::MemberSet(member(1, Roles::Core)));
        assert_eq!(lowest(&view, &[(1, 50)]), None);
        view.fold(&Change::MemberSet(member(2, Roles::Replicant)));
        view.fold(&Change::MemberSet(member(3, Roles::Both)));
        assert_eq!(lowest(&view, &[(2, 10)]), Some(0));
        assert_eq!(lowest(&view, &[(3, 20)]), Some(10));
        assert_eq!(lowest(&view, &[(2, 30)]), Some(20));
        // Old news of the same life, and then another one.
        assert_eq!(lowest(&view, &[(3, 5)]), Some(20));
        let mut next = member(3, Roles::Both);
        next.incarnation = next.incarnation.next();
        view.fold(&Change::MemberSet(next));
        assert_eq!(lowest(&view, &[(3, 18)]), Some(18));
        assert_eq!(lowest(&view, &[(3, 20)]), Some(20));
        // One more has come, and has said how far it is before it was up.
        let mut newcomer = member(4, Roles::Replicant);
        let since = Timestamp::new(0);
        newcomer.liveness = Liveness::Down { since };
        view.fold(&Change::MemberSet(newcomer));
        assert_eq!(lowest(&view, &[(4, 15)]), Some(20));
        view.fold(&Change::MemberSet(member(4, Roles::Replicant)));
        assert_eq!(lowest(&view, &[]), Some(15));
        view.fold(&Change::MemberRemoved {
            node: NodeId::new(4),
        });
        assert_eq!(lowest(&view, &[]), Some(20));
    }
}
