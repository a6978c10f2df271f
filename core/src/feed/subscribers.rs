//! Who follows this core, how far it is, and when it was last heard of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Who says nothing for so long has gone to another core, or nowhere.
const SILENT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct FeedSubscribers {
    all: Mutex<BTreeMap<NodeId, Follower>>,
    /// Somebody is further than the leader was told.
    pub(crate) progressed: Notify,
    /// Somebody is here of whom the leader has not heard.
    pub(crate) arrived: Notify,
}

#[derive(Debug)]
struct Follower {
    incarnation: Incarnation,
    heard: Instant,
    /// Its last question.
    moment: u64,
    /// The last one that the leader knows of.
    leased: Option<u64>,
    heeded: Revision,
    told: Option<Revision>,
}

/// What the leader is to know of: the lives, with the question that each was heard by.
pub(crate) type SubscriberReport = Vec<(Origin, u64)>;

impl FeedSubscribers {
    /// Takes note of a question, and of how far it says that the node is.
    pub(crate) fn hear(&self, from: Origin, moment: u64, heeded: Option<Revision>) {
        let mut all = self.locked();
        let follower = all
            .entry(from.node)
            .or_insert_with(|| Follower::new(from.incarnation));
        if follower.incarnation != from.incarnation {
            *follower = Follower::new(from.incarnation);
        }
        // Who is still getting a snapshot asks often, and needs no lease before it has it.
        if follower.leased.is_none() && heeded.is_some() {
            self.arrived.notify_one();
        }
        follower.heard = Instant::now();
        follower.moment = moment;
        // Nor does it have the one that it had.
        follower.leased = follower.leased.filter(|_| heeded.is_some());
        follower.heeded = heeded.unwrap_or(follower.heeded);
        if follower.told != Some(follower.heeded) {
            self.progressed.notify_one();
        }
    }

    /// The last question of that node which the leader knows of.
    pub(crate) fn leased(&self, node: NodeId) -> Option<u64> {
        self.locked().get(&node).and_then(|it| it.leased)
    }

    /// Those who have been heard of since the leader was told. Forgets who is silent.
    pub(crate) fn heard(&self) -> SubscriberReport {
        let mut all = self.locked();
        all.retain(|_, follower| follower.heard.elapsed() < SILENT);
        let heard = all.iter().filter(|(_, it)| it.leased != Some(it.moment));
        let heard = heard.map(|(node, follower)| {
            let (node, incarnation) = (*node, follower.incarnation);
            (Origin { node, incarnation }, follower.moment)
        });
        heard.collect()
    }

    /// The leader has heard of them by those questions, and these lives go on.
    pub(crate) fn lease(&self, heard: &SubscriberReport, lives: &[Origin]) {
        let lives: BTreeSet<&Origin> = lives.iter().collect();
        let mut all = self.locked();
        for (life, moment) in heard.iter().filter(|(life, _)| lives.contains(life)) {
            if let Some(follower) = all.get_mut(&life.node)
                && follower.incarnation == life.incarnation
            {
                follower.leased = Some(*moment);
            }
        }
    }

    /// How far those are who have moved since the last time.
    pub(crate) fn take_progress(&self) -> Vec<(NodeId, Revision)> {
        let mut all = self.locked();
        let moved = all
            .iter_mut()
            .filter(|(_, it)| it.told != Some(it.heeded))
            .map(|(node, follower)| {
                follower.told = Some(follower.heeded);
                (*node, follower.heeded)
            });
        moved.collect()
    }

    /// Another leader knows nothing yet, or the last message was lost.
    pub(crate) fn tell_all_again(&self) {
        for follower in self.locked().values_mut() {
            follower.told = None;
        }
        self.progressed.notify_one();
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<NodeId, Follower>> {
        // Nothing panics while it is held.
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Follower {
    fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            heard: Instant::now(),
            moment: 0,
            leased: None,
            heeded: Revision::default(),
            told: None,
        }
    }
}
