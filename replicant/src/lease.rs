//! Tracks the lease of a replicant. No I/O; time is an argument.
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_model::ids::Revision;
use tokio::time::Instant;

/// Requests within this window share one sequence number and the earliest send time. This bounds the
/// history under load, when there are thousands of requests a second.
const COALESCE_WINDOW: Duration = Duration::from_millis(10);

/// Each report to the core is a *request* for a lease. When the leader grants one, the lease runs
/// from the time at which its request was sent. The grant takes effect only once this node has
/// processed all entries committed before it, because those may have moved its clients elsewhere.
#[derive(Debug)]
pub(crate) struct Lease {
    duration: Duration,
    /// The sequence number and send time of each recent request, oldest first. The numbers are
    /// consecutive, and end with `last_seq`.
    requests: VecDeque<(u64, Instant)>,
    last_seq: u64,
    /// A grant that is not yet in effect: its deadline and the revision to process first.
    pending_grant: Option<(Instant, Revision)>,
    /// The latest request for which the leader has granted a lease, whether or not that grant is in
    /// effect. The caller watches it to detect an upstream that no longer obtains renewals.
    granted_seq: u64,
    /// When the lease in effect ends, possibly in the past. `None` if there is no such lease.
    deadline: Option<Instant>,
}

impl Lease {
    pub(crate) fn new(duration: Duration) -> Self {
        Self {
            duration,
            requests: VecDeque::new(),
            last_seq: 0,
            pending_grant: None,
            granted_seq: 0,
            deadline: None,
        }
    }

    /// Records that a request is about to be sent, and returns its sequence number.
    pub(crate) fn record_request(&mut self, now: Instant) -> u64 {
        // Forget requests so old that a lease granted for them would already have ended.
        let expired = self
            .requests
            .partition_point(|(_, sent_at)| *sent_at + self.duration <= now);
        self.requests.drain(..expired);
        if let Some((seq, sent_at)) = self.requests.back()
            && now < *sent_at + COALESCE_WINDOW
        {
            return *seq;
        }
        debug_assert!(
            self.requests
                .back()
                .is_none_or(|(seq, _)| *seq == self.last_seq),
            "requests are removed oldest first"
        );
        self.last_seq += 1;
        self.requests.push_back((self.last_seq, now));
        self.last_seq
    }

    /// Handles an update of the feed. `granted` is the sequence number of the latest request that
    /// the leader has granted. The grant takes effect once `processed`, the last revision that this
    /// node has applied and acted on, reaches `upstream_revision`, the upstream's revision in this
    /// update, which covers all entries before the grant.
    pub(crate) fn record_update(
        &mut self,
        granted: Option<u64>,
        upstream_revision: Revision,
        processed: Revision,
    ) {
        self.granted_seq = self.granted_seq.max(granted.unwrap_or_default());
        // Never replace a pending grant. Under constant load each new grant requires a later
        // revision, so none would ever take effect.
        if self.pending_grant.is_none() {
            self.pending_grant = granted
                .and_then(|lease_seq| self.take_sent_at(lease_seq))
                .map(|sent_at| (sent_at + self.duration, upstream_revision));
        }
        if let Some((deadline, _)) = self
            .pending_grant
            .take_if(|(_, required)| *required <= processed)
        {
            self.deadline = Some(deadline);
        }
    }

    /// Returns when a request was sent, and removes it and all earlier ones. `None` if it is no longer
    /// in the history.
    fn take_sent_at(&mut self, lease_seq: u64) -> Option<Instant> {
        let index = self
            .requests
            .binary_search_by_key(&lease_seq, |(seq, _)| *seq);
        let (_, sent_at) = self.requests.drain(..=index.ok()?).next_back()?;
        Some(sent_at)
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(crate) const fn granted_seq(&self) -> u64 {
        self.granted_seq
    }

    /// Drops the lease and forgets earlier requests, so that late grants for them are ignored. Called
    /// when the leader marks the node down or the node restores its state from a snapshot.
    pub(crate) fn revoke(&mut self) {
        self.requests.clear();
        self.pending_grant = None;
        self.deadline = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(5_500);
    const REVISION: Revision = Revision::new(5);

    #[test]
    fn lease_runs_from_when_the_granted_request_was_sent() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut lease = Lease::new(LEASE);
        let first = lease.record_request(at(0));
        let second = lease.record_request(at(100));
        assert_eq!(lease.record_request(at(105)), second);
        let third = lease.record_request(at(200));
        lease.record_update(None, REVISION, REVISION);
        assert_eq!(lease.deadline(), None);
        lease.record_update(Some(second), REVISION, REVISION);
        assert_eq!(lease.deadline(), Some(at(100) + LEASE));
        // Grants for older or unknown requests change nothing.
        lease.record_update(Some(first), REVISION, REVISION);
        lease.record_update(Some(third + 5), REVISION, REVISION);
        assert_eq!(lease.deadline(), Some(at(100) + LEASE));
        lease.revoke();
        assert_eq!(lease.deadline(), None);
        let fourth = lease.record_request(at(300));
        assert!(fourth > third);
        lease.record_update(Some(fourth), REVISION, REVISION);
        assert_eq!(lease.deadline(), Some(at(300) + LEASE));
    }

    #[test]
    fn grant_takes_effect_once_earlier_entries_are_processed() {
        let start = Instant::now();
        let mut lease = Lease::new(LEASE);
        let first = lease.record_request(start);
        lease.record_update(Some(first), Revision::new(9), Revision::new(7));
        assert_eq!(lease.deadline(), None);
        // A second grant arrives while this node is still behind the first.
        let second = lease.record_request(start + COALESCE_WINDOW);
        lease.record_update(Some(second), Revision::new(12), Revision::new(8));
        assert_eq!(lease.deadline(), None);
        lease.record_update(Some(second), Revision::new(13), Revision::new(9));
        assert_eq!(lease.deadline(), Some(start + LEASE));
        lease.record_update(Some(second), Revision::new(13), Revision::new(13));
        assert_eq!(lease.deadline(), Some(start + COALESCE_WINDOW + LEASE));
    }

    #[test]
    fn request_history_is_bounded_and_covers_one_lease() {
        let start = Instant::now();
        let mut lease = Lease::new(LEASE);
        let first = lease.record_request(start);
        for step in 0..50_000 {
            lease.record_request(start + step * Duration::from_micros(100));
        }
        // Five seconds of requests, at one entry per `COALESCE_WINDOW`.
        assert!(lease.requests.len() <= 501);
        lease.record_update(Some(first), REVISION, REVISION);
        assert_eq!(lease.deadline(), Some(start + LEASE));
        lease.record_request(start + 2 * LEASE);
        assert_eq!(lease.requests.len(), 1);
    }
}
