//! The timer queue of one reactor, with deadlines rounded up to coarse ticks.

use std::collections::BTreeMap;

use quorate_model::ids::TenantId;
use quorate_mqtt::time::MonotonicTime;

use crate::util::ids::{ConnectionKey, SessionHandle, SessionKey};

/// Deadlines are rounded up to a multiple of this, so that nearby timers expire together.
const TICK_MS: u64 = 64;

/// What to check when a deadline passes.
///
/// Timers are never cancelled, so activity that postpones a deadline costs nothing here. The
/// handler must expect that the timer's subject is gone or has nothing to do yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Ends the time that a connection has to complete its CONNECT.
    Connect(ConnectionKey),
    /// Drops a closing connection whose client has not closed its side.
    Linger(ConnectionKey),
    /// Checks whether a QUIC client has moved to a banned address.
    QuicAddress(ConnectionKey),
    /// A session's timeout. Keys are reused but session numbers are not, so the `u32` holds the low
    /// 32 bits of the number to detect reuse. A rare collision only causes a harmless extra check.
    Session(SessionKey, u32),
    /// Resumes reading from a connection that exceeded its rate limit.
    RateLimit(ConnectionKey),
    /// Resumes the publishers that wait for this tenant's rate, as far as it allows.
    TenantRate(TenantId),
    /// Searches for a PINGREQ behind the packets that wait for either of those rates.
    PingSearch(ConnectionKey),
    /// Ends the wait for a disconnected client's queued packets to be processed.
    DeferredClose(ConnectionKey),
    /// Ends the wait of a CONNECT for the publishes of the client's previous connection.
    WillWait(ConnectionKey),
    /// Ends the wait of the SUBSCRIBEs and UNSUBSCRIBEs in a connection's packet queue.
    QueuedChanges(ConnectionKey),
    /// Aborts a connection whose socket has failed, if its remaining input is still being read.
    FailedSocket(ConnectionKey),
    /// Aborts such a connection earlier on a listener with a rate limit, if it has a will that the
    /// remaining input does not cancel.
    OverdueWill(ConnectionKey),
    /// Resumes accepting on a listener that exceeded its connection rate. Holds its index.
    Listener(u16),
    /// Retries registering this node's clients and subscribed filters, where the cluster has not
    /// confirmed them.
    ResyncRetry,
    /// Continues the pending SUBSCRIBEs whose wait has timed out.
    Subscribe,
    /// Checks whether the peers' deferred batches can be delivered.
    DeferredBatches,
    /// Gives up on the tail queries that have timed out, or whose peer has failed.
    TailQueries,
    /// Reviews the contested topics of retained messages.
    Contests,
    /// Retries removing subscriptions from the cluster state.
    UnsubscribeRetry,
    /// Commits the message log cursors of persistent sessions that have received messages.
    Checkpoint,
    /// Drops some offline sessions from memory.
    Unload,
    /// Reviews the shared subscriptions that are, or may become, served from the message log.
    GroupFetch,
    /// Reviews the queues that have messages.
    Queues,
    /// Checks whether the readers of streams have room again.
    Streams,
    /// Ends the pause of a principal's scans of streams.
    Scans,
    /// Ends the pause of a client's seeks.
    Seeks,
    /// Reviews the connections that wait for admission.
    Admission,
    /// Refuses the clients that wait for a CONNACK, if the node is still fenced.
    RefuseConnects,
}

/// Keep timers small: there is one per connection and one per session.
const _: () = assert!(size_of::<Timer>() <= 12);

impl Timer {
    pub(crate) const fn session(session: SessionHandle) -> Self {
        Self::Session(session.key, session.number.0 as u32)
    }
}

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    by_deadline: BTreeMap<MonotonicTime, Vec<Timer>>,
}

impl Deadlines {
    pub(super) fn add(&mut self, deadline: MonotonicTime, timer: Timer) {
        let tick = deadline.millis().div_ceil(TICK_MS);
        let rounded = MonotonicTime::from_millis(tick.saturating_mul(TICK_MS));
        self.add_exact(rounded, timer);
    }

    pub(super) fn add_exact(&mut self, deadline: MonotonicTime, timer: Timer) {
        self.by_deadline.entry(deadline).or_default().push(timer);
    }

    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.by_deadline.keys().next().copied()
    }

    /// Removes and returns the timers of the earliest deadline, if that has passed.
    pub(super) fn take_expired(&mut self, now: MonotonicTime) -> Option<Vec<Timer>> {
        let first = self.by_deadline.first_entry()?;
        (*first.key() <= now).then(|| first.remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timer(index: u16) -> Timer {
        Timer::Listener(index)
    }

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn timers_expire_together_per_tick_and_never_early() {
        let mut deadlines = Deadlines::default();
        assert_eq!(deadlines.next_deadline(), None);
        deadlines.add(at(1_000), timer(1));
        deadlines.add(at(1_001), timer(2));
        deadlines.add(at(5_000), timer(3));
        let first = deadlines.next_deadline().unwrap();
        assert!(first >= at(1_000));
        assert!(first.millis() < 1_000 + TICK_MS);
        let before = at(first.millis() - 1);
        assert_eq!(deadlines.take_expired(before), None);
        let expired = deadlines.take_expired(first);
        assert_eq!(expired, Some(vec![timer(1), timer(2)]));
        assert_eq!(deadlines.take_expired(first), None);
        assert_eq!(deadlines.take_expired(at(6_000)), Some(vec![timer(3)]));
        assert_eq!(deadlines.next_deadline(), None);
    }

    #[test]
    fn timer_set_to_never_does_not_expire() {
        let mut deadlines = Deadlines::default();
        deadlines.add(MonotonicTime::NEVER, timer(1));
        assert_eq!(deadlines.take_expired(at(1 << 60)), None);
    }
}
