//! Which anomalies the faults of a run excuse.

use std::ops::Range;

use super::{
    Group, GroupExpectation, missing_deliveries, no_duplicates, retained_convergence,
    shared_delivery, visible_after_suback, will_delivery,
};
use crate::history::{Micros, ReceivedMessage};
use crate::indexed::{Connection, IndexedHistory, SentMessage, Session, Subscription};

/// A message as one session received it.
#[derive(Debug, Clone, Copy)]
pub struct Delivery<'a> {
    pub session: &'a Session,
    pub sent: &'a SentMessage,
    pub received: &'a ReceivedMessage,
    pub received_at: Micros,
}

/// The part of each property that depends on how much is known about a run.
///
/// The harness knows only which faults it injected, and allows a grace period around each. The
/// simulator knows exactly when each node failed, and so excuses less.
pub trait Tolerance {
    /// Whether nothing on the subscriber's side can have lost `sent`, even at QoS 0.
    fn is_reachable(
        &self,
        sent: &SentMessage,
        session: &Session,
        subscription: &Subscription,
    ) -> bool;

    /// The time from which `sent` is owed to the subscriber even if it was never acknowledged, or
    /// `None` if it may be lost.
    fn owed_since(
        &self,
        sent: &SentMessage,
        session: &Session,
        subscription: &Subscription,
    ) -> Option<Micros>;

    /// Whether a message that is owed at the start of `window` has been sent by its end.
    fn is_dispatched(&self, window: Range<Micros>) -> bool;

    /// Whether the session may have missed `sent`, which was owed from `owed_at`, and still have
    /// received later messages.
    fn may_be_skipped(&self, sent: &SentMessage, session: &Session, owed_at: Micros) -> bool;

    /// Whether the delivery may repeat an earlier one without being a QoS 1 redelivery.
    fn may_be_duplicate(&self, delivery: Delivery<'_>) -> bool;

    /// Whether newer messages may have overtaken the delivery.
    fn may_be_reordered(&self, delivery: Delivery<'_>) -> bool;

    /// How many members `sent` must reach, or `None` if any number is acceptable.
    fn group_expectation(&self, group: &Group<'_>, sent: &SentMessage) -> Option<GroupExpectation>;

    /// Whether the connection's will must be published (`true`) or must not be (`false`). `None` if
    /// the client never connected or either outcome is acceptable.
    fn must_publish_will(&self, connection_id: u32, connection: &Connection) -> Option<bool>;

    /// Whether the session may miss a published will, or receive it more than once.
    fn may_miss_or_repeat_will(&self, will: &SentMessage, session: &Session) -> bool;

    /// The latest time at which a retained message can have taken effect.
    fn retained_by(&self, sent: &SentMessage) -> Micros;

    /// Whether the persistent session of the `previous` connection may have expired by `at`.
    fn may_have_expired(&self, previous: &Connection, at: Micros) -> bool;
}

/// The tolerance for a cluster that was observed only from outside. Each rule is in the module of
/// its property.
pub(super) struct BlackBox<'a>(pub(super) &'a IndexedHistory);

impl Tolerance for BlackBox<'_> {
    fn is_reachable(&self, _: &SentMessage, _: &Session, _: &Subscription) -> bool {
        false
    }

    fn owed_since(
        &self,
        sent: &SentMessage,
        session: &Session,
        subscription: &Subscription,
    ) -> Option<Micros> {
        visible_after_suback::owed_since(self.0, sent, session, subscription)
    }

    fn is_dispatched(&self, window: Range<Micros>) -> bool {
        window.start + missing_deliveries::DISPATCH_GRACE <= window.end
    }

    fn may_be_skipped(&self, sent: &SentMessage, session: &Session, owed_at: Micros) -> bool {
        !missing_deliveries::is_fault_free(self.0, session, sent, owed_at)
    }

    fn may_be_duplicate(&self, delivery: Delivery<'_>) -> bool {
        no_duplicates::may_be_republished(delivery.sent, delivery.session)
    }

    /// A new subscriber may have missed the original of a retransmitted message.
    fn may_be_reordered(&self, delivery: Delivery<'_>) -> bool {
        delivery.sent.retransmitted_at.is_some()
    }

    fn group_expectation(&self, group: &Group<'_>, sent: &SentMessage) -> Option<GroupExpectation> {
        shared_delivery::expectation(self.0, group, sent)
    }

    fn must_publish_will(&self, connection_id: u32, connection: &Connection) -> Option<bool> {
        will_delivery::must_publish_will(self.0, connection_id, connection)
    }

    fn may_miss_or_repeat_will(&self, _: &SentMessage, _: &Session) -> bool {
        false
    }

    fn retained_by(&self, sent: &SentMessage) -> Micros {
        let last_sent_at = sent.retransmitted_at.unwrap_or(sent.sent_at);
        sent.acknowledged_at
            .unwrap_or(last_sent_at + retained_convergence::MAX_WRITE_DELAY)
    }

    /// The harness's sessions outlast its runs.
    fn may_have_expired(&self, _: &Connection, _: Micros) -> bool {
        false
    }
}
