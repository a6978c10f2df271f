//! Publishes *detached* messages, which come from no session: the wills that this node has taken,
//! client events, and the requests of the admin API and of sources.
//!
//! At any QoS, they need the same confirmations as a QoS 1 publish. A will is then removed from the
//! cluster state in place of the PUBACK. A will that fails is requested from the cluster again.
//!
//! The removal lets the client's next connection publish. Its messages may bypass the log, so a
//! will that goes through the log also waits until each node that reads it there has delivered it.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::ids::{NodeId, Offset};
use quorate_model::session::will::WillKind;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::tenant::{self, TenantId};
use quorate_mqtt::message::{Attribution, Message, MessageRef};
use quorate_mqtt::reason::ReasonCode;

use super::plan::{Plan, Refusal, RetainAction};
use super::tail_queries::Unreported;
use super::{PublishHandler, PublishOrigin, Waiter};
use crate::internode::message_log::LogWaiter;
use crate::internode::peers::{BatchKey, TailPosition};
use crate::internode::proposals::ClientWill;
use crate::internode::proposals::DueWill;
use crate::messaging::authorization::{self, Denied};
use crate::messaging::forwarding::ForwardHandler;
use crate::messaging::persistent::WillRecipient;
use crate::state::mailbox::{PublishRequest, SourceBatch};
use crate::state::routing::Router;
use crate::state::turn::Effect;
use crate::util::handler;
use crate::util::ids::PendingAckId;

/// No publisher can be paused for client events, so a reactor drops those beyond this number.
const MAX_UNCONFIRMED_EVENTS: usize = 65_536;

/// Counts the client events that a reactor has published, and that wait for confirmations.
#[derive(Debug)]
pub(super) struct UnconfirmedEvents {
    total: usize,
    /// Only the tenants that have any.
    by_tenant: BTreeMap<TenantId, usize>,
}

impl UnconfirmedEvents {
    pub(super) const fn new() -> Self {
        Self {
            total: 0,
            by_tenant: BTreeMap::new(),
        }
    }

    /// Returns false if the tenant has no room for another.
    fn try_add(&mut self, tenant: TenantId) -> bool {
        let own = self.by_tenant.get(&tenant).copied().unwrap_or(0);
        if !tenant.has_room(own, self.total, MAX_UNCONFIRMED_EVENTS) {
            return false;
        }
        self.total += 1;
        self.by_tenant.insert(tenant, own + 1);
        true
    }

    pub(super) fn remove(&mut self, tenant: TenantId) {
        self.total -= 1;
        let own = self.by_tenant.entry(tenant).or_default();
        *own -= 1;
        if *own == 0 {
            self.by_tenant.remove(&tenant);
        }
    }
}

/// The wills of one write that the tail has yet to bring to this node's subscribers.
pub(super) struct UndeliveredWills {
    shard: u8,
    /// The offset after the write.
    end: Offset,
    ack_ids: Vec<PendingAckId>,
}

