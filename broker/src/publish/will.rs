//! Publishes the wills that this node has taken.
//!
//! At any QoS, a will needs the same confirmations as a QoS 1 publish, and is removed from the
//! cluster state in place of the PUBACK. A will that fails is forgotten, because the leader offers
//! it again.

use quorate_model::state::reply::Reply;
use quorate_mqtt::message::MessageRef;

use super::plan::{Plan, RetainAction};
use super::{Origin, PublishHandler, Waiter};
use crate::authorization::{self, Denied};
use crate::ids::PendingAckId;
use crate::proposals::DueWill;
use crate::turn::Effect;

impl PublishHandler<'_> {
    /// Publishes a will, unless the client that registered it is no longer authorised to publish
    /// it.
    pub(crate) fn publish_will(&mut self, due: &DueWill) {
        let (shared, will, client) = (self.shared, &due.will, &due.will.client);
        let mut has_view = false;
        shared.control.view(&mut |_| has_view = true);
        if !has_view {
            return self.turn.emit(Effect::WillFailed(due.id()));
        }
        let message = MessageRef::from_shared(&will.message);
        let (topic, policy) = (message.topic, shared.policy.get());
        let request = (topic, message.meta.qos, message.meta.retain);
        if let Some(author) = &will.author
            && (!policy.allows_will(author, client.as_str(), request)
                || authorization::is_banned(shared, client, author.user.as_ref(), author.address))
        {
            authorization::report(shared, Denied::Publish, client, topic, self.turn);
            return self.turn.remove_will(due.id());
        }
        let waiter = Waiter::Will(Box::new(due.id()));
        let ack_id = self.publishes.pending_acks.add(waiter, 0, false);
        let origin = Origin {
            will_ack: Some(ack_id),
            ..Origin::default()
        };
        self.publish(&message, &origin, Some(will));
        self.confirm(ack_id);
    }

    /// Makes the will wait for the peers, the log and the retained store, as far as `plan` involves
    /// them.
    pub(super) fn expect_will_confirmations(&mut self, ack_id: PendingAckId, plan: &Plan) {
        let count = plan.remote_acks() + usize::from(plan.retain_action == RetainAction::Propose);
        self.publishes.pending_acks.require(ack_id, count);
    }

    /// Handles the result of a will's retain command. A rejection means that the retained store is
    /// full, which a retry would not change.
    pub(crate) fn on_will_retained(&mut self, ack_id: PendingAckId, reply: Option<&Reply>) {
        match reply {
            Some(_) => self.confirm(ack_id),
            None => self.fail(ack_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::QoS;
    use quorate_model::session::client_id::ClientId;
    use quorate_model::state::command::Command;
    use quorate_model::topic::name::TopicName;

    use super::*;
    use crate::delivery::LocalDelivery;
    use crate::fixture::{Fixture, message};
    use crate::forwarding::Forwarder;
    use crate::persistent::{Appender, LogReader};
    use crate::proposals::{ClientWill, Continuation};
    use crate::publish::Publishes;

    #[test]
    fn retained_will_is_stored_although_the_proposal_queue_is_at_its_hard_limit() {
        let mut fixture = Fixture::new();
        while !fixture.shared.proposals.is_at_hard_limit() {
            let value = String::from_utf8(vec![0; 16 << 20]).unwrap();
            let key = String::new();
            let filler = Command::SetSetting { key, value };
            fixture.turn.propose(filler, Continuation::Nothing);
        }
        let mut message = message(QoS::AtLeastOnce, b"gone");
        message.meta.retain = true;
        let will = ClientWill {
            client: ClientId::new("a").unwrap(),
            author: None,
            message: message.to_shared(),
        };
        let mut delivery = LocalDelivery::new(fixture.turn.reactor(), 1);
        let mut handler = PublishHandler {
            shared: &fixture.shared,
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            delivery: &mut delivery,
            forwarder: &mut Forwarder::new(),
            appender: &mut Appender::default(),
            log_reader: &mut LogReader::default(),
            publishes: &mut Publishes::new(),
        };
        handler.publish(&message, &Origin::default(), Some(&will));
        let topic = TopicName::new("t").unwrap();
        assert!(fixture.shared.proposals.is_retain_pending(&topic));
    }
}
