//! Tracks the replicants of this core: the latest lease request and processed revision of each,
//! and how much of this the leader knows. They are unrelated to MQTT subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{Incarnation, NodeId, Origin, Revision};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A subscriber that is idle for this long has switched cores or died, and is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct FeedSubscribers {
    by_node: Mutex<BTreeMap<NodeId, Subscriber>>,
    /// Signalled when the subscribers' progress is to be reported to the leader.
    pub(crate) progressed: Notify,
    /// Signalled when a subscriber needs its first lease.
    pub(crate) arrived: Notify,
}

#[derive(Debug)]
struct Subscriber {
    incarnation: Incarnation,
    last_seen: Instant,
    /// Sequence number of the latest request for a lease.
    lease_seq: u64,
    /// Sequence number of the latest request for which the leader granted a lease.
    granted_seq: Option<u64>,
    processed: Revision,
    /// The value of `processed` last reported to the leader.
    reported: Option<Revision>,
}

/// Incarnations whose leases are to be renewed, each with the sequence number of its latest request.
pub(crate) type LeaseRequests = Vec<(Origin, u64)>;

impl FeedSubscribers {
    /// Records a report from a replicant, or a snapshot request if `processed` is `None`.
    pub(crate) fn record_request(&self, from: Origin, lease_seq: u64, processed: Option<Revision>) {
        let mut subscribers = self.by_node.lock();
        let subscriber = subscribers
            .entry(from.node)
            .or_insert_with(|| Subscriber::new(from.incarnation));
        if subscriber.incarnation != from.incarnation {
            *subscriber = Subscriber::new(from.incarnation);
        }
        // Snapshot requests do not signal `arrived`: they are frequent, and the replicant needs no
        // lease until it has loaded the snapshot.
        if subscriber.granted_seq.is_none() && processed.is_some() {
            self.arrived.notify_one();
        }
        subscriber.last_seen = Instant::now();
        subscriber.lease_seq = lease_seq;
        // A replicant that fetches a snapshot has discarded its previous lease.
        subscriber.granted_seq = subscriber.granted_seq.filter(|_| processed.is_some());
        subscriber.processed = processed.unwrap_or(subscriber.processed);
    }

    /// Triggers a report of the progress of `node`, unless it lies within the `quiet` revisions. Such
    /// progress is reported at the next renewal, because no subscription waits for it.
    pub(crate) fn signal_progress(&self, node: NodeId, quiet: &RangeInclusive<Revision>) {
        let subscribers = self.by_node.lock();
        let Some(subscriber) = subscribers.get(&node) else {
            return;
        };
        let can_wait = subscriber.reported.is_some_and(|reported| {
            let is_quiet = quiet.contains(&reported) && quiet.contains(&subscriber.processed);
            is_quiet || reported == subscriber.processed
        });
        if !can_wait {
            self.progressed.notify_one();
        }
    }

    /// The latest request of `origin` for which the leader granted a lease. The replicant counts its
    /// lease from the time at which it sent that request.
    pub(crate) fn granted_seq(&self, origin: Origin) -> Option<u64> {
        let subscribers = self.by_node.lock();
        let subscriber = subscribers.get(&origin.node)?;
        // A restarted node numbers its requests anew, and gets an update before its first report.
        if subscriber.incarnation != origin.incarnation {
            return None;
        }
        subscriber.granted_seq
    }

    /// Returns the subscribers that have asked for a lease since their last. Also removes idle ones,
    /// and triggers a report of all progress.
    pub(crate) fn pending_renewals(&self) -> LeaseRequests {
        let mut subscribers = self.by_node.lock();
        subscribers.retain(|_, subscriber| subscriber.last_seen.elapsed() < IDLE_TIMEOUT);
        let is_unreported =
            |subscriber: &Subscriber| subscriber.reported != Some(subscriber.processed);
        if subscribers.values().any(is_unreported) {
            self.progressed.notify_one();
        }
        let pending = subscribers
            .iter()
            .filter(|(_, subscriber)| subscriber.granted_seq != Some(subscriber.lease_seq));
        let pending = pending.map(|(node, subscriber)| {
            let node = *node;
            let incarnation = subscriber.incarnation;
            (Origin { node, incarnation }, subscriber.lease_seq)
        });
        pending.collect()
    }

    /// Records the leader's response to `requests`: each of them is granted a lease if its
    /// incarnation is in `renewed`.
    pub(crate) fn grant_leases(&self, requests: &LeaseRequests, renewed: &[Origin]) {
        let renewed: BTreeSet<&Origin> = renewed.iter().collect();
        let mut subscribers = self.by_node.lock();
        for (origin, lease_seq) in requests
            .iter()
            .filter(|(origin, _)| renewed.contains(origin))
        {
            if let Some(subscriber) = subscribers.get_mut(&origin.node)
                && subscriber.incarnation == origin.incarnation
            {
                subscriber.granted_seq = Some(*lease_seq);
            }
        }
    }

    /// Returns the progress not yet reported to the leader, and marks it as reported.
    pub(crate) fn take_progress(&self) -> Vec<(NodeId, Revision)> {
        let mut subscribers = self.by_node.lock();
        let progress = subscribers
            .iter_mut()
            .filter(|(_, subscriber)| subscriber.reported != Some(subscriber.processed))
            .map(|(node, subscriber)| {
                subscriber.reported = Some(subscriber.processed);
                (*node, subscriber.processed)
            });
        progress.collect()
    }

    /// Marks all progress as unreported, after a leader change or a failed report.
    pub(crate) fn reset_reported(&self) {
        for subscriber in self.by_node.lock().values_mut() {
            subscriber.reported = None;
        }
        self.progressed.notify_one();
    }
}

impl Subscriber {
    fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            last_seen: Instant::now(),
            lease_seq: 0,
            granted_seq: None,
            processed: Revision::default(),
            reported: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restarted_replicant_does_not_inherit_a_lease() {
        let [previous, restarted] = [1, 2].map(|incarnation| Origin {
            node: NodeId::new(4),
            incarnation: Incarnation::new(incarnation),
        });
        let subscribers = FeedSubscribers::default();
        subscribers.record_request(previous, 7, Some(Revision::default()));
        subscribers.grant_leases(&subscribers.pending_renewals(), &[previous]);
        assert_eq!(subscribers.granted_seq(previous), Some(7));
        assert_eq!(subscribers.granted_seq(restarted), None);
        assert_eq!(subscribers.pending_renewals(), []);
    }
}
