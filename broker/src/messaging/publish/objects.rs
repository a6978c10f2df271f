//! What streams, queues and delayed messages add to a publish: an append to the shard of each
//! partition that gets the message.
//!
//! A delayed message is only appended. When it is due, it is published like a request of the admin
//! API, on behalf of its author.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::access::HoldReason;
use quorate_model::ids::{ObjectId, Revision, TenantId, Timestamp};
use quorate_model::message_log::objects::message_size;
use quorate_model::message_log::{Author, Delay, LoggedForBuf, Record};
use quorate_model::object::{DelayedTopic, Fill};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::EventSubject;
use quorate_model::session::will::WillKind;
use quorate_model::stable_hash::{AddressHash, ClientHash};
use quorate_model::state::view::ClusterView;
use quorate_model::topic::reserved::DELAYED_PREFIX;
use quorate_mqtt::message::{Message, MessageMeta, MessageRef};
use quorate_mqtt::reason::ReasonCode;

use super::plan::{ObjectAppend, Plan, Refusal, RetainAction};
use super::{PublishHandler, PublishOrigin, Waiter};
use crate::internode::proposals::ClientWill;
use crate::messaging::forwarding::MatchedObject;
use crate::messaging::objects::DueMessage;
use crate::messaging::persistent::{Append, fits_into_log};
use crate::state::mailbox::PublishReply;
use crate::util::ids::{LogGeneration, PendingAckId};

/// Ordinary corrections set a node's estimate of cluster time back by less than this.
const MAX_CLOCK_JITTER_MS: u64 = 100;
/// Added to each delay. This node's estimate of cluster time can be behind by the round trips to the
/// leader, and the message would be early by as much.
const CLOCK_LAG_MS: u64 = 25;

/// The partitions that a message is to be stored in.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) partitions: Vec<MatchedObject>,
    routed_at: Revision,
    /// The shards in which a probe has found an earlier transmission.
    shards_with_id: Vec<u8>,
    /// The cluster version allows for an address in a record.
    stores_addresses: bool,
}

/// Leaves out the objects that have an earlier transmission. See `Probe::found` for `probed`.
fn without_stored<'a>(
    view: &'a ClusterView,
    objects: &'a [ObjectId],
    publisher: Option<ClientHash>,
    probed: &'a [(u8, Revision)],
) -> impl Iterator<Item = ObjectId> + 'a {
    objects.iter().copied().filter(move |object| {
        !probed.iter().any(|&(shard, routed_at)| {
            let (partition, _) = view
                .catalog()
                .select_partition(*object, publisher, routed_at);
            view.shard_of_object(partition) == Some(shard)
        })
    })
}

/// The time from which a delay counts. Messages are published in the order of their due times, so
/// the clock's jitter must not make it precede that of the `previous` one.
fn delay_start(now: Timestamp, previous: Timestamp) -> Timestamp {
    if previous < now.plus_millis(MAX_CLOCK_JITTER_MS) {
        now.max(previous)
    } else {
        now
    }
}

