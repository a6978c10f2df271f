//! Publishes a message in three steps: *admit* decides whether the client may publish it, *plan*
//! finds where it must go, and *execute* sends it to local subscribers, peers, the message log and
//! the retained store. Retransmissions and wills take the same steps.
//!
//! A QoS 1 or 2 publish is acknowledged only after the destination peers and the log have
//! acknowledged it and, if it is retained, the Raft command that stores it has committed. It is not
//! acknowledged while the node is *fenced*, that is, has no valid lease.
//!
//! A persistent session may retransmit a QoS 2 message to another node, and only the log can
//! recognise that. Such a message therefore reaches all its subscribers through the log. So does
//! the session's QoS 2 will, which must not overtake it.
//!
//! Every temporary failure is reported to the session as Server Busy, which makes it close the
//! connection without an ack, so that the client retransmits. See `docs/design/overload.md`.

mod detached;
mod objects;
mod packet_ids;
mod pending_acks;
mod plan;
mod tail_queries;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use detached::{UnconfirmedEvents, UndeliveredWills};
use pending_acks::PendingAcks;
use plan::{LiveDelivery, Plan, Refusal, RetainAction};
use quorate_conf::DenyAction;
use quorate_model::access::UserName;
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::message_log::{Author, Record};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::WillId;
use quorate_model::stable_hash::{AddressHash, ClientHash};
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::tenant;
use quorate_mqtt::codec::write_properties;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::message::{Attribution, MessageMeta, MessageRef, carries_byte_order_mark};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{Accepted, AckToken, DeliveryLease, InboundPublish, Input};
use quorate_sync::ReadGuard;
use tail_queries::TailQueries;

use crate::internode::batching::Patience;
use crate::internode::message_log::LogWaiter;
use crate::internode::proposals::{AppendSlot, ClientWill, Continuation, ForwardedTo, Publisher};
use crate::messaging::authorization::{self, Denied};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
use crate::messaging::forwarding::{ForwardHandler, Forwarder};
use crate::messaging::persistent::{
    Append, AppendHandler, Appender, EchoPaths, LogReader, fits_into_log, room_for_addressees,
};
use crate::messaging::retained;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::PublishReply;
use crate::state::routing::{GroupSelection, Router};
use crate::state::session::Sessions;
use crate::state::turn::{Effect, Turn};
use crate::telemetry::incidents::{Occurrence, RequestFailure, shorten};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::handler;
use crate::util::ids::{PendingAckId, SessionHandle, SessionKey};

/// The publishes in progress on one reactor.
pub(crate) struct Publishes {
    pending_acks: PendingAcks<Waiter>,
    /// Reused for the encoded MQTT 5 properties of each PUBLISH.
    properties: Vec<u8>,
    /// Reused for the stored topic of each PUBLISH in a tenant.
    topic: String,
    unconfirmed_events: UnconfirmedEvents,
    undelivered_wills: Vec<UndeliveredWills>,
    tail_queries: TailQueries,
    /// The cluster time from which the latest delay was counted.
    delayed_from: Timestamp,
}

/// A publish whose ack waits for confirmations, or a detached message.
#[derive(Debug)]
enum Waiter {
    Publish(Publisher),
    Will(Box<WillId>),
    Delayed(Arc<DeliveryLease>),
    Event(TenantId),
    Request {
        reply: PublishReply,
        is_matched: bool,
        is_from_source: bool,
    },
}

impl Publishes {
    pub(crate) const fn new() -> Self {
        Self {
            pending_acks: PendingAcks::new(),
            properties: Vec::new(),
            topic: String::new(),
            unconfirmed_events: UnconfirmedEvents::new(),
            undelivered_wills: Vec::new(),
            tail_queries: TailQueries::new(),
            delayed_from: Timestamp::new(0),
        }
    }
}

/// Decides whether a PUBLISH or a will is accepted. `is_authorized` is the result of the ACL check.
#[inline]
pub(crate) fn admit(
    shared: &Shared,
    limits: &Limits,
    client: &ClientId,
    topic: &str,
    is_authorized: bool,
    turn: &Turn,
) -> Result<(), ReasonCode> {
    let is_reserved = authorization::refuses_prefix(shared, client, topic, turn.now());
    if is_reserved || limits.has_too_many_levels(topic) {
        return Err(ReasonCode::TopicNameInvalid);
    }
    if !is_authorized {
        authorization::report(shared, Denied::Publish, client, topic, turn);
        return Err(ReasonCode::NotAuthorized);
    }
    Ok(())
}

