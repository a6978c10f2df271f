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
        if self.turn.is_fenced() || !has_view {
            // This node's routes and rules may be outdated.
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
        if plan.retain_action == RetainAction::Overloaded {
            return self.fail(ack_id);
        }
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
