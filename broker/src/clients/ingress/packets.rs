//! Splits a connection's input into MQTT packets, and decides whether each is handled now, joins
//! the connection's packet queue, or stays unread because of backpressure.
//!
//! A packet is queued if it depends on an unfinished operation. For example, a PUBLISH waits until
//! an earlier SUBSCRIBE has been answered. A QoS 1 or 2 PUBLISH also waits while the node is
//! fenced: another node may then own the session, and this one may lack routes. Once there are
//! users or rules, every PUBLISH waits, because the node may have missed a revocation.

use quorate_listener::websocket::frame::FrameError;
use quorate_listener::{LayerCloseReason, Layers};
use quorate_model::ids::ObjectId;
use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;
use quorate_model::session::event::DisconnectCause;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::reserved::DELAYED_PREFIX;
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::codec::{DecodeError, decode, decode_connect};
use quorate_mqtt::packet::{Diagnostics, Packet, ReasonCodes, SubAck};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use crate::messaging::forwarding::{Forwarder, LARGE_PUBLISH_BYTES, LinkUser};
use crate::messaging::persistent;
use crate::messaging::persistent::LogReader;
use crate::shared::Shared;
use crate::state::connection::{
    Barriers, Connection, Connections, PauseReason, Phase, QueuedPacket, Received, Resource,
    Retransmissions, without_allowance,
};
use crate::state::mailbox::ReactorEvent;
use crate::state::session::{SessionEntry, Sessions};
use crate::state::tenant_traffic::RateHold;
use crate::state::turn::{Effect, Timer, Turn};
use crate::telemetry::health::Pressure;
use crate::telemetry::incidents::{IncidentKind, Occurrence, RequestFailure};
use crate::util::ids::{ConnectionKey, ReactorNumber, SessionHandle, SessionKey};

/// Packet size limit before a client is connected, which bounds the memory it can occupy. MQTT
/// allows a larger CONNECT, but this fits a client ID, a user name, a maximum-length token and a 64
/// KiB will.
const MAX_CONNECT_BYTES: usize = 256 * 1024;
/// The largest PUBLISH that can pass at critical memory pressure.
const MAX_TRICKLE_BYTES: usize = 4 * 1024;

/// What to do with the start of a connection's input.
pub(crate) enum Next<'a> {
    /// Handle this packet, which is `len` bytes long.
    Packet {
        frame: Frame<'a>,
        len: usize,
    },
    /// Skip this many bytes, which have been queued or discarded.
    Skip(usize),
    /// Keep the input: the packet is incomplete, or reads are paused.
    Wait,
    Malformed(DecodeError),
}

/// Why a packet that is next in order cannot be handled yet.
#[derive(Clone, Copy)]
enum Hold {
    MemoryLow {
        /// The message may pass in the connection's turn.
        is_small: bool,
    },
    /// The packet would add about this cost to a congested queue.
    Congested(Resource, usize),
    /// The tenant has used up its rate.
    TenantRate(RateHold),
}

/// A PUBLISH that waits if it is to be forwarded over a busy link.
struct LinkPublish {
    user: LinkUser,
    topic: String,
    bytes: u64,
    is_for_log: bool,
}

/// Whether the reactor's heavy users of `resource` must wait.
#[inline]
pub(crate) fn is_congested(shared: &Shared, resource: Resource, reactor: ReactorNumber) -> bool {
    match resource {
        Resource::Proposals => shared.proposals.is_congested(reactor),
        Resource::Log(shard) => shared.log.shard(shard).writer.is_congested(reactor),
        Resource::Object(id) => shared.log.windows.is_closed(id),
    }
}

pub(crate) struct PacketHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) forwarder: &'a mut Forwarder,
    pub(crate) log_reader: &'a LogReader,
    /// Another reactor's mailbox is full.
    pub(crate) is_mailbox_congested: bool,
}