impl PublishHandler<'_> {
    /// Publishes a will, unless the client that registered it is no longer authorised to publish
    /// it.
    pub(crate) fn publish_will(&mut self, due: &DueWill) {
        let shared = self.shared;
        let will = &due.will;

        let mut has_view = false;
        shared.control.view(&mut |_| has_view = true);
        if !has_view {
            return self.turn.emit(Effect::WillFailed(due.id()));
        }
        let message = MessageRef::from_shared(&will.message);
        let author = will.author.as_deref();
        if author.is_some_and(|author| shared.policy.get().is_will_revoked(author, due.epoch)) {
            authorization::report(
                shared,
                Denied::Publish,
                &will.client,
                message.topic,
                self.turn,
            );
            return self.turn.remove_will(due.id());
        }
        if !self.is_still_authorized(will) {
            return self.turn.remove_will(due.id());
        }
        let waiter = Waiter::Will(Box::new(due.id()));
        let ack_id = self.publishes.pending_acks.add(waiter, 0);
        let origin = PublishOrigin {
            detached_ack: Some(ack_id),
            is_persistent: will.is_persistent,
            ..PublishOrigin::default()
        };
        self.publish(&message, &origin, Some(will));
        self.confirm(ack_id);
    }

    /// Checks the author against the rules and bans in force, and reports a denial.
    fn is_still_authorized(&self, will: &ClientWill) -> bool {
        let Some(author) = &will.author else {
            return true;
        };
        let shared = self.shared;
        let client = &will.client;
        let topic = will.message.topic();
        let meta = will.message.meta();
        let policy = shared.policy.get();
        let is_authorized =
            policy.allows_will(author, client.as_str(), (topic, meta.qos, meta.retain))
                && !authorization::is_locked(&policy, author)
                && !authorization::is_banned(shared, client, author.user.as_ref(), author.address);
        if !is_authorized {
            authorization::report(shared, Denied::Publish, client, topic, self.turn);
        }
        is_authorized
    }

    /// The nodes on which a QoS 0 message of the next connection could overtake the logged `will`.
    /// Empty if the message is not a will.
    pub(super) fn will_readers(
        &mut self,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        router: &Router,
    ) -> Box<[NodeId]> {
        let Some(will) = will.filter(|will| will.kind == WillKind::Client) else {
            return Box::default();
        };
        if origin.is_request || self.shared.config.mqtt.keep_qos_0 {
            return Box::default();
        }
        let local = (router, self.delivery.router_cache());
        let routes = self.forwarder.routes();
        routes.log_readers(self.shared, local, will.message.topic())
    }

    /// Makes the wills among the `waiters` of a write wait for their addressees and readers. `end`
    /// is the offset after the write, or `None` if it has failed.
    pub(crate) fn await_addressees(
        &mut self,
        shard: u8,
        waiters: &[LogWaiter],
        end: Option<Offset>,
    ) {
        let mut wills_by_node = BTreeMap::<(NodeId, WillRecipient), Vec<PendingAckId>>::new();
        for waiter in waiters {
            if let LogWaiter::Message(ack_id) = *waiter {
                for recipient in self.appender.take_will_recipients(shard, ack_id) {
                    wills_by_node.entry(recipient).or_default().push(ack_id);
                }
            }
        }
        let Some(end) = end else {
            return;
        };
        let position = TailPosition { shard, end };
        for ((node, recipient), ack_ids) in wills_by_node {
            for ack_id in &ack_ids {
                self.publishes.pending_acks.require(*ack_id, 1);
            }
            if Some(node) == self.shared.log.local_node() {
                self.confirm_once_delivered(UndeliveredWills {
                    shard,
                    end,
                    ack_ids,
                });
                continue;
            }
            let queries = &mut self.publishes.tail_queries;
            let peer = (node, recipient);
            if let Some(unreported) = queries.ask(peer, position, ack_ids, self.shared, self.turn) {
                self.on_unreported(unreported);
            }
        }
    }

    fn on_unreported(&mut self, unreported: Unreported) {
        if unreported.needs_barrier {
            handler!(self => ForwardHandler {
                shared, turn, connections, sessions, delivery, forwarder
            })
            .send_barrier(unreported.peer, unreported.position, unreported.wills);
        } else {
            for ack_id in unreported.wills {
                self.confirm(ack_id);
            }
        }
    }

    /// Call this when the tail has advanced, and when the node starts draining.
    pub(crate) fn confirm_delivered_wills(&mut self) {
        for wills in mem::take(&mut self.publishes.undelivered_wills) {
            self.confirm_once_delivered(wills);
        }
        self.publishes.tail_queries.answer(self.shared, self.turn);
    }

    pub(crate) fn on_tail_query(&mut self, batch: &BatchKey, position: TailPosition) {
        let queries = &mut self.publishes.tail_queries;
        queries.on_query(batch, position, self.shared, self.turn);
    }

    pub(crate) fn on_tail_report(&mut self, peer: NodeId, position: TailPosition) {
        for ack_id in self.publishes.tail_queries.on_report(peer, position) {
            self.confirm(ack_id);
        }
    }

    pub(crate) fn on_tail_query_timer(&mut self) {
        for unreported in self.publishes.tail_queries.on_timer(self.shared, self.turn) {
            self.on_unreported(unreported);
        }
    }

    /// A draining node does not wait, because it has no subscribers left.
    fn confirm_once_delivered(&mut self, wills: UndeliveredWills) {
        if self.turn.is_vacated() || self.shared.log.poll_delivered(wills.shard, wills.end) {
            for ack_id in wills.ack_ids {
                self.confirm(ack_id);
            }
        } else {
            self.publishes.undelivered_wills.push(wills);
        }
    }

    pub(crate) fn publish_event(&mut self, event: &Arc<Message>) {
        let tenant = TenantId::of(event.topic());
        if !self.publishes.unconfirmed_events.try_add(tenant) {
            self.shared
                .metrics
                .dropped_events
                .fetch_add(1, Ordering::Relaxed);
            return;
        }
        let ack_id = self.publishes.pending_acks.add(Waiter::Event(tenant), 0);
        let origin = PublishOrigin {
            detached_ack: Some(ack_id),
            ..PublishOrigin::default()
        };
        self.publish(&MessageRef::from_shared(event), &origin, None);
        self.confirm(ack_id);
    }

    pub(crate) fn publish_request(&mut self, request: PublishRequest) {
        let PublishRequest {
            message,
            reply,
            source,
            attribution,
        } = request;
        let waiter = Waiter::Request {
            reply,
            is_matched: false,
            is_from_source: source.is_some(),
        };
        let ack_id = self.publishes.pending_acks.add(waiter, 0);
        if let Err(reason) = self.start_request(&message, source.as_deref(), attribution, ack_id) {
            self.fail_with(ack_id, reason);
        }
        let is_refused = self.publishes.pending_acks.get_mut(ack_id).is_none();
        if is_refused && let Some(source) = source {
            source.is_refused.store(true, Ordering::Relaxed);
        }
        self.confirm(ack_id);
    }

    fn start_request(
        &mut self,
        message: &Arc<Message>,
        source: Option<&SourceBatch>,
        attribution: Option<Box<Attribution>>,
        ack_id: PendingAckId,
    ) -> Result<(), ReasonCode> {
        let follows_refusal =
            source.is_some_and(|source| source.is_refused.load(Ordering::Relaxed));
        // A source takes this reason as temporary, so a suspension loses none of its messages.
        let tenant = TenantId::of(message.topic());
        let is_suspended = !self.is_active(tenant);
        if follows_refusal || is_suspended || self.turn.is_fenced() || self.turn.is_draining() {
            return Err(ReasonCode::ServerUnavailable);
        }
        // A source's message is attributed and authorised like a will.
        let mut authored = source.map(|source| ClientWill {
            client: source.client.clone(),
            kind: WillKind::Client,
            author: Some(Box::new(source.author.clone())),
            is_persistent: false,
            message: Arc::clone(message),
        });
        if let Some(authored) = &authored
            && !self.is_still_authorized(authored)
        {
            // Another thread may have replaced the policy since the check above.
            if !self.is_active(tenant) {
                return Err(ReasonCode::ServerUnavailable);
            }
            return Err(ReasonCode::NotAuthorized);
        }
        // Only now, because rules and bans apply to the sink's own client ID.
        if let Some(authored) = &mut authored
            && let Some(attribution) = &attribution
        {
            authored.client = attribution.client.clone();
        }
        let mut message = MessageRef::from_shared(message);
        let (topic, due) = self.split_delay(tenant::plain(message.topic))?;
        let stored;
        if due.is_some() {
            if tenant::is_qualified(topic) {
                return Err(ReasonCode::TopicNameInvalid);
            }
            stored = tenant.qualify_topic(topic);
            message = MessageRef::new(message.meta, &stored, message.properties, message.payload);
        }
        let origin = PublishOrigin {
            detached_ack: Some(ack_id),
            is_request: true,
            due,
            attribution,
            ..PublishOrigin::default()
        };
        self.publish(&message, &origin, authored.as_ref());
        Ok(())
    }

    fn is_active(&self, tenant: TenantId) -> bool {
        tenant.is_default() || self.shared.policy.get().tenants().is_active(tenant)
    }

    pub(super) fn refuse_request(&mut self, ack_id: PendingAckId, refusal: Refusal) {
        let reason = match self.publishes.pending_acks.get_mut(ack_id) {
            Some(Waiter::Request {
                is_from_source: true,
                ..
            }) => refusal.reason_for_source(),
            _ => refusal.reason(),
        };
        self.fail_with(ack_id, reason);
    }

    /// Makes the message wait for the peers, the log and the retained store, as far as `plan`
    /// involves them.
    pub(super) fn expect_detached_confirmations(
        &mut self,
        ack_id: PendingAckId,
        plan: &Plan,
        has_subscribers: bool,
    ) {
        if let Some(Waiter::Request { is_matched, .. }) =
            self.publishes.pending_acks.get_mut(ack_id)
        {
            *is_matched = has_subscribers;
        }
        let count = plan.remote_acks() + usize::from(plan.retain_action == RetainAction::Propose);
        self.publishes.pending_acks.require(ack_id, count);
    }

    /// Handles the result of a retain command. A rejection means that the retained store is full,
    /// which a retry of a will would not change.
    pub(crate) fn on_detached_retained(&mut self, ack_id: PendingAckId, reply: Option<&Reply>) {
        let is_request = matches!(
            self.publishes.pending_acks.get_mut(ack_id),
            Some(Waiter::Request { .. })
        );
        match reply {
            Some(Reply::Rejected(Rejection::TooLarge { .. })) if is_request => {
                self.refuse_request(ack_id, Refusal::OverRetainedQuota);
            }
            Some(Reply::Rejected(_)) if is_request => {
                self.fail_with(ack_id, ReasonCode::QuotaExceeded);
            }
            Some(Reply::Rejected(_)) => {
                self.count_not_retained();
                self.confirm(ack_id);
            }
            Some(_) => self.confirm(ack_id),
            None => self.fail(ack_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::QoS;
    use quorate_model::session::client_id::ClientId;
    use quorate_model::session::will::WillKind;
    use quorate_model::state::command::Command;
    use quorate_model::topic::name::TopicName;

    use super::*;
    use crate::internode::proposals::{ClientWill, Continuation};
    use crate::messaging::delivery::LocalDelivery;
    use crate::messaging::forwarding::Forwarder;
    use crate::messaging::persistent::{Appender, LogReader};
    use crate::messaging::publish::Publishes;
    use crate::runtime::fixture::{Fixture, message};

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
            kind: WillKind::Client,
            author: None,
            is_persistent: false,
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
        handler.publish(&message, &PublishOrigin::default(), Some(&will));
        let topic = TopicName::new("t").unwrap();
        assert!(fixture.shared.proposals.is_retain_pending(&topic));
    }

    #[test]
    fn unconfirmed_events_of_one_tenant_leave_room_for_another() {
        let [flood, bystander] = [1, 2].map(TenantId::new);
        let mut events = UnconfirmedEvents::new();
        while events.try_add(flood) {}
        assert_eq!(events.total, MAX_UNCONFIRMED_EVENTS / 2);
        assert!(events.try_add(bystander));
        events.remove(bystander);
        events.remove(flood);
        assert!(events.try_add(flood));
    }
}
