//! A *tenure* is one stay of this core in one cluster. It spans incarnations, repairs and
//! recoveries, and ends when the core leaves, is removed or joins another cluster.
//!
//! Offsets, revisions and IDs mean nothing in the next cluster. Whatever keeps them holds a
//! [`Tenure`], and the core enters no cluster until every holder has stopped.

use quorate_model::ids::ClusterId;
use tokio::sync::watch;

/// Keeps the core from entering another cluster until it is dropped.
#[derive(Debug)]
pub struct Tenure(watch::Receiver<bool>);

impl Tenure {
    /// Completes when the holder must stop using the core, and then drop this value.
    pub async fn ending(&mut self) {
        // A closed channel means that the core is gone.
        let _ = self.0.wait_for(|is_ending| *is_ending).await;
    }
}

struct Current {
    cluster: ClusterId,
    /// Its receivers are the holders.
    is_ending: watch::Sender<bool>,
}

/// Begins and ends tenures. The callers of those methods take turns through the membership lock.
#[derive(Default)]
pub(crate) struct Tenures {
    current: watch::Sender<Option<Current>>,
}

impl Tenures {
    /// Waits until the core is in a cluster.
    pub(crate) async fn hold(&self) -> Tenure {
        let mut receiver = self.current.subscribe();
        loop {
            if let Some(current) = &*receiver.borrow_and_update() {
                return Tenure(current.is_ending.subscribe());
            }
            // This cannot fail, because `self` holds the sender.
            let _ = receiver.changed().await;
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        let current = self.current.borrow();
        current.as_ref().map(|current| current.cluster)
    }

    /// Does nothing if the tenure has begun with an earlier incarnation.
    pub(crate) fn begin(&self, cluster: ClusterId) {
        if self.cluster().is_none() {
            let is_ending = watch::Sender::new(false);
            self.current
                .send_replace(Some(Current { cluster, is_ending }));
        }
    }

    /// Ends the current tenure, if there is one, and waits for its holders.
    pub(crate) async fn end(&self) {
        if let Some(ended) = self.current.send_replace(None) {
            ended.is_ending.send_replace(true);
            ended.is_ending.closed().await;
        }
    }

    pub(crate) async fn end_unless_in(&self, cluster: ClusterId) {
        if self.cluster() != Some(cluster) {
            self.end().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn next_cluster_waits_for_the_holders_of_the_previous_one() {
        let tenures = Tenures::default();
        let first = ClusterId::new(1);
        tenures.begin(first);
        let mut tenure = tenures.hold().now_or_never().unwrap();

        // A new incarnation continues the tenure.
        assert!(tenures.end_unless_in(first).now_or_never().is_some());
        tenures.begin(first);
        assert!(tenure.ending().now_or_never().is_none());

        let mut end = pin!(tenures.end_unless_in(ClusterId::new(2)));
        assert!(end.as_mut().now_or_never().is_none());
        assert!(tenure.ending().now_or_never().is_some());
        assert!(tenures.hold().now_or_never().is_none());
        drop(tenure);
        assert!(end.now_or_never().is_some());
    }
}