impl PacketHandler<'_> {
    /// Pauses the connection if backpressure applies to it, and returns whether it does.
    #[inline]
    pub(crate) fn pause_if_full(&mut self, key: ConnectionKey) -> bool {
        let must_pause = self.must_pause(key);
        if must_pause {
            self.pause(key, PauseReason::NodeFull);
        }
        must_pause
    }

    /// A congested mailbox pauses all connections. A full proposal queue pauses only the clients
    /// that have not completed CONNECT. That queue can stay full for a long time, so a connected
    /// client is paused only once it proposes something.
    #[inline]
    fn must_pause(&self, key: ConnectionKey) -> bool {
        self.is_mailbox_congested
            || self.shared.proposals.is_full() && self.connections.session(key).is_none()
    }

    #[inline]
    pub(crate) fn next<'b>(&mut self, key: ConnectionKey, bytes: &'b [u8]) -> Next<'b> {
        self.follow_resize(key);
        let Some(connection) = self.connections.get(key) else {
            return Next::Skip(bytes.len());
        };
        let mut max_packet_bytes = self.sessions.limits().max_packet_bytes as usize;
        match connection.phase {
            _ if connection.is_input_blocked() => return Next::Wait,
            Phase::Closing { .. } => return Next::Skip(bytes.len()),
            // The client has disconnected and only its queued packets remain.
            Phase::Connected(_) if connection.sequencer.is_closed() => {
                return Next::Skip(bytes.len());
            }
            Phase::Connected(_) => {}
            _ => max_packet_bytes = max_packet_bytes.min(MAX_CONNECT_BYTES),
        }
        // Check for backpressure before every packet, not just once per read: with topic aliases, a
        // few bytes of input can produce a large message.
        if self.must_pause(key) {
            return self.pause(key, PauseReason::NodeFull);
        }
        let (frame, len) = match frame::split(bytes, max_packet_bytes) {
            Ok(Split::Complete { frame, len }) => (frame, len),
            Ok(Split::Partial { .. }) => return Next::Wait,
            // The valid packets queued before the malformed one take effect first.
            Err(_) if connection.sequencer.has_queued_packets() => {
                return self.pause(key, PauseReason::Stalled);
            }
            Err(error) => return Next::Malformed(error),
        };
        match connection.phase {
            Phase::Connected(session) if self.must_enqueue(connection, session, frame) => {
                return self.enqueue(key, session, frame, len);
            }
            Phase::Connected(_) => {
                let hold = self.hold_for(connection, frame);
                if let Some(publish) = self.link_publish(connection, key, frame)
                    && self.hold_for_link(&publish)
                {
                    return self.pause(key, PauseReason::LinkBusy);
                }
                if let Some(hold) = hold
                    && self.hold(key, hold)
                {
                    return Next::Wait;
                }
            }
            Phase::AwaitingConnect { .. } => {
                // The packet stays in the input buffer, for the other reactor to handle.
                if let Some(owner) = self.other_owner(frame) {
                    self.connections.schedule_migration(key, owner);
                    return Next::Wait;
                }
            }
            _ => {}
        }
        Next::Packet { frame, len }
    }

    #[inline]
    fn hold_for(&self, connection: &Connection, frame: Frame<'_>) -> Option<Hold> {
        if frame.is_publish() && self.shared.metrics.health.pressure() == Pressure::Critical {
            let is_small = self.resolved_len(connection, frame) <= MAX_TRICKLE_BYTES;
            return Some(Hold::MemoryLow { is_small });
        }
        if frame.is_publish()
            && let Some(hold) = self.hold_for_tenant(connection, frame)
        {
            return Some(hold);
        }
        let usage = &connection.usage;
        let now = self.turn.now();
        let check = |resource: Resource, cost: usize| {
            let must_wait = usage.due_at(resource, cost, now) > now
                && is_congested(self.shared, resource, self.turn.reactor());
            must_wait.then_some(Hold::Congested(resource, cost))
        };
        // Without a quorum, no window opens, and QoS 0 messages must flow.
        if frame.is_publish()
            && self.shared.log.windows.is_any_closed()
            && !self.turn.is_fenced()
            && let Some(hold) = self.hold_for_objects(connection, frame)
        {
            return Some(hold);
        }
        // A PUBREL can release its packet ID in the cluster state.
        if (frame.is_subscription_change() || frame.is_retained_publish() || frame.is_pubrel())
            && let Some(hold) = check(Resource::Proposals, self.resolved_len(connection, frame))
        {
            return Some(hold);
        }
        // Whether this message goes to the log is not known yet, so only earlier ones count.
        let shard = usage.shard()?;
        // An object shard also stores QoS 0 messages, which must flow while there is no quorum.
        let may_be_captured =
            frame.is_publish() && !self.turn.is_fenced() && self.shared.log.stores_objects(shard);
        if !frame.is_reliable_publish() && !may_be_captured {
            return None;
        }
        check(Resource::Log(shard), 0).or_else(|| self.hold_for_principal(connection, shard))
    }

    /// An overfull shard is exempt. A backlog causes that, whatever the fleet's rate.
    #[inline]
    fn hold_for_principal(&self, connection: &Connection, shard: u8) -> Option<Hold> {
        let resource = Resource::Log(shard);
        let holder = connection.holder();
        let now = self.turn.now();
        if !self.connections.is_over_allowance(holder, resource, now) {
            return None;
        }
        let writer = &self.shared.log.shard(shard).writer;
        let must_wait = writer.is_congested(self.turn.reactor()) && !writer.is_shard_overfull();
        must_wait.then_some(Hold::Congested(resource, 0))
    }

    #[inline]
    fn hold_for_tenant(&self, connection: &Connection, frame: Frame<'_>) -> Option<Hold> {
        let traffic = &self.sessions[connection.session()?].traffic;
        let limit = &traffic.tenant.as_ref()?.limit;
        let policy = &self.shared.policy;
        limit.follow(policy.version(), || policy.get_with_version());
        let now = self.turn.now();
        let own = || traffic.published.rate(u64::MAX, now);
        let bytes = || self.resolved_len(connection, frame);
        limit.hold(own, bytes, now).map(Hold::TenantRate)
    }

    /// `None` unless a link is busy, and the message is large or its principal has had its share. A
    /// packet that has just waited for a queue is exempt, or it could wait for the two in turn for
    /// ever.
    #[inline]
    fn link_publish(
        &self,
        connection: &Connection,
        key: ConnectionKey,
        frame: Frame<'_>,
    ) -> Option<LinkPublish> {
        if !self.forwarder.has_busy_link() || !frame.is_publish() {
            return None;
        }
        if connection.usage.has_turn || !self.turn.may_yield() {
            return None;
        }
        let user = LinkUser {
            key,
            holder: connection.holder(),
        };
        let is_over_share = || {
            self.connections.is_contended(self.turn.now())
                && self.forwarder.is_over_link_share(user)
        };
        if frame.body.len() < LARGE_PUBLISH_BYTES && !is_over_share() {
            return None;
        }
        let topic = self.resolved_topic(connection, frame)?;
        Some(LinkPublish {
            user,
            topic: self.tenant(connection)?.qualify_topic(topic).into_owned(),
            bytes: frame.body.len() as u64,
            is_for_log: frame.is_reliable_publish() || self.shared.config.mqtt.keep_qos_0,
        })
    }

    /// Returns whether the message now waits, so that the caller must pause its connection.
    #[cold]
    fn hold_for_link(&mut self, publish: &LinkPublish) -> bool {
        let is_large = publish.bytes >= LARGE_PUBLISH_BYTES as u64;
        if is_large && self.forwarder.shares().take_turn(publish.user.key) {
            return false;
        }
        let routes = self.forwarder.routes();
        let peers = routes.possible_peers(self.shared, &publish.topic, publish.is_for_log);
        let shares = self.forwarder.shares();
        peers.into_iter().any(|node| {
            if is_large {
                shares.hold(node, publish.user, publish.bytes)
            } else {
                shares.hold_small(node, publish.user)
            }
        })
    }

    /// Holds a message if an object that it matches has a closed window, and either its publisher
    /// is heavy or its sender has overdrawn that window.
    #[cold]
    fn hold_for_objects(&self, connection: &Connection, frame: Frame<'_>) -> Option<Hold> {
        let cost = self.resolved_len(connection, frame);
        let now = self.turn.now();
        // All objects share one debt.
        let any_object = Resource::Object(ObjectId::DELAYED);
        let is_heavy = connection.usage.due_at(any_object, cost, now) > now;
        let windows = &self.shared.log.windows;
        if !is_heavy && !windows.is_any_overdrawn() {
            return None;
        }
        let topic = self.resolved_topic(connection, frame)?;
        let mut matching = Vec::new();
        if topic.starts_with(DELAYED_PREFIX) {
            matching.push(ObjectId::DELAYED);
        } else {
            let client = self.sessions[connection.session()?].session.client_id();
            let publisher = Some(ClientHash::from_client(client));
            let topic = self.tenant(connection)?.qualify_topic(topic);
            self.shared.control.view(&mut |view| {
                let catalog = view.catalog();
                catalog.find_matching(&topic, &mut matching);
                for id in &mut matching {
                    (*id, _) = catalog.select_partition(*id, publisher, view.revision());
                }
            });
        }
        let sender = self.sessions[connection.session()?].access.sender_key();
        let is_overdrawn = |id: &ObjectId| windows.is_overdrawn_by(*id, sender);
        if let Some(overdrawn) = matching.iter().copied().find(is_overdrawn) {
            let cost = without_allowance(cost);
            return Some(Hold::Congested(Resource::Object(overdrawn), cost));
        }
        if !is_heavy {
            return None;
        }
        let closed = matching.into_iter().find(|id| windows.is_closed(*id))?;
        Some(Hold::Congested(Resource::Object(closed), cost))
    }

    /// The length that the packet's body would have with its topic in place of an alias.
    fn resolved_len(&self, connection: &Connection, frame: Frame<'_>) -> usize {
        // A PUBLISH starts with the length of its topic.
        if !frame.is_publish() || !frame.body.starts_with(&[0, 0]) {
            return frame.body.len();
        }
        frame.body.len() + self.resolved_topic(connection, frame).map_or(0, str::len)
    }

    fn tenant(&self, connection: &Connection) -> Option<TenantId> {
        Some(
            self.sessions[connection.session()?]
                .access
                .identity()
                .tenant,
        )
    }

    /// The plain topic. `None` unless the frame is a valid PUBLISH.
    fn resolved_topic<'t>(&'t self, connection: &Connection, frame: Frame<'t>) -> Option<&'t str> {
        let session = &self.sessions[connection.session()?].session;
        let Ok(Packet::Publish(publish)) = decode(session.negotiated().version, frame) else {
            return None;
        };
        if publish.topic.is_empty() {
            session.aliased_topic(publish.topic_alias?)
        } else {
            Some(publish.topic)
        }
    }

    /// Pauses the connection and returns true, unless it has just waited for its turn.
    fn hold(&mut self, key: ConnectionKey, hold: Hold) -> bool {
        match hold {
            Hold::MemoryLow { is_small } => {
                if self.connections.replace_has_turn(key, false) && is_small {
                    return false;
                }
                self.connections.pause(key, PauseReason::MemoryLow);
            }
            Hold::Congested(resource, cost) => {
                let connection = self.connections.get(key);
                let turn_applies = !matches!(resource, Resource::Object(_))
                    || connection.is_some_and(|connection| connection.usage.has_awaited_object);
                if self.connections.replace_has_turn(key, false) && turn_applies {
                    return false;
                }
                self.connections.await_turn(key, resource, cost, self.turn);
            }
            // Without the exemption, a packet could wait for the rate and a queue in turn for ever.
            Hold::TenantRate(hold) => {
                return !self.connections.replace_has_turn(key, false)
                    && self.await_tenant_rate(key, hold);
            }
        }
        true
    }

    /// Returns whether the connection now waits.
    #[cold]
    fn await_tenant_rate(&mut self, key: ConnectionKey, hold: RateHold) -> bool {
        let session = self.connections.session(key);
        let meters = session.and_then(|session| self.sessions[session].traffic.tenant.clone());
        let Some(meters) = meters else {
            return false;
        };
        let waiters = &mut self.sessions.rate_waiters;
        if let Some(tenant) = waiters.add(&meters.limit, key, hold, self.turn.now()) {
            self.turn.set_timer_in(1, Timer::TenantRate(tenant));
        }
        self.connections.pause(key, PauseReason::TenantRate);
        self.connections.start_ping_search(key, self.turn);
        true
    }

    /// Returns the reactor that must handle `frame`, if it is a CONNECT for another one. The hash
    /// of the client ID determines the reactor, so that a reconnecting client finds its session.
    fn other_owner(&self, frame: Frame<'_>) -> Option<ReactorNumber> {
        if self.shared.mailboxes.len() == 1 {
            return None;
        }
        // Any reactor can handle an invalid CONNECT or a client without an ID.
        let client_id = decode_connect(frame).ok()?.client_id;
        let owner = self.shared.mailboxes.owning_reactor(client_id);
        (!client_id.is_empty() && owner != self.turn.reactor()).then_some(owner)
    }

    #[inline]
    fn must_enqueue(&self, connection: &Connection, session: SessionKey, frame: Frame<'_>) -> bool {
        let sequencer = &connection.sequencer;
        // A cheap check that rules out most packets; `must_wait` below makes the decision.
        let may_follow_resize = self.sessions[session].generation != self.turn.generation()
            || frame.retransmitted_qos2_id().is_some();
        let has_barriers = self.turn.is_fenced() || self.turn.awaits_policy() || may_follow_resize;
        if !sequencer.may_delay(frame, has_barriers) {
            return false;
        }
        // While the node is fenced, a QoS 0 message may overtake other messages that wait only for
        // the lease, because MQTT orders messages only within a QoS level.
        let version = self.sessions[session].session.negotiated().version;
        let may_overtake = self.turn.is_fenced()
            && !self.turn.awaits_policy()
            && sequencer.waits_only_for_lease()
            && !sequencer.needs_promotion()
            && is_plain_qos_0(version, frame);
        !may_overtake && sequencer.must_wait(frame, self.barriers(session))
    }

    /// The conditions that can currently delay this session's packets.
    fn barriers(&self, session: SessionKey) -> Barriers {
        let entry = &self.sessions[session];
        let has_unacked = entry.persistent.is_some() && entry.session.has_unsent_acks();
        Barriers {
            is_fenced: self.turn.is_fenced(),
            awaits_policy: self.turn.awaits_policy(),
            // A publish is acknowledged only after any write to the message log. An unsent
            // acknowledgement therefore means that the write may not have finished.
            has_unfinished_publishes: has_unacked
                || self.log_reader.expects_addressed_echo(session),
            // An UNSUBSCRIBE must not take effect before an earlier PUBLISH has echoed.
            expects_echo: self.log_reader.expects_echo(session),
            awaits_old_shard: entry.generation != self.turn.generation(),
            retransmissions: self.retransmissions(entry),
        }
    }

    fn retransmissions(&self, entry: &SessionEntry) -> Retransmissions {
        if persistent::shards_to_probe(entry, self.shared)
            .next()
            .is_none()
        {
            return Retransmissions::All;
        }
        match entry
            .persistent
            .as_ref()
            .and_then(|state| state.probe.as_ref())
        {
            Some(probe)
                if probe.outstanding == 0
                    && probe.generation == entry.generation
                    && entry.connection == Some(probe.connection) =>
            {
                Retransmissions::Only(probe.packet_id)
            }
            _ => Retransmissions::None,
        }
    }

    /// Moves the connection's client to the current generation of shards, once it has no
    /// unacknowledged publish. Must precede a look at its barriers.
    #[inline]
    fn follow_resize(&mut self, key: ConnectionKey) {
        if let Some(session) = self.connections.session(key)
            && let entry = &mut self.sessions[session]
            && entry.generation != self.turn.generation()
            && !entry.session.has_unsent_acks()
        {
            entry.generation = self.turn.generation();
        }
    }

    fn enqueue(
        &mut self,
        key: ConnectionKey,
        session: SessionKey,
        frame: Frame<'_>,
        len: usize,
    ) -> Next<'static> {
        if !self.connections.enqueue(key, frame) {
            return self.pause(key, PauseReason::Stalled);
        }
        if self.turn.is_fenced() || frame.retransmitted_qos2_id().is_some() {
            // `next_queued` may let the packet overtake, or it may need a probe.
            self.connections.wake(key);
        }
        if frame.is_subscription_change() {
            let deadline = self.change_deadline();
            let sequencer = self.connections.sequencer(key);
            if sequencer.is_some_and(|sequencer| sequencer.start_timeout(deadline)) {
                self.turn.set_timer(deadline, Timer::QueuedChanges(key));
            }
        }
        if frame.is_disconnect() {
            preview_disconnect(&mut self.sessions[session], frame, self.shared, self.turn);
            self.sessions.defer_close(key, self.connections, self.turn);
        }
        // A queued packet counts as activity from the client, although it has not been handled.
        self.sessions
            .extend_keep_alive(key, self.connections, self.turn);
        Next::Skip(len)
    }

    fn change_deadline(&self) -> MonotonicTime {
        let timeout = self.shared.config.timing.failover_timeout;
        self.turn.now().plus_millis(timeout.as_millis() as u64)
    }

    /// Refuses the queued SUBSCRIBEs and UNSUBSCRIBEs if they have timed out on a fenced node. A
    /// refused packet has no effect, so its response may overtake the packets before it. Returns
    /// whether the queue must be drained.
    pub(crate) fn refuse_overdue_changes(&mut self, key: ConnectionKey) -> bool {
        let now = self.turn.now();
        let sequencer = self.connections.sequencer(key);
        let Some(deadline) = sequencer.and_then(|sequencer| sequencer.on_timer(now)) else {
            return false;
        };
        let is_overdue = deadline <= now;
        let next_check = if is_overdue {
            self.change_deadline()
        } else {
            deadline
        };
        self.turn.set_timer(next_check, Timer::QueuedChanges(key));
        let must_refuse = is_overdue && self.turn.is_fenced();
        let Some(session) = self.connections.session(key).filter(|_| must_refuse) else {
            return false;
        };
        let negotiated = self.sessions[session].session.negotiated();
        let mut refused = Vec::new();
        let mut first_filters = Vec::new();
        self.connections.retain_queued(key, |frame| {
            let (packet_id, filter_count) = match decode(negotiated.version, frame) {
                Ok(Packet::Subscribe(request)) => {
                    let first = request.requests.iter().next();
                    first_filters.extend(first.map(|first| first.filter.to_owned()));
                    (request.packet_id, request.requests.iter().count())
                }
                // In MQTT 3, an UNSUBACK cannot report a failure.
                Ok(Packet::Unsubscribe(request)) if negotiated.version.is_v5() => {
                    (request.packet_id, request.filters.iter().count())
                }
                _ => return true,
            };
            refused.push((frame.is_unsubscribe(), packet_id, filter_count));
            false
        });
        for (is_unsubscribe, packet_id, filter_count) in refused {
            let codes = vec![ReasonCode::UnspecifiedError.byte(); filter_count];
            let ack = SubAck {
                packet_id,
                reasons: ReasonCodes::new(&codes)
                    .unwrap_or_else(|| panic!("broker produced invalid reason codes: {codes:?}")),
                diagnostics: Diagnostics::default(),
            };
            let packet = if is_unsubscribe {
                Packet::UnsubAck(ack)
            } else {
                Packet::SubAck(ack)
            };
            self.connections.send(key, negotiated, &packet);
        }
        for filter in first_filters {
            let occurrence = Occurrence::once(&filter, "the node has no lease");
            self.sessions
                .record_incident(session, RequestFailure::SubscriptionRefused, occurrence);
        }
        true
    }

    /// Previews a DISCONNECT in the input that a connection has not handled, for example because of
    /// backpressure. Called when the connection is about to be closed with that input.
    pub(crate) fn look_for_disconnect(&mut self, key: ConnectionKey) {
        let Some(session) = self.connections.session(key) else {
            return;
        };
        let max_packet_bytes = self.sessions.limits().max_packet_bytes as usize;
        let entry = &mut self.sessions[session];
        if entry.session.will().is_none() {
            return;
        }
        let mut input = self.connections.read_ahead(key, self.turn);
        while let Ok(Split::Complete { frame, len }) = frame::split(input, max_packet_bytes) {
            if frame.is_disconnect() {
                return preview_disconnect(entry, frame, self.shared, self.turn);
            }
            input = &input[len..];
        }
    }

    fn pause(&mut self, key: ConnectionKey, reason: PauseReason) -> Next<'static> {
        self.connections.pause(key, reason);
        Next::Wait
    }

    /// Returns the oldest queued packet, unless it must still wait or backpressure applies.
    pub(crate) fn next_queued(&mut self, key: ConnectionKey) -> Option<QueuedPacket> {
        loop {
            self.follow_resize(key);
            let connection = self.connections.get(key)?;
            let may_proceed = !connection.is_paused() && !connection.is_overdrawn();
            let session = connection.session().filter(|_| may_proceed)?;
            // A flushed PUBLISH would overtake the unanswered SUBSCRIBE, whose session outlives the
            // connection. The client retransmits a QoS 1 or 2 message when it resumes the session.
            let state = &self.sessions[session].session;
            let version = state.negotiated().version;
            let expiry_s = state.session_expiry_s();
            let would_overtake = connection.sequencer.pending_changes() > 0 && expiry_s > 0;
            if self.pause_if_full(key) {
                return None;
            }
            let barriers = self.barriers(session);
            // QoS 0 messages that were queued before they could overtake must precede later ones.
            let sequencer = self.connections.sequencer(key)?;
            if barriers.is_fenced && !barriers.awaits_policy && sequencer.waits_only_for_lease() {
                sequencer.promote(|frame| is_plain_qos_0(version, frame));
            }
            let connection = self.connections.get(key)?;
            let frame = connection.sequencer.peek(barriers)?;
            let hold = self.hold_for(connection, frame);
            if let Some(publish) = self.link_publish(connection, key, frame)
                && self.hold_for_link(&publish)
            {
                self.connections.pause(key, PauseReason::LinkBusy);
                return None;
            }
            if let Some(hold) = hold
                && self.hold(key, hold)
            {
                return None;
            }
            let packet = self.connections.dequeue(key, barriers)?;
            let is_retransmitted = would_overtake && is_reliable_publish(version, packet.frame());
            if !barriers.refuses(packet.frame()) && !is_retransmitted {
                return Some(packet);
            }
            // Only a flush gets here. Drop this message, and all queued publishes except plain
            // QoS 0 ones that may overtake it. None of the dropped messages has been acknowledged.
            self.connections.retain_queued(key, |frame| {
                !frame.is_publish() || !barriers.awaits_policy && is_plain_qos_0(version, frame)
            });
        }
    }

    /// Keeps the input that follows the first `consumed` bytes, and enforces the limits on it.
    /// Returns the sessions to disconnect because their partial packets use too much memory.
    pub(crate) fn finish(
        &mut self,
        key: ConnectionKey,
        received: Received<'_>,
        consumed: usize,
    ) -> Vec<SessionHandle> {
        // Part of a packet counts as activity: a large one may take longer than the keep-alive to
        // arrive, and the client cannot send a PINGREQ meanwhile.
        if consumed == 0 && received.is_fresh() {
            self.sessions
                .extend_keep_alive(key, self.connections, self.turn);
        }
        let mut evicted = Vec::new();
        if self.connections.keep_remainder(key, received, consumed) {
            evicted = self.evict_over_budget();
        }
        if self.connections.check_layers(key, self.turn) {
            self.record_frame_error(key);
            if !self.sessions.defer_close(key, self.connections, self.turn) {
                self.turn.emit(Effect::Close(key));
            }
        }
        evicted
    }

    /// Makes a WebSocket error the cause of a client's disconnect. The session is not told, because
    /// the close frame reports the error instead of a DISCONNECT.
    fn record_frame_error(&mut self, key: ConnectionKey) {
        let Some(session) = self.connections.session(key) else {
            return;
        };
        let layers = self.connections.get(key).and_then(Connection::layers);
        let Some(reason @ LayerCloseReason::Frame(error)) = layers.and_then(Layers::close_reason)
        else {
            return;
        };
        let entry = &mut self.sessions[session];
        if entry.disconnect_cause.is_some() || entry.session.close_reason().is_some() {
            return;
        }
        let cause = if matches!(error, FrameError::MessageTooBig { .. }) {
            DisconnectCause::PacketTooLarge
        } else {
            DisconnectCause::ProtocolError
        };
        entry.disconnect_cause = Some(cause);
        let kind = IncidentKind::Disconnect(cause);
        let detail = reason.to_string();
        self.sessions
            .record_incident(session, kind, Occurrence::once("", &detail));
    }

    /// Enforces the budgets for partial packets. Returns the sessions to disconnect.
    pub(crate) fn evict_over_budget(&mut self) -> Vec<SessionHandle> {
        let (sessions, others) = self.connections.evict_over_budget(self.turn.now());
        for reactor in others {
            self.shared.mailboxes[reactor.index()].push(ReactorEvent::PartialPacketsEvicted);
        }
        let handles = sessions.into_iter().map(|key| self.sessions.handle(key));
        handles.collect()
    }
}