impl PublishHandler<'_> {
    /// Returns the topic that subscribers will see, and a delayed message's due time.
    #[inline]
    pub(super) fn split_delay<'t>(
        &mut self,
        topic: &'t str,
    ) -> Result<(&'t str, Option<Timestamp>), ReasonCode> {
        if !topic.starts_with(DELAYED_PREFIX) {
            return Ok((topic, None));
        }
        // The clock is read once, so that messages for one Unix time get equal due times.
        let now = delay_start(
            self.shared.control.cluster_time(),
            self.publishes.delayed_from,
        );
        self.publishes.delayed_from = now;
        let mut wall_time = now;
        self.shared
            .control
            .view(&mut |view| wall_time = view.clock_offset().to_wall(now));
        match DelayedTopic::parse(topic, wall_time) {
            Ok(delayed) => {
                let due = now.plus_millis(delayed.delay_ms + CLOCK_LAG_MS);
                Ok((delayed.topic, Some(due)))
            }
            Err(error) => {
                if self
                    .shared
                    .reserved_prefix_warning
                    .should_log(self.turn.now())
                {
                    tracing::warn!(topic, "refused a publish: {error}");
                }
                Err(ReasonCode::TopicNameInvalid)
            }
        }
    }

    pub(super) fn millis_until(&self, due: Timestamp) -> u64 {
        due.millis_since(self.shared.control.cluster_time())
    }

    /// The part of the record that makes a message a delayed one.
    pub(super) fn stored_delay(
        &self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
    ) -> Option<Delay> {
        let due = origin.due?;
        let Some(session) = origin.session else {
            return Some(Delay {
                due,
                address: Ipv4Addr::UNSPECIFIED.into(),
                is_stored_user: false,
                is_granted: true,
                stamp: None,
            });
        };
        let entry = &self.sessions[session];
        let client = entry.access.identity().client(entry.session.client_id());
        let request = (message.topic, message.meta.qos, message.meta.retain);
        let author = client.will_author(request);
        let mut is_readable = false;
        (self.shared.control).view(&mut |view| is_readable = view.cluster_version() >= 4);
        let stamp = is_readable.then(|| self.shared.policy.get().stamp(client, request));
        Some(Delay {
            due,
            address: author.address,
            is_stored_user: author.is_stored_user,
            is_granted: author.is_granted,
            stamp,
        })
    }

    pub(super) fn plan_delayed(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
    ) -> Result<Plan, Refusal> {
        let mut plan = Plan::without_delivery(RetainAction::NotRequested);
        plan.objects = self.plan_objects(message, origin, will, &[ObjectId::DELAYED])?;
        Ok(plan)
    }

    /// The address of the client that a message comes from.
    fn author_address(
        &self,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
    ) -> Option<AddressHash> {
        if let Some(attribution) = &origin.attribution {
            return Some(attribution.address);
        }
        let address = match origin.session {
            Some(session) => self.sessions[session].access.identity().address,
            None => will?.author.as_ref()?.address,
        };
        Some(AddressHash::of(address))
    }

    /// Makes the objects that refuse `author` by name count as full.
    #[cold]
    fn apply_refusals_by_name(
        &self,
        author: Author<'_>,
        address: AddressHash,
        topic: &str,
        matching: &mut [MatchedObject],
    ) {
        let client = author.client_key();
        self.shared.control.view(&mut |view| {
            for object in &mut *matching {
                let holder = match view.catalog().get(object.id) {
                    _ if object.id == ObjectId::DELAYED => author.delayed_key(topic),
                    Some(found) => author.holder_key_in(found.name.tenant(), topic),
                    None => author.holder_key(),
                };
                let status = view.catalog().status(object.id);
                let keys = [holder, address.key_in(holder), client];
                object.fill = object.fill.max(status.fill_for(keys));
            }
        });
    }

    /// Selects the partition of each of `objects`. `None` if there is no view.
    pub(super) fn select_partitions(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        objects: &[ObjectId],
    ) -> Option<Selection> {
        let publisher = message.meta.publisher.filter(|_| !origin.is_event(will));
        let ack_token = origin.publisher.map(|publisher| publisher.ack_token);
        let handler = self.append_handler();
        let generation = handler.generation(origin.session, ack_token);
        let probed = origin
            .session
            .map(|session| handler.probed(session, ack_token));
        let probed = probed.unwrap_or_default();
        let mut selection = None;
        self.shared.control.view(&mut |view| {
            let routed_at = if generation == LogGeneration::UNKNOWN {
                view.catalog().repartitioned_at()
            } else {
                generation.partitions
            };
            let lacking = without_stored(view, objects, publisher, &probed);
            let partitions = lacking.map(|object| {
                let (id, shard) = view
                    .catalog()
                    .select_partition(object, publisher, routed_at);
                MatchedObject::new(view, id, shard)
            });
            selection = Some(Selection {
                partitions: partitions.collect(),
                routed_at,
                shards_with_id: probed.iter().map(|(shard, _)| *shard).collect(),
                stores_addresses: view.cluster_version() >= 4,
            });
        });
        selection
    }

    /// Chooses those of the `objects` that store the message. One that can be refused goes to all of
    /// them, or nowhere at all.
    pub(super) fn plan_objects(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        objects: &[ObjectId],
    ) -> Result<Vec<ObjectAppend>, Refusal> {
        let selection = self.select_partitions(message, origin, will, objects);
        let mut refusal = selection.is_none().then_some(Refusal::Temporary);
        let Selection {
            partitions: mut matching,
            routed_at,
            shards_with_id,
            stores_addresses,
        } = selection.unwrap_or_default();
        // A delayed message has its author's address in its `Delay`.
        let needs_address = stores_addresses && origin.due.is_none();
        let address = self.author_address(origin, will).filter(|_| needs_address);
        if matching.iter().any(|object| object.refuses_by_name) {
            let author = self.author(origin, will);
            let address = address.unwrap_or_default();
            self.apply_refusals_by_name(author, address, message.topic, &mut matching);
        }
        let is_reliable = message.meta.qos != QoS::AtMostOnce;
        let may_use_reserve = is_reliable && !origin.can_be_refused();
        let max_fill = if may_use_reserve {
            Fill::Full
        } else {
            Fill::HasRoom
        };
        let matched = matching.len();
        matching.retain(|object| object.fill <= max_fill);
        if matching.len() < matched {
            refusal = Some(Refusal::ObjectFull);
            self.shared.control.view(&mut |view| {
                if view.is_log_full() {
                    refusal = Some(Refusal::Temporary);
                }
            });
        }
        matching.sort_unstable_by_key(|object| (object.shard, object.id));
        let mut appends = Vec::new();
        for objects in matching.chunk_by(|one, next| one.shard == next.shard) {
            match self.plan_shard(message, origin, objects, routed_at, address) {
                Ok(append) => appends.push(append),
                Err(reason) => refusal = Some(reason),
            }
        }
        for ObjectAppend { source, .. } in &mut appends {
            // The shard has the packet ID for other objects, and would take this for a duplicate.
            source
                .id
                .take_if(|_| shards_with_id.contains(&source.shard));
        }
        match refusal {
            Some(refusal) if origin.can_be_refused() => return Err(refusal),
            Some(refusal) => {
                self.record_refusal(message.topic, origin, refusal);
                _ = self
                    .shared
                    .metrics
                    .not_captured
                    .fetch_add(1, Ordering::Relaxed);
            }
            None => {}
        }
        Ok(appends)
    }

    /// `objects` are partitions on one shard, in ascending order.
    fn plan_shard(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        objects: &[MatchedObject],
        routed_at: Revision,
        address: Option<AddressHash>,
    ) -> Result<ObjectAppend, Refusal> {
        let shard = self.shared.log.number_of(objects[0].shard);
        let shard = shard.ok_or(Refusal::Temporary)?;
        // Without a quorum, waiting for the log would also stop the QoS 0 message's live delivery.
        let may_wait = message.meta.qos != QoS::AtMostOnce || !self.turn.is_fenced();
        if !may_wait && self.append_handler().is_full(shard) {
            return Err(Refusal::Temporary);
        }
        let mut keys = LoggedForBuf::default();
        for object in objects {
            keys.push_object(object.id);
        }
        if !fits_into_log(message, keys.get().as_str().len()) {
            return Err(Refusal::TooLargeForLog);
        }
        let ack_token = origin.publisher.map(|publisher| publisher.ack_token);
        Ok(ObjectAppend {
            source: self
                .append_handler()
                .source_in(shard, origin.session, ack_token),
            keys,
            objects: objects.to_vec(),
            routed_at,
            address,
        })
    }

    /// Encodes the message for an object shard, and takes its room in the objects' windows.
    pub(super) fn object_append(
        &self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        planned: &ObjectAppend,
        ack_id: Option<PendingAckId>,
    ) -> Append {
        let subject = if origin.is_event(will) {
            self.event_subject(message)
        } else {
            None
        };
        let author = match &subject {
            Some(subject) => Author {
                client_id: Some(&subject.clientid),
                principal: subject.username.as_deref(),
            },
            None => self.author(origin, will),
        };
        let record = self.encode_record(message, origin, author, planned.address);
        let size = message_size(message.topic, &record);
        let node_count = u64::from(self.shared.peers.count()) + 1;
        let mut charges = Vec::new();
        for object in &planned.objects {
            // Only a connection can be made to wait, so other messages must not close a window.
            if let Some(limit) = object.refusal_limit
                && let Some(session) = origin.session
            {
                let sender = self.sessions[session].access.sender_key();
                let windows = &self.shared.log.windows;
                charges.push(windows.charge(object.id, limit, node_count, size, sender));
            }
        }
        Append {
            record,
            source: planned.source,
            addressees: None,
            logged_groups: None,
            view_revision: Some(planned.routed_at),
            is_will_or_event: false,
            will_readers: Box::default(),
            ack_id,
            charges,
        }
    }

    fn event_subject(&self, event: &MessageRef<'_>) -> Option<EventSubject> {
        let mut version = 0;
        self.shared
            .control
            .view(&mut |view| version = view.cluster_version());
        if version < EventSubject::SINCE_VERSION {
            return None;
        }
        EventSubject::of(event.topic, event.payload)
    }

    /// Stores a client event in `sink` alone, if that captures its topic. No subscriber gets it.
    pub(crate) fn store_event(
        &mut self,
        event: &Arc<Message>,
        sink: ObjectId,
        reply: PublishReply,
    ) {
        let waiter = Waiter::Request {
            reply,
            is_matched: false,
            is_from_source: false,
        };
        let ack_id = self.publishes.pending_acks.add(waiter, 0);
        let origin = PublishOrigin {
            detached_ack: Some(ack_id),
            ..PublishOrigin::default()
        };
        let event = MessageRef::from_shared(event);
        let shared = self.shared;
        match self.plan_event(&event, sink) {
            Ok(objects) if objects.is_empty() => {}
            Ok(objects) => {
                let mut plan = Plan::without_delivery(RetainAction::NotRequested);
                plan.objects = objects;
                self.execute(&event, &origin, None, &plan, None, shared.router.read());
            }
            Err(_) => self.fail_with(ack_id, ReasonCode::ServerUnavailable),
        }
        self.confirm(ack_id);
    }

    fn plan_event(
        &mut self,
        event: &MessageRef<'_>,
        sink: ObjectId,
    ) -> Result<Vec<ObjectAppend>, Refusal> {
        let mut is_known = false;
        let mut matching = Vec::new();
        self.shared.control.view(&mut |view| {
            is_known = view.catalog().contains(sink);
            view.catalog().find_matching(event.topic, &mut matching);
        });
        if !is_known || self.turn.is_fenced() {
            return Err(Refusal::Temporary);
        }
        if !matching.contains(&sink.object()) {
            return Ok(Vec::new());
        }
        // Unlike the original event, this one can be refused, and so leaves the reserve alone.
        let origin = PublishOrigin {
            is_request: true,
            ..PublishOrigin::default()
        };
        self.plan_objects(event, &origin, None, &[sink.object()])
    }

    /// Publishes a delayed message, or holds it back if its author may no longer do so. Dropping
    /// its lease without an ack has it tried again.
    pub(crate) fn publish_delayed(&mut self, due: DueMessage) {
        self.turn.add_work(1);
        let Some(record) = Record::decode(&due.record) else {
            return due.lease.ack();
        };
        let now = self.shared.control.cluster_time();
        let mut verdict = None;
        let mut is_orphaned = false;
        self.shared.control.view(&mut |view| {
            let tenant = TenantId::of(due.topic.as_bytes());
            is_orphaned = view.policy().tenants().is_deleted(tenant);
            verdict = Some(record.hold_reason_in(&due.topic, view, now));
        });
        // No operator could list or cancel it any more.
        if is_orphaned {
            return due.lease.ack();
        }
        match verdict {
            // There is no view while the node rejoins.
            None => return due.lease.reject(ReasonCode::ServerUnavailable),
            Some(Some(reason)) => return self.hold_back(&due, &record, reason),
            Some(None) => {}
        }
        let meta = MessageMeta {
            qos: record.qos,
            retain: record.retain,
            expires: self
                .shared
                .monotonic_expiry(record.expires, self.turn.now()),
            publisher: record.publisher,
        };
        let message = Arc::new(Message::new(
            meta,
            &due.topic,
            record.properties,
            record.payload,
        ));
        let authored = with_author(&record, &message);
        let ack_id = self
            .publishes
            .pending_acks
            .add(Waiter::Delayed(due.lease), 0);
        let origin = PublishOrigin {
            detached_ack: Some(ack_id),
            is_request: true,
            ..PublishOrigin::default()
        };
        self.publish(
            &MessageRef::from_shared(&message),
            &origin,
            authored.as_ref(),
        );
        self.confirm(ack_id);
    }

    /// The message stays stored, and is checked again after the backoff.
    fn hold_back(&self, due: &DueMessage, record: &Record<'_>, reason: HoldReason) {
        due.lease.reject(ReasonCode::NotAuthorized);
        if due.is_retry {
            return;
        }
        let held_back = &self.shared.metrics.delayed_held_back;
        let total = held_back.fetch_add(1, Ordering::Relaxed) + 1;
        if self.shared.denial_notice.should_log(self.turn.now()) {
            let tenant = TenantId::of(due.topic.as_bytes());
            let mut flag = String::new();
            if !tenant.is_default() {
                self.shared.control.view(&mut |view| {
                    let name = view.policy().tenants().name_of(tenant);
                    flag = format!(" --tenant {}", name.unwrap_or("NAME"));
                });
            }
            tracing::warn!(
                user = record.author.principal,
                client = record.author.client_id,
                topic = ?due.topic,
                %reason,
                total,
                "holding back a delayed message; see `quorate{flag} delayed list`"
            );
        }
    }
}

/// A delayed message is attributed like a will. `None` if it comes from the admin API.
fn with_author(record: &Record<'_>, message: &Arc<Message>) -> Option<ClientWill> {
    let author = record.delayed_author()?;
    Some(ClientWill {
        client: ClientId::stored(record.author.client_id?).ok()?,
        kind: WillKind::Client,
        author: Some(Box::new(author)),
        is_persistent: false,
        message: Arc::clone(message),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_of_a_delay_ignores_jitter_but_follows_a_corrected_clock() {
        let start = |now| delay_start(Timestamp::new(now), Timestamp::new(5_000)).get();
        assert_eq!([5_001, 4_999, 2_000].map(start), [5_001, 5_000, 2_000]);
    }
}
