//! What the cluster decides, on its way to this node's broker.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quorate_broker::{Peers, ServingLease};
use quorate_core::ApplyObserver;
use quorate_core::CoreNode;
use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::{ClusterId, Revision};
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::Applied;
use quorate_model::state::view::ClusterView;
use quorate_replicant::{Readiness, Replicant, ViewObserver};
use tokio::time::Instant;

use crate::member::ClusterHandle;

/// How often it is looked until when the lease lasts.
const LOOK: Duration = Duration::from_millis(100);

/// How long a core's broker may take to tell the cluster what it has.
const ANNOUNCED: Duration = Duration::from_secs(2);

/// How often a fenced node looks whether it is alone with that.
const LOOK_AT_OTHERS: Duration = Duration::from_secs(1);

/// For either role.
pub struct BrokerObserver {
    neighbours: Peers,
    heeded: Mutex<Heeded>,
    /// What the broker has not done yet of what a core was told.
    under_way: Mutex<Vec<BoxFuture<'static, ()>>>,
}

/// Up to where a core has heeded the log of which cluster.
#[derive(Default)]
struct Heeded(Option<(ClusterId, Revision)>);

impl Heeded {
    /// A core that begins another life in this process applies its log anew, from a time when
    /// others were members. Its broker knows better.
    fn is_news(&mut self, cluster: ClusterId, revision: Revision) -> bool {
        let heeded = self.0.filter(|(of, _)| *of == cluster);
        let is_news = heeded.is_none_or(|(_, up_to)| revision >= up_to);
        if is_news {
            self.0 = Some((cluster, revision));
        }
        is_news
    }
}

impl BrokerObserver {
    pub fn new(neighbours: Peers) -> Self {
        Self {
            neighbours,
            heeded: Mutex::default(),
            under_way: Mutex::default(),
        }
    }

    /// Before a cluster is formed there is nobody to be heeded.
    fn is_news(&self, state: &ClusterState) -> bool {
        state
            .view()
            .cluster()
            .is_some_and(|cluster| locked(&self.heeded).is_news(cluster.id, state.revision()))
    }
}

impl ApplyObserver for BrokerObserver {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        let Some(applied) = applied.filter(|_| self.is_news(state)) else {
            return;
        };
        if applied.changes.iter().any(Change::is_about_members) {
            self.neighbours.members_changed(state.view());
        }
        let banned = applied.changes.iter().filter_map(|change| match change {
            Change::BanSet { subject, .. } => Some(subject.clone()),
            _ => None,
        });
        self.banned(banned.collect());
        let own = state.view().own();
        let notices = applied.notices.iter().filter(|(to, _)| Some(*to) == own);
        let notices: Vec<Notice> = notices.map(|(_, notice)| notice.clone()).collect();
        if !notices.is_empty() {
            // Told at once; whoever wants to know that it is done asks later.
            locked(&self.under_way).push(self.neighbours.notices(notices));
        }
    }

    fn heeded(&self) -> BoxFuture<'static, ()> {
        let under_way = std::mem::take(&mut *locked(&self.under_way));
        join_all(under_way).map(drop).boxed()
    }

    fn restored(&self, state: &ClusterState) {
        if !self.is_news(state) {
            return;
        }
        self.neighbours.members_changed(state.view());
        self.banned(state.view().banned().cloned().collect());
        // What the cluster told this node meanwhile is not in a snapshot.
        let announced = self.neighbours.announce();
        let own = state.view().own().and_then(|own| state.view().member(own));
        if own.is_some_and(|own| own.roles.is_replicant()) {
            let announced = async move {
                // Without a leader, nobody asks how far this node is.
                let _ = tokio::time::timeout(ANNOUNCED, announced).await;
            };
            locked(&self.under_way).push(announced.boxed());
        }
    }
}

impl ViewObserver for BrokerObserver {
    fn members_changed(&self, view: &ClusterView) {
        self.neighbours.members_changed(view);
    }

    fn banned(&self, subjects: Vec<BanSubject>) {
        if !subjects.is_empty() {
            self.neighbours.banned(subjects);
        }
    }

    fn notices(&self, notices: Vec<Notice>) -> BoxFuture<'static, ()> {
        self.neighbours.notices(notices)
    }

    fn announce(&self) -> BoxFuture<'static, ()> {
        self.neighbours.announce()
    }
}

/// Nothing panics while one of these is held.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Has the broker acknowledge nothing while others may have its clients, or may know what
/// this node does not. Ends with the node.
///
/// With `goes_on`, a node that has once served does so whatever happens.
pub async fn fence(member: ClusterHandle, neighbours: Peers, goes_on: bool) {
    let fence = Fence {
        neighbours,
        goes_on,
        has_served: false,
    };
    match member {
        ClusterHandle::Core(node) => fence.keep_core(&node).await,
        ClusterHandle::Replicant(node) => fence.keep_replicant(&node).await,
    }
}

/// Has the clients of a node that was cut off find another one. Not if the others are no better
/// off: then the trouble is the cores'.
pub async fn send_away(member: ClusterHandle, neighbours: Peers, grace: Duration) {
    let mut worse_off_since = None;
    loop {
        tokio::time::sleep(LOOK_AT_OTHERS).await;
        let now = Instant::now();
        // Also when all come back, and some a moment sooner.
        if !neighbours.is_fenced() || !member.is_worse_off().await {
            worse_off_since = None;
            continue;
        }
        let since = *worse_off_since.get_or_insert(now);
        if since.elapsed() >= grace && neighbours.is_fenced() {
            neighbours.send_away();
        }
    }
}

struct Fence {
    neighbours: Peers,
    goes_on: bool,
    has_served: bool,
}

impl Fence {
    fn set(&mut self, leased_until: Option<Instant>) {
        self.has_served |= leased_until.is_some();
        self.neighbours.serve(match leased_until {
            _ if self.goes_on && self.has_served => ServingLease::Lasting,
            Some(end) => ServingLease::Until(end),
            None => ServingLease::Over,
        });
    }

    async fn keep_replicant(mut self, replicant: &Replicant) {
        let mut standing = replicant.watch_standing();
        loop {
            let is_ready = *standing.borrow_and_update() == Readiness::Ready;
            self.set(replicant.leased_until().filter(|_| is_ready));
            // The lease is renewed without a word.
            let changed = tokio::time::timeout(LOOK, standing.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
        }
    }

    async fn keep_core(mut self, node: &CoreNode) {
        let mut announced = None;
        loop {
            let stand = node.stand();
            let lease = node.serves_until().filter(|_| node.is_up());
            let lease = lease.filter(|until| Instant::now() < *until);
            if lease.is_some() && announced != stand {
                self.set(None);
                self.neighbours.announce().await;
                announced = stand;
                continue;
            }
            self.set(lease);
            tokio::time::sleep(LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_is_applied_anew_is_no_news() {
        let mut heeded = Heeded::default();
        let mut is_news = |cluster, revision| {
            let (cluster, revision) = (ClusterId::new(cluster), Revision::new(revision));
            heeded.is_news(cluster, revision)
        };
        assert!(is_news(1, 5) && is_news(1, 9));
        assert!(!is_news(1, 2) && !is_news(1, 8));
        // A snapshot may stand where the last entry did.
        assert!(is_news(1, 9) && is_news(1, 10));
        assert!(is_news(2, 3) && !is_news(2, 2));
    }
}