/// Where a message comes from.
#[derive(Default)]
struct PublishOrigin {
    session: Option<SessionKey>,
    /// `None` if no ack is expected.
    publisher: Option<Publisher>,
    /// The message is a QoS 2 retransmission that only needs storing, unless it is addressed.
    is_delivered: bool,
    has_dup_flag: bool,
    /// The message, or will, comes from a persistent session.
    is_persistent: bool,
    /// Collects the confirmations of a detached message, which has no `publisher`.
    detached_ack: Option<PendingAckId>,
    /// The message comes from the admin API or a source, or has been delayed, so it can be refused.
    is_request: bool,
    /// The message is only stored, and published at this cluster time.
    due: Option<Timestamp>,
    /// Set for a republished message.
    attribution: Option<Box<Attribution>>,
}

impl PublishOrigin {
    const fn can_be_refused(&self) -> bool {
        self.publisher.is_some() || self.is_request
    }

    fn is_event(&self, will: Option<&ClientWill>) -> bool {
        let is_will = will.and_then(ClientWill::publisher).is_some();
        self.session.is_none() && !is_will && !self.is_request
    }
}

/// A message's appends to its session shard and to the object shards.
#[derive(Default)]
struct Appends {
    for_sessions: Option<Append>,
    /// In the order of `Plan::objects`.
    for_objects: Vec<Append>,
}

pub(crate) struct PublishHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) forwarder: &'a mut Forwarder,
    pub(crate) appender: &'a mut Appender,
    pub(crate) log_reader: &'a mut LogReader,
    pub(crate) publishes: &'a mut Publishes,
}