/// If a DISCONNECT that has to wait cancels the will, discards the will now, here and in the
/// cluster state. Otherwise a reconnect to any node would publish it.
fn preview_disconnect(
    entry: &mut SessionEntry,
    frame: Frame<'_>,
    shared: &Shared,
    turn: &mut Turn,
) {
    let state = &mut entry.session;
    if let Ok(Packet::Disconnect(disconnect)) = decode(state.negotiated().version, frame) {
        state.preview_disconnect(&disconnect, &shared.limits.get());
    }
    entry.drop_cancelled_will(turn);
}

fn is_reliable_publish(version: Version, frame: Frame<'_>) -> bool {
    matches!(decode(version, frame), Ok(Packet::Publish(publish)) if publish.qos != QoS::AtMostOnce)
}

/// Whether the frame is a QoS 0 PUBLISH that touches neither topic aliases nor retained messages.
/// Only such a PUBLISH can overtake others without changing their effect.
fn is_plain_qos_0(version: Version, frame: Frame<'_>) -> bool {
    matches!(
        decode(version, frame),
        Ok(Packet::Publish(publish))
            if publish.qos == QoS::AtMostOnce && publish.topic_alias.is_none() && !publish.retain
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_qos_0_publish_without_alias_or_retain_may_overtake() {
        let is_plain = |first_byte, body| is_plain_qos_0(Version::V5, Frame { first_byte, body });
        assert!(is_plain(0x30, &b"\0\x01t\0"[..]));
        // Retained, with topic alias 1, and QoS 1.
        assert!(!is_plain(0x31, b"\0\x01t\0"));
        assert!(!is_plain(0x30, b"\0\x01t\x03\x23\0\x01"));
        assert!(!is_plain(0x32, b"\0\x01t\0\x01\0"));
    }
}
