//! Passes a stored message to the session of one subscription to a stream or queue.

use std::num::NonZeroU32;
use std::sync::Arc;

use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{Offset, Timestamp};
use quorate_model::object::DeliveryTopic;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::{
    AckLedger, DeliveryLease, DeliveryOutcome, DeliverySource, DropReason, Session,
};

use crate::messaging::delivery::{DELIVERED_TOPIC_BYTES_PER_WORK, DeliveryHandler};
use crate::shared::Shared;
use crate::state::session::{Sessions, Target};
use crate::util::ids::{ConnectionKey, SessionHandle};

/// Never reused within a reactor. The first is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OutletId(pub(super) u64);

/// A subscription to a stream or queue, for the time of one connection.
#[derive(Debug)]
pub(super) struct Outlet {
    pub(super) id: OutletId,
    pub(super) session: SessionHandle,
    pub(super) connection: ConnectionKey,
    pub(super) filter: TopicFilter,
    pub(super) topic: DeliveryTopic,
    pub(super) qos: QoS,
    pub(super) no_local: bool,
    pub(super) subscription_id: Option<NonZeroU32>,
}

impl OutletId {
    pub(super) const fn advance(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

impl Outlet {
    /// `None` once the connection is closing.
    pub(super) fn open_session<'a>(&self, sessions: &'a Sessions) -> Option<&'a Session> {
        let entry = sessions.resolve(self.session)?;
        let is_open = entry.connection == Some(self.connection) && entry.session.is_open();
        is_open.then_some(&entry.session)
    }

    pub(super) fn new_lease(
        &self,
        ledger: &Arc<AckLedger>,
        number: u64,
        offset: Offset,
        is_redelivery: bool,
    ) -> Arc<DeliveryLease> {
        ledger.lease_to(
            self.id.0,
            number,
            &self.filter,
            self.topic,
            offset,
            is_redelivery,
        )
    }

    /// The session must be open. The lease has an outcome unless the message is dropped, or is sent
    /// at once with QoS 0.
    pub(super) fn send(
        &self,
        handler: &mut DeliveryHandler<'_>,
        message: &MessageRef<'_>,
        source: DeliverySource,
    ) -> DeliveryOutcome {
        let mut target = Target::new(self.session.key, self.qos, false, self.subscription_id);
        target.source = source;
        // The topic of the PUBLISH is built from both.
        let bytes = self.filter.as_str().len() + message.topic.len();
        handler
            .turn
            .add_work(1 + bytes / DELIVERED_TOPIC_BYTES_PER_WORK);
        let outcome = handler.deliver_to_session(message, &mut target, None);
        if let Some(lease) = target.source.take_lease().and_then(Arc::into_inner) {
            lease.cancel();
        }
        if outcome == DeliveryOutcome::Dropped(DropReason::NotAuthorized)
            && handler.sessions[self.session.key].access.awaits_review()
        {
            // The review may disconnect the client, which must not skip or fail the message first.
            return DeliveryOutcome::Dropped(DropReason::Offline);
        }
        outcome
    }
}

/// Locks the view.
pub(super) fn clock_offset(shared: &Shared) -> ClockOffset {
    let mut offset = ClockOffset::default();
    shared
        .control
        .view(&mut |view| offset = view.clock_offset());
    offset
}

/// The value of `TIME_PROPERTY`: the Unix time in microseconds, as in EMQX.
pub(super) const fn time_property(clock_offset: ClockOffset, time: Timestamp) -> u64 {
    clock_offset.to_wall(time).get().saturating_mul(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::delivery::LocalDelivery;
    use crate::runtime::fixture::{Fixture, message};

    #[test]
    fn delivery_counts_as_more_work_if_its_filter_is_long() {
        let mut fixture = Fixture::new();
        let session = fixture.session("reader");
        let filter = format!("$stream/s@{}/#", "0".repeat(60 * 1_024));
        let outlet = Outlet {
            id: OutletId(1),
            session: fixture.sessions.handle(session),
            connection: ConnectionKey {
                slot: 0,
                generation: 0,
            },
            filter: TopicFilter::new(filter.as_str()).unwrap(),
            topic: DeliveryTopic::Subscribed,
            qos: QoS::AtMostOnce,
            no_local: false,
            subscription_id: None,
        };
        let lease = outlet.new_lease(&AckLedger::new(|| {}), 0, Offset::default(), false);
        let mut handler = DeliveryHandler {
            shared: &fixture.shared,
            delivery: &mut LocalDelivery::new(fixture.turn.reactor(), 1),
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
        };
        let message = message(QoS::AtMostOnce, b"");
        outlet.send(&mut handler, &message, DeliverySource::Stream(lease));
        assert_eq!(fixture.turn.work(), 61);
    }
}