impl PublishHandler<'_> {
    fn append_handler(&mut self) -> AppendHandler<'_> {
        handler!(self => AppendHandler { shared, turn, connections, sessions, appender })
    }

    pub(crate) fn on_publish(&mut self, session: SessionKey, inbound: &InboundPublish<'_>) {
        // A node that has since failed may have appended the first transmission to the log, so the
        // packet ID will have to be released even if this node appends nothing.
        if let Some(ack_token) = inbound.ack_token
            && inbound.publish.duplicate
            && inbound.publish.qos == QoS::ExactlyOnce
        {
            self.append_handler().mark_unreleased_everywhere(
                session,
                ack_token.packet_id(),
                inbound.publish.retain,
            );
        }
        if !authorization::refresh(
            session,
            self.sessions,
            self.connections,
            self.shared,
            self.turn,
        ) {
            // The connection is closing, so no ack is sent, but the session must get a result.
            return self.reject(session, inbound, ReasonCode::NotAuthorized);
        }
        // `inbound.topic()` has any topic alias resolved.
        let (topic, due) = match self.split_delay(inbound.topic()) {
            Ok(split) => split,
            Err(reason) => return self.reject_topic(session, inbound, reason),
        };
        if tenant::is_qualified(topic) {
            return self.reject_topic(session, inbound, ReasonCode::TopicNameInvalid);
        }
        let tenant = self.sessions[session].access.identity().tenant;
        let mut buffer = mem::take(&mut self.publishes.topic);
        let stored = tenant.qualify_topic_in(topic, &mut buffer);
        self.publish_inbound(session, inbound, stored, due);
        self.publishes.topic = buffer;
    }

    /// `topic` is the stored form of the one that subscribers will see.
    #[inline]
    fn publish_inbound(
        &mut self,
        session: SessionKey,
        inbound: &InboundPublish<'_>,
        topic: &str,
        due: Option<Timestamp>,
    ) {
        let entry = &mut self.sessions[session];
        let publish = &inbound.publish;
        entry
            .traffic
            .published
            .record(publish.payload, self.turn.now());
        authorization::trace(self.shared, entry, ("publish", topic), |rules, client| {
            rules.publish(client, topic, publish.qos, publish.retain)
        });
        entry.pace.record_publish(self.turn.now());
        self.turn.record_publish(entry.pace.forward_patience());
        // Whoever receives this message may go on to read what the client has retained before it.
        if !publish.retain && mem::take(&mut entry.has_lingering_retain) {
            self.shared.proposals.hurry();
        }
        let client = entry.session.client_id();
        let is_authorized = entry
            .access
            .may_publish(client, topic, publish.qos, publish.retain);
        self.turn.add_work(entry.access.take_work());
        let entry = &self.sessions[session];
        let limits = self.sessions.limits();
        let client = entry.session.client_id();
        if let Err(reason) = admit(self.shared, limits, client, topic, is_authorized, self.turn) {
            return self.reject_topic(session, inbound, reason);
        }
        let expiry_s = publish.properties.expiry_s;
        let meta = MessageMeta {
            qos: publish.qos,
            retain: publish.retain,
            expires: self.turn.now().message_expiry(expiry_s),
            publisher: Some(ClientHash::from_client(
                self.sessions[session].session.client_id(),
            )),
        };
        let mut properties = mem::take(&mut self.publishes.properties);
        properties.clear();
        write_properties(&publish.properties, &mut properties);
        if limits.forbids_byte_order_mark(topic, &properties) {
            self.publishes.properties = properties;
            let failure = RequestFailure::ByteOrderMarkRefused;
            self.sessions
                .record_incident(session, failure, Occurrence::once(topic, ""));
            return self.reject(session, inbound, ReasonCode::ImplementationSpecificError);
        }
        let message = MessageRef::new(meta, topic, &properties, publish.payload);
        let origin = PublishOrigin {
            session: Some(session),
            publisher: self.publisher(session, inbound),
            is_delivered: inbound.already_delivered,
            has_dup_flag: publish.duplicate,
            is_persistent: self.sessions[session].persistent.is_some(),
            detached_ack: None,
            is_request: false,
            due,
            attribution: None,
        };
        self.publish(&message, &origin, None);
        self.publishes.properties = properties;
    }

    /// Rejects a publish whose topic is denied or invalid.
    fn reject_topic(
        &mut self,
        session: SessionKey,
        inbound: &InboundPublish<'_>,
        reason: ReasonCode,
    ) {
        let failure = match reason {
            ReasonCode::NotAuthorized => RequestFailure::PublishDenied,
            _ => RequestFailure::PublishInvalid,
        };
        let occurrence = Occurrence::once(inbound.topic(), "");
        self.sessions.record_incident(session, failure, occurrence);
        self.reject(session, inbound, reason);
    }

    /// Remembers for the publisher's diagnosis that its message did not go everywhere.
    #[cold]
    fn record_refusal(&mut self, topic: &str, origin: &PublishOrigin, refusal: Refusal) {
        let Some(session) = origin.session else {
            return;
        };
        let failure = if origin.can_be_refused() {
            RequestFailure::PublishRefused
        } else {
            RequestFailure::PublishNotStored
        };
        let occurrence = Occurrence::once(topic, refusal.description());
        self.sessions.record_incident(session, failure, occurrence);
    }

    /// Names the publisher, because the subscribers that disconnect cannot. `author` is that of a
    /// message without a session.
    #[cold]
    fn report_byte_order_mark(
        &mut self,
        topic: &str,
        session: Option<SessionKey>,
        author: Option<&ClientId>,
    ) {
        if let Some(session) = session {
            let failure = RequestFailure::ByteOrderMarkAllowed;
            self.sessions
                .record_incident(session, failure, Occurrence::once(topic, ""));
        }
        if self
            .shared
            .byte_order_mark_warning
            .should_log(self.turn.now())
        {
            let client = session.map(|session| self.sessions[session].session.client_id());
            tracing::warn!(
                client = client.or(author).map(tracing::field::debug),
                topic = ?shorten(tenant::plain(topic)),
                "message has U+FEFF in its topic or a property, which can disconnect Paho Python \
                 subscribers; set mqtt.allow_byte_order_mark = false to refuse such messages"
            );
        }
    }

    /// Rejects a publish, with an error ack at QoS 1 and 2. For `NotAuthorized`, `auth.deny_action`
    /// decides whether the client is also disconnected. For other reasons, it is disconnected only
    /// at QoS 0, which has no ack.
    fn reject(&mut self, session: SessionKey, inbound: &InboundPublish<'_>, reason: ReasonCode) {
        let must_disconnect = match reason {
            ReasonCode::NotAuthorized => {
                self.shared.auth.read().deny_action == DenyAction::Disconnect
            }
            _ => inbound.ack_token.is_none(),
        };
        if must_disconnect {
            self.sessions
                .disconnect(session, reason, self.connections, self.turn);
        }
        if let Some(publisher) = self.publisher(session, inbound) {
            let input = Input::PublishResult(publisher.ack_token, Err(reason));
            self.answer(publisher.session, input);
        }
    }

    /// `None` if the client expects no ack.
    fn publisher(&self, session: SessionKey, inbound: &InboundPublish<'_>) -> Option<Publisher> {
        inbound.ack_token.map(|ack_token| Publisher {
            session: self.sessions.handle(session),
            ack_token,
            is_matched: false,
            pending_ack: None,
            received_at: self.turn.polled_at(),
        })
    }

    fn publish(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
    ) {
        let shared = self.shared;
        let now = self.turn.now();
        let will_publisher = will.and_then(ClientWill::publisher);
        let is_event = origin.is_event(will);
        let is_delayed = origin.due.is_some();
        if !origin.is_delivered && !is_event && !is_delayed {
            self.turn.counters().published += 1;
            shared.topic_watches.record(message, now);
        }
        if carries_byte_order_mark(message.topic, message.properties) {
            self.report_byte_order_mark(message.topic, origin.session, will_publisher);
        }
        let retain = (message.meta.retain && !is_delayed).then(|| {
            let entry = origin.session.map(|session| &self.sessions[session]);
            let publisher = entry.map(|entry| entry.session.client_id());
            // The author of a delayed message may be connected to any node by now.
            let publisher = publisher.or(will_publisher).filter(|_| !origin.is_request);
            let attribution = origin.attribution.as_deref();
            let owner = attribution.map(|attribution| attribution.retained_owner.clone());
            retained::retain_command(
                shared,
                message,
                owner.unwrap_or_else(|| retained::owner(entry, will, message.topic)),
                publisher.cloned(),
                now,
            )
        });
        // A retry would duplicate a will for the live subscribers, so it ignores the hard limit.
        // Each will adds one command at a time, and `quotas.max_will_bytes` bounds their total.
        let may_refuse = !origin.is_delivered && will.is_none();
        let retain_action = match &retain {
            None => RetainAction::NotRequested,
            Some(_) if may_refuse && shared.proposals.is_at_hard_limit() => {
                RetainAction::Overloaded
            }
            Some(command) if retained::exceeds_quota(shared, command, origin.has_dup_flag) => {
                RetainAction::OverQuota
            }
            Some(_) => RetainAction::Propose,
        };
        let router = shared.router.read();
        let plan = self.plan(message, origin, will, retain_action, &router);
        if shared.tracer.is_active() {
            self.trace(message, origin, will, &plan, &router);
        }
        match plan {
            Ok(plan) => self.execute(message, origin, will, &plan, retain, router),
            Err(refusal) => {
                let shards = self.shards_proving_acceptance(message, origin, &router);
                drop(router);
                if shards.is_empty() {
                    self.record_refusal(message.topic, origin, refusal);
                }
                self.refuse(origin, refusal, &shards);
            }
        }
    }

    #[cold]
    fn trace(
        &self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        plan: &Result<Plan, Refusal>,
        router: &Router,
    ) {
        let client = origin
            .session
            .map(|session| self.sessions[session].session.client_id());
        let subject = Subject::message(client.or(will.and_then(ClientWill::publisher)), message);
        let tracer = &self.shared.tracer;
        match plan {
            Err(refusal) => tracer.record(TraceKind::Dropped, subject, || {
                format!("refused: {}", refusal.description())
            }),
            Ok(plan) if plan.live != LiveDelivery::Done => {
                tracer.record(TraceKind::Message, subject, || {
                    let retain = if message.meta.retain { " retain" } else { "" };
                    format!("qos={}{retain}", message.meta.qos as u8)
                });
                tracer.record(TraceKind::Routed, subject, || {
                    plan.describe(router.has_match(message.topic))
                });
            }
            Ok(_) => {
                if let Some(due) = origin.due {
                    tracer.record(TraceKind::Queued, subject, || {
                        format!("delayed by {} ms", self.millis_until(due))
                    });
                }
            }
        }
    }

    fn plan(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        retain_action: RetainAction,
        router: &Router,
    ) -> Result<Plan, Refusal> {
        if origin.due.is_some() {
            return self.plan_delayed(message, origin, will);
        }
        let shared = self.shared;
        let ack_token = origin.publisher.map(|publisher| publisher.ack_token);
        let is_addressed = origin.is_persistent
            && message.meta.qos == QoS::ExactlyOnce
            && shared.log.open().is_some();
        if origin.is_delivered && !is_addressed {
            return Ok(Plan::without_delivery(retain_action));
        }
        // Without peers or a message log, only local subscribers can need the message.
        let has_peers_or_log = is_addressed || shared.peers.has_peers() || shared.log.is_used();
        let mut destinations = if has_peers_or_log {
            self.forwarder.find_destinations(shared, router, message)
        } else {
            self.forwarder.clear_destinations()
        };
        let has_ack = origin.can_be_refused();
        let mut live = LiveDelivery::Direct;
        if is_addressed {
            let local = (router, self.delivery.router_cache());
            let routes = self.forwarder.routes();
            let room = room_for_addressees(message, destinations.filter_bytes);
            let addressees = routes.address(shared, local, message.topic, room, &mut destinations);
            if origin.is_delivered {
                routes.skip_unlisted_groups(&mut destinations);
            }
            if has_ack || fits_into_log(message, destinations.filter_bytes) {
                live = LiveDelivery::Addressed(addressees);
            } else {
                // A will cannot be refused, so it is forwarded instead.
                destinations = self.forwarder.find_destinations(shared, router, message);
            }
        }
        self.turn.add_work(destinations.work());
        let source = || {
            has_peers_or_log.then(|| shared.log.open()).flatten()?;
            self.append_handler()
                .source(message, origin.session, ack_token)
        };
        let mut plan = Plan::new(
            message,
            has_ack,
            retain_action,
            (destinations, live),
            source,
        )?;
        let objects = self.forwarder.routes().objects();
        if !objects.is_empty() {
            let objects = objects.to_vec();
            plan.objects = self.plan_objects(message, origin, will, &objects)?;
            plan.matches_objects = true;
        }
        Ok(plan)
    }

    /// Carries out `plan` under the same router lock that it was made under.
    fn execute(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        will: Option<&ClientWill>,
        plan: &Plan,
        retain: Option<Command>,
        router: ReadGuard<'_, Router>,
    ) {
        self.expect_echo(message, origin, plan, &router);
        let has_subscribers = match plan.live {
            LiveDelivery::Direct => self.route(message, plan, &router),
            LiveDelivery::Addressed(_) => plan.log_revision.is_some(),
            LiveDelivery::Done => true,
        };
        let is_matched = has_subscribers || plan.matches_objects;
        let publisher = origin
            .publisher
            .map(|publisher| self.expect_confirmations(publisher, plan, is_matched));
        let ack_id = publisher.and_then(|publisher| publisher.pending_ack);
        let ack_id = ack_id.or(origin.detached_ack);
        if let Some(detached_ack) = origin.detached_ack {
            self.expect_detached_confirmations(detached_ack, plan, is_matched);
        }
        let for_sessions = plan.append.map(|source| Append {
            record: self.encode_record(message, origin, self.author(origin, will), None),
            source,
            addressees: plan.addressees().cloned(),
            logged_groups: self.forwarder.routes().take_logged_groups(),
            view_revision: plan.log_revision,
            is_will_or_event: origin.detached_ack.is_some() && !origin.is_request,
            will_readers: self.will_readers(origin, will, &router),
            ack_id,
            charges: Vec::new(),
        });
        let for_objects = plan
            .objects
            .iter()
            .map(|objects| self.object_append(message, origin, will, objects, ack_id))
            .collect();
        let mut appends = Appends {
            for_sessions,
            for_objects,
        };
        if let Some(command) = retain.filter(|_| plan.retain_action == RetainAction::Propose) {
            // Propose while holding the router lock. A client that subscribes later may miss the live
            // message, but its subscription then commits after this command, so it finds the
            // retained message.
            self.propose_retain(
                message,
                plan,
                command,
                mem::take(&mut appends),
                publisher,
                origin,
            );
        }
        drop(router);
        // `route` left the local recipients in `self.delivery`, and `plan` left the peers in
        // `self.forwarder`.
        if plan.live == LiveDelivery::Direct {
            handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
                .deliver_published(message, origin.session);
        }
        if plan.addressees().is_some() {
            handler!(self => ForwardHandler {
                shared, turn, connections, sessions, delivery, forwarder
            })
            .deliver_to_unlisted_groups(message);
        }
        if plan.peer_count > 0 {
            handler!(self => ForwardHandler {
                shared, turn, connections, sessions, delivery, forwarder
            })
            .forward(message, ack_id, origin.session);
        }
        if plan.append.is_some() || !plan.objects.is_empty() {
            self.append(message.topic, plan, publisher, appends);
        }
        match plan.retain_action {
            // Sends the ack now, unless it waits for peers or the log.
            RetainAction::NotRequested => self.confirm_locally(publisher),
            // The result of the retain command completes the publish.
            RetainAction::Propose => {}
            RetainAction::OverQuota => {
                self.record_refusal(message.topic, origin, Refusal::OverRetainedQuota);
                self.on_not_retained(publisher);
            }
            RetainAction::Overloaded => {
                self.record_refusal(message.topic, origin, Refusal::Temporary);
                self.on_not_retained(publisher);
            }
        }
    }

    /// Writes the appends to the session shard and to the object shards, unless they wait for a retain
    /// command.
    fn append(&mut self, topic: &str, plan: &Plan, publisher: Option<Publisher>, appends: Appends) {
        let mut handler =
            handler!(self => AppendHandler { shared, turn, connections, sessions, appender });
        let object_sources = plan.objects.iter().map(|objects| objects.source);
        let sources = plan.append.into_iter().chain(object_sources);
        for source in sources.clone() {
            if let Some(publisher) = publisher.filter(|_| source.id.is_some()) {
                let packet_id = publisher.ack_token.packet_id();
                handler.mark_unreleased(publisher.session.key, packet_id, source.shard);
            }
        }
        if plan.retain_action != RetainAction::Propose {
            handler.record_pace(sources);
        }
        for (append, objects) in appends.for_objects.into_iter().zip(&plan.objects) {
            handler.append(topic, objects.keys.get(), append);
        }
        if let Some(append) = appends.for_sessions {
            handler.append(topic, self.forwarder.routes().logged_for(), append);
        }
    }

    /// The client that a message comes from.
    fn author<'a>(&'a self, origin: &PublishOrigin, will: Option<&'a ClientWill>) -> Author<'a> {
        let (client, user) = match (origin.session, will) {
            (Some(session), _) => {
                let entry = &self.sessions[session];
                (Some(entry.session.client_id()), entry.access.user())
            }
            (None, Some(will)) => {
                let author = will.author.as_ref();
                (
                    will.publisher(),
                    author.and_then(|author| author.user.as_ref()),
                )
            }
            (None, None) => (None, None),
        };
        Author {
            client_id: client.map(ClientId::as_str),
            principal: user.map(UserName::as_str),
        }
    }

    fn encode_record(
        &self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        author: Author<'_>,
        address: Option<AddressHash>,
    ) -> Vec<u8> {
        let expires = self
            .shared
            .stored_expiry(message.meta.expires, self.turn.now());
        let delay_ms = origin.due.map_or(0, |due| self.millis_until(due));
        let record = Record {
            qos: message.meta.qos,
            retain: message.meta.retain,
            publisher: message.meta.publisher,
            // A delayed message's expiry interval starts when it is due.
            expires: expires.map(|expires| expires.plus_millis(delay_ms)),
            author,
            delay: self.stored_delay(message, origin),
            properties: message.properties,
            payload: message.payload,
        };
        record.to_bytes_with(address)
    }

    /// Makes the publisher's later subscription changes wait for the message, if that may come back
    /// to it through the log.
    fn expect_echo(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        plan: &Plan,
        router: &Router,
    ) {
        let Some((source, session)) = plan.append.zip(origin.session) else {
            return;
        };
        let is_addressed_here = plan
            .addressees()
            .is_some_and(|addressees| self.shared.log.is_addressed_here(addressees.get()));
        let addr = self.turn.addr(session);
        let cache = self.delivery.router_cache();
        let paths = EchoPaths {
            is_addressed: is_addressed_here,
            is_subscribed: router.reads_from_log(addr, message.topic, cache),
        };
        if !paths.is_empty() {
            self.log_reader.expect_echo(session, source.shard, paths);
        }
    }

    /// Collects the local recipients, and returns whether the message has a subscriber anywhere.
    fn route(&mut self, message: &MessageRef<'_>, plan: &Plan, router: &Router) -> bool {
        let groups = GroupSelection::AllExcept(self.forwarder.routes().excluded_groups());
        self.delivery.route(router, message, groups, self.sessions)
            || plan.peer_count > 0
            || plan.log_revision.is_some()
    }

    /// Defers the ack, if necessary, until the peers and the log have confirmed the message.
    fn expect_confirmations(
        &mut self,
        mut publisher: Publisher,
        plan: &Plan,
        is_matched: bool,
    ) -> Publisher {
        publisher.is_matched = is_matched;
        let remote_acks = plan.remote_acks();
        if remote_acks > 0 {
            let pending_acks = &mut self.publishes.pending_acks;
            let waiter = Waiter::Publish(publisher);
            publisher.pending_ack = Some(pending_acks.add(waiter, remote_acks));
        }
        publisher
    }

    fn propose_retain(
        &mut self,
        message: &MessageRef<'_>,
        plan: &Plan,
        command: Command,
        appends: Appends,
        publisher: Option<Publisher>,
        origin: &PublishOrigin,
    ) {
        let detached_ack = origin.detached_ack;
        let is_awaited = publisher.is_some()
            || detached_ack.is_some()
            || appends.for_sessions.is_some()
            || !appends.for_objects.is_empty();
        let lingering_session = origin.session.filter(|_| {
            !is_awaited && retained::may_linger(self.shared, &command, self.turn.now())
        });
        if plan.live != LiveDelivery::Done {
            // Supersede any retained message for this topic that a peer has forwarded but that the
            // view does not show yet.
            let control = &*self.shared.control;
            self.shared
                .pending_retained
                .record_local(message, control, self.turn.now());
        }
        let forwarded_to = match plan.live {
            LiveDelivery::Direct => self
                .forwarder
                .routes()
                .forwarded_to(&command, message.meta.qos),
            LiveDelivery::Addressed(_) | LiveDelivery::Done => None,
        };
        let filters = self.forwarder.routes().logged_for();
        let keys = plan.objects.iter().map(|objects| objects.keys.get());
        let mut append_slots = Vec::new();
        let for_sessions = appends.for_sessions.map(|append| (append, filters));
        let for_objects = appends.for_objects.into_iter().zip(keys);
        for (append, filters) in for_sessions.into_iter().chain(for_objects) {
            append_slots.push(self.appender.queue_retained(message.topic, filters, append));
        }
        let continuation = Continuation::Retain {
            append_slots,
            publisher,
            detached_ack,
            forwarded_to,
        };
        let Some(session) = lingering_session else {
            let command = self.deduplicate_retain(command, publisher);
            return self.turn.propose(command, continuation);
        };
        self.sessions[session].has_lingering_retain = true;
        let update = retained::into_update(command, self.shared.control.cluster_time());
        self.turn
            .propose_with_patience(update, continuation, Patience::Background);
    }

    /// A retransmission is acknowledged instead if all `shards` have it. They are the result of
    /// `shards_proving_acceptance`, which is empty for any other message.
    fn refuse(&mut self, origin: &PublishOrigin, refusal: Refusal, shards: &[u8]) {
        if refusal == Refusal::OverRetainedQuota {
            self.count_not_retained();
        }
        let reason = refusal.reason();
        if let Some(publisher) = &origin.publisher {
            let is_looking_up = self.start_lookup(publisher, reason, shards);
            if is_looking_up {
                return;
            }
        }
        match (&origin.publisher, origin.detached_ack) {
            (Some(publisher), _) if origin.is_delivered => {
                let input = Input::DeliveredNotStored(publisher.ack_token, reason);
                self.answer(publisher.session, input);
            }
            (Some(publisher), _) => self.answer(
                publisher.session,
                Input::PublishResult(publisher.ack_token, Err(reason)),
            ),
            (None, Some(ack_id)) if origin.is_request => self.refuse_request(ack_id, refusal),
            _ => panic!("a publish without an ack was refused: {refusal:?}"),
        }
    }

    /// Handles a PUBREL. `reason` says whether the session knew the packet ID.
    pub(crate) fn release(&mut self, session: SessionKey, ack_token: AckToken, reason: ReasonCode) {
        self.append_handler().release(session, ack_token, reason);
    }

    /// Unblocks a log append that was waiting for its retain command to finish.
    pub(crate) fn unblock_append(&mut self, slot: AppendSlot, reply: Option<&Reply>) {
        let mut failed = Vec::new();
        match reply {
            Some(Reply::Rejected(_)) => _ = self.appender.discard_if_has_publish_id(slot),
            Some(_) => {}
            None => {
                if let Some(session) = self.appender.discard_if_has_publish_id(slot) {
                    failed = self.appender.discard_later(slot, session);
                }
            }
        }
        handler!(self => AppendHandler { shared, turn, connections, sessions, appender })
            .unblock(slot, self.forwarder);
        for ack_id in failed {
            self.fail(ack_id);
        }
    }

    /// Completes a publish whose retain command has finished. `reply` is `None` if the outcome is
    /// unknown.
    pub(crate) fn on_retain_result(
        &mut self,
        publisher: Option<Publisher>,
        forwarded_to: Option<Box<ForwardedTo>>,
        reply: Option<&Reply>,
    ) {
        match reply {
            None | Some(Reply::Rejected(Rejection::ClaimLost { .. })) => {
                self.on_retain_failed(publisher, ReasonCode::ServerBusy);
            }
            Some(Reply::Rejected(rejection)) => {
                if let Some(Publisher { session, .. }) = publisher
                    && self.sessions.contains(session)
                {
                    let detail = format!("not retained: {rejection}");
                    let failure = RequestFailure::PublishNotStored;
                    self.sessions.record_incident(
                        session.key,
                        failure,
                        Occurrence::once("", &detail),
                    );
                }
                self.on_not_retained(publisher);
            }
            Some(_) => {
                if let Some(forwarded_to) = forwarded_to {
                    self.forwarder.record_retained(*forwarded_to);
                }
                self.confirm_locally(publisher);
            }
        }
    }

    /// Counts and logs a message that was delivered but not retained, and answers its publisher.
    fn on_not_retained(&mut self, publisher: Option<Publisher>) {
        self.count_not_retained();
        self.on_retain_failed(publisher, ReasonCode::QuotaExceeded);
    }

    fn count_not_retained(&self) {
        let metrics = &self.shared.metrics;
        let total = metrics.not_retained.fetch_add(1, Ordering::Relaxed) + 1;
        if self.shared.not_retained_warning.should_log(self.turn.now()) {
            tracing::warn!(
                messages = total,
                "messages not retained: a quota was reached, or the message is too large"
            );
        }
    }

    /// Tells the publisher that its message was delivered, but was not or may not have been
    /// retained.
    fn on_retain_failed(&mut self, publisher: Option<Publisher>, reason: ReasonCode) {
        let Some(publisher) = publisher else {
            return;
        };
        match publisher.pending_ack {
            Some(ack_id) => self.fail_with(ack_id, reason),
            None => self.answer(
                publisher.session,
                Input::DeliveredNotStored(publisher.ack_token, reason),
            ),
        }
    }

    /// Completes this node's part of a publish. The ack may still wait for peers or the log.
    fn confirm_locally(&mut self, publisher: Option<Publisher>) {
        let Some(publisher) = publisher else {
            return;
        };
        match publisher.pending_ack {
            Some(ack_id) => self.confirm(ack_id),
            None => self.accept(&publisher),
        }
    }

    /// Records one confirmation, and responds to the client if it was the last.
    pub(crate) fn confirm(&mut self, ack_id: PendingAckId) {
        self.confirm_and_expect(ack_id, 0);
    }

    /// Like `confirm`, but first requires `extra` further confirmations: one from each peer that
    /// gets the message in place of a peer that went down.
    pub(crate) fn confirm_and_expect(&mut self, ack_id: PendingAckId, extra: usize) {
        match self.publishes.pending_acks.confirm(ack_id, extra) {
            Some(Waiter::Publish(publisher)) => self.accept(&publisher),
            Some(Waiter::Will(id)) => self.turn.remove_will(*id),
            Some(Waiter::Delayed(lease)) => lease.ack(),
            Some(Waiter::Event(tenant)) => self.publishes.unconfirmed_events.remove(tenant),
            Some(Waiter::Request {
                reply, is_matched, ..
            }) => _ = reply.send(Ok(is_matched)),
            None => {}
        }
    }

    /// Adds to the `waiters` of a failed write to the log the publishes that must fail with it.
    pub(crate) fn add_later_appends(&mut self, shard: u8, waiters: &mut Vec<LogWaiter>) {
        self.append_handler().add_later_appends(shard, waiters);
    }

    /// Completes a publish or PUBREL that waited for a write to the log. If `is_written` is false,
    /// its entry may or may not be in the log.
    pub(crate) fn on_log_written(&mut self, shard: u8, waiter: LogWaiter, is_written: bool) {
        match waiter {
            LogWaiter::Message(ack_id) if is_written => self.confirm(ack_id),
            LogWaiter::Message(ack_id) => self.fail(ack_id),
            LogWaiter::Id { waiter, outcome } => self.on_id_outcome(&waiter, outcome),
            LogWaiter::Probe {
                session,
                probe,
                outcome,
            } => {
                self.append_handler()
                    .on_probed(shard, session, probe, outcome);
            }
        }
    }

    /// Makes the client retransmit a publish whose delivery cannot be confirmed.
    pub(crate) fn fail(&mut self, ack_id: PendingAckId) {
        self.fail_with(ack_id, ReasonCode::ServerBusy);
    }

    /// Fails a publish in place of one of its confirmations, unless it has been answered.
    fn fail_with(&mut self, ack_id: PendingAckId, reason: ReasonCode) {
        // If every other destination has confirmed a QoS 2 message, its retransmission need only be
        // stored. Otherwise it goes everywhere again.
        let is_delivered = self.publishes.pending_acks.is_last(ack_id);
        match self.publishes.pending_acks.remove(ack_id) {
            Some(Waiter::Publish(publisher)) => {
                let input = if is_delivered {
                    Input::DeliveredNotStored(publisher.ack_token, reason)
                } else {
                    Input::PublishResult(publisher.ack_token, Err(reason))
                };
                self.answer(publisher.session, input);
            }
            Some(Waiter::Will(id)) => self.turn.emit(Effect::WillFailed(*id)),
            Some(Waiter::Delayed(lease)) => lease.reject(reason),
            Some(Waiter::Event(tenant)) => {
                self.publishes.unconfirmed_events.remove(tenant);
                self.shared
                    .metrics
                    .dropped_events
                    .fetch_add(1, Ordering::Relaxed);
            }
            Some(Waiter::Request { reply, .. }) => _ = reply.send(Err(reason)),
            None => {}
        }
    }

    fn accept(&mut self, publisher: &Publisher) {
        self.turn.counters().record_ack(publisher.received_at);
        let accepted = Ok(Accepted {
            has_subscribers: publisher.is_matched,
        });
        let input = Input::PublishResult(publisher.ack_token, accepted);
        self.answer(publisher.session, input);
    }

    /// An error PUBREC waits until no shard holds its packet ID. If this node failed in between, the
    /// shard would discard the client's next message with that ID.
    fn answer(&mut self, session: SessionHandle, input: Input<'static>) {
        if let Input::PublishResult(token, Err(reason)) | Input::DeliveredNotStored(token, reason) =
            input
            && let Some(entry) = self.sessions.resolve(session)
            && entry.session.refusal_frees_packet_id(token, reason)
        {
            let is_releasing =
                self.append_handler()
                    .start_release(session.key, token, Some(reason));
            if is_releasing {
                return;
            }
        }
        self.send_result(session, input);
    }

    /// Passes a result to the publisher's session, if that still exists, which sends the ack.
    fn send_result(&mut self, session: SessionHandle, input: Input<'static>) {
        let Some(entry) = self.sessions.resolve_mut(session) else {
            return;
        };
        entry.pace.record_ack(self.turn.now());
        let is_persistent = entry.persistent.is_some();
        if let Some(key) = entry.connection
            && entry.generation != self.turn.generation()
        {
            self.connections.wake(key);
        }
        self.sessions
            .notify(session.key, input, self.connections, self.turn);
        if is_persistent {
            self.log_reader.wake_if_acked(
                session.key,
                self.sessions,
                self.connections,
                self.shared,
            );
        }
    }
}
