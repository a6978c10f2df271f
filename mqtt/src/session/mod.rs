//! A client's session, from its CONNECT until it expires.
//!
//! It knows no socket and no clock: [`Session::handle`] takes one [`Input`], puts what
//! the client is to get into the [`Outbox`], and returns what its caller has to do.
//! Subscriptions are not among what it holds: the caller's index has them, once.
//!
//! ```text
//!          open              Closed, expiry > 0
//! Opening ------> attached ---------------------> detached
//!                  |   ^                             |
//!      Closed,     |   `------------ attach ---------+
//!      expiry 0    v                                 | Tick: expired
//!                Ended  <----------------------------'
//! ```

mod ack_order;
mod aliases;
mod closing;
mod delivery;
mod from_client;
mod inbound;
mod inflight;
mod loan;
mod log_progress;
mod opening;
mod outbound;
mod outbox;
mod output;
mod queue;
mod sending;
mod subscription_ids;
mod terms;
#[cfg(test)]
mod tests;
mod timers;
mod will;

use std::sync::Arc;

use ack_order::AckWindow;
use aliases::AliasesToClient;
pub use delivery::{Delivery, DeliveryOutcome, DropReason, GroupNumber, Redispatch};
use inbound::Inbound;
pub use loan::{AckLedger, DeliveryLease};
pub use log_progress::LogPosition;
use log_progress::LogProgress;
pub use opening::{ConnectParams, ConnectRefusal};
use outbound::Outbound;
pub use outbox::Outbox;
pub use output::{Accepted, AckToken, DisconnectReason, InboundPublish, Input, Output};
use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_model::session::Cursor;
use quorate_model::session::client_id::ClientId;
use sending::SendContext;
pub use terms::NegotiatedLimits;
use timers::{Timer, Timers};
pub use will::Will;

use crate::limits::Limits;
use crate::message::{Message, SessionNumber};
use crate::moment::MonotonicTime;
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

/// What is rare is behind a pointer: most sessions are idle most of the time.
#[derive(Debug)]
pub struct Session {
    client_id: ClientId,
    number: SessionNumber,
    /// Of the connection, or of the last one.
    terms: NegotiatedLimits,
    phase: Phase,
    /// Counts the connections of the session.
    connection: u32,
    session_expiry_s: u32,
    timers: Timers,
    /// QoS 1 publishes whose PUBACK has not been sent.
    undecided: u16,
    acks: AckWindow,
    /// The cluster keeps it.
    is_kept: bool,
    /// How often the cluster was told how far the session is.
    notes: u32,
    inbound: Option<Box<Inbound>>,
    outbound: Option<Box<Outbound>>,
    will: Option<Box<Will>>,
    auth_method: Option<Box<str>>,
}

/// There is one for every client that is known, connected or not.
const _: () = assert!(size_of::<Session>() <= 128);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Attached,
    /// The caller has been told to end the connection.
    Closing,
    Detached,
}

/// What handlers need to know of the world.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    pub now: MonotonicTime,
    pub limits: &'a Limits,
}

impl Session {
    /// A session whose client has just been let in.
    pub fn open(opening: ConnectParams, number: SessionNumber, now: MonotonicTime) -> Self {
        let mut session = Self {
            client_id: opening.client_id,
            number,
            terms: opening.terms,
            phase: Phase::Attached,
            connection: 0,
            session_expiry_s: opening.session_expiry_s,
            timers: Timers::new(),
            undecided: 0,
            acks: AckWindow::default(),
            is_kept: false,
            notes: 0,
            inbound: None,
            outbound: None,
            will: opening.will,
            auth_method: opening.auth_method,
        };
        session.heard(now);
        session
    }

    /// The client is back, over a new connection. Call [`handle`](Self::handle) with
    /// [`Input::Room`] once it has its CONNACK.
    ///
    /// Returns the will of the last connection if it was due and no
    /// [`Input::Tick`] has said so yet, as when the client took over its own session:
    /// publish it. One whose delay has not passed is given up.
    ///
    /// # Panics
    /// If it is another client or one that wants a new session, or the session still
    /// has a connection.
    #[must_use = "the will has to be published"]
    pub fn attach(&mut self, opening: ConnectParams, now: MonotonicTime) -> Option<Arc<Message>> {
        assert_eq!(self.client_id, opening.client_id, "another client");
        assert_eq!(self.phase, Phase::Detached, "still connected");
        assert!(!opening.clean_start, "the client wants a new session");
        let due_will = match self.timers.is_due(Timer::WillDelay, now) {
            true => self.take_will(now),
            false => None,
        };
        self.phase = Phase::Attached;
        self.connection = self.connection.wrapping_add(1);
        self.terms = opening.terms;
        self.session_expiry_s = opening.session_expiry_s;
        self.will = opening.will;
        self.auth_method = opening.auth_method;
        self.timers = Timers::new();
        self.heard(now);
        due_will
    }

    /// The cluster keeps the session from now on. Another node may have served it: `received` are
    /// messages of QoS 2 whose receipt its client has confirmed there, and `taken` those that it
    /// has published and not released.
    pub fn keep(&mut self, received: &[LogPosition], taken: &[PacketId]) {
        self.is_kept = true;
        for place in received {
            self.outbound().resume(*place);
        }
        for id in taken {
            self.inbound().resume(*id);
        }
    }

    /// Ids of messages of QoS 2 that its client has published and not released, and that all
    /// receivers have: if this node dies, nobody knows whether others are on their way.
    pub fn taken(&self) -> Vec<PacketId> {
        let inbound = self.inbound.as_ref();
        inbound.map_or_else(Vec::new, |inbound| inbound.taken().collect())
    }

    /// Whether there are others.
    pub fn has_undecided(&self) -> bool {
        let inbound = self.inbound.as_ref();
        inbound.is_some_and(|inbound| inbound.has_undecided())
    }

    /// The IDs for which a persistent session has sent an error PUBREC since the last call. An
    /// error PUBREC may be sent long after its verdict, because it waits for earlier acks.
    pub fn take_sent_refusals(&mut self) -> Vec<PacketId> {
        match &mut self.inbound {
            Some(inbound) => std::mem::take(&mut inbound.sent_refusals)
                .into_iter()
                .collect(),
            None => Vec::new(),
        }
    }

    /// Whether a PUBLISH on this connection still awaits its PUBACK or PUBREC.
    pub const fn owes_acks(&self) -> bool {
        !self.acks.is_empty()
    }

    /// What the cluster is to know of a session that it keeps, with the number of that note. `ends`
    /// says up to which message of each shard of the log it has been given all that it wants.
    pub fn note(&mut self, ends: &[Offset]) -> (u32, Vec<Cursor>) {
        self.notes += 1;
        let positions = match &mut self.outbound {
            Some(outbound) => outbound.note(self.notes, ends),
            None => LogProgress::default().note(self.notes, ends),
        };
        (self.notes, positions)
    }

    pub const fn client_id(&self) -> &ClientId {
        &self.client_id
    }

    pub const fn number(&self) -> SessionNumber {
        self.number
    }

    pub const fn terms(&self) -> &NegotiatedLimits {
        &self.terms
    }

    pub fn is_attached(&self) -> bool {
        self.phase != Phase::Detached
    }

    pub const fn session_expiry_s(&self) -> u32 {
        self.session_expiry_s
    }

    /// How the client authenticated, if it took more than a password.
    pub fn auth_method(&self) -> Option<&str> {
        self.auth_method.as_deref()
    }

    /// None once it was published, or the client has said goodbye.
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    pub fn queued_messages(&self) -> usize {
        self.outbound
            .as_ref()
            .map_or(0, |outbound| outbound.queued())
    }

    /// Whether something is kept back that may be sent when there is room: messages that
    /// wait, or what an earlier connection left.
    pub fn wants_room(&self) -> bool {
        let outbound = self.outbound.as_ref();
        outbound.is_some_and(|outbound| outbound.wants_room())
    }

    pub fn queued_bytes(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.queued_bytes())
    }

    pub fn inflight_messages(&self) -> usize {
        let outbound = self.outbound.as_ref();
        outbound.map_or(0, |outbound| outbound.inflight())
    }

    /// When the session has something to do at the latest.
    pub fn next_timeout(&self) -> MonotonicTime {
        self.timers.next()
    }

    #[inline]
    pub fn handle<'a>(
        &mut self,
        context: Context<'_>,
        input: Input<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        match input {
            Input::Packet(packet) => self.on_packet(context, packet, outbox),
            Input::Delivery(delivery) => self.on_delivery(context, &delivery, outbox),
            Input::Verdict(ticket, verdict) => self.on_verdict(ticket, verdict, outbox),
            Input::NotKept(ticket, reason) => self.on_not_kept(ticket, reason, outbox),
            Input::Noted(note) => self.on_noted(context, note, outbox),
            // Another node may have released it, and not have said so before it was gone.
            Input::Released(ticket) => self.on_released(ticket, ReasonCode::Success, outbox),
            Input::Room => self.flush(context, outbox),
            Input::SignOfLife => {
                if self.phase == Phase::Attached {
                    self.heard(context.now);
                }
                Output::Nothing
            }
            Input::Tick => self.on_tick(context.now, outbox),
            Input::Disconnect(farewell) => self.on_disconnect(context.now, &farewell, outbox),
            Input::Closed => self.on_closed(context.now),
        }
    }

    fn on_delivery(
        &mut self,
        context: Context<'_>,
        delivery: &Delivery<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        let (fate, dropped) = if self.phase == Phase::Attached {
            self.deliver(context, delivery, outbox)
        } else if delivery.place.is_some() {
            (DeliveryOutcome::Deferred, 0)
        } else if delivery.qos == QoS::AtMostOnce || !self.is_lasting() {
            (DeliveryOutcome::Dropped(DropReason::Offline), 0)
        } else {
            self.outbound()
                .enqueue(delivery, context.now, context.limits)
        };
        Output::Delivered { fate, dropped }
    }

    fn deliver(
        &mut self,
        context: Context<'_>,
        delivery: &Delivery<'_>,
        outbox: &mut impl Outbox,
    ) -> (DeliveryOutcome, usize) {
        let is_lasting = self.is_lasting();
        let mut sending = SendContext {
            now: context.now,
            terms: &self.terms,
            outbox,
        };
        let outbound = match &mut self.outbound {
            Some(outbound) => outbound,
            // Most who only listen never need one.
            None if sending.sends_plainly(delivery) => {
                let sent = sending.transmit(delivery, None, false, &mut AliasesToClient::default());
                return (
                    sent.map_or_else(DeliveryOutcome::Dropped, |()| DeliveryOutcome::Sent),
                    0,
                );
            }
            none @ None => none.insert(Box::new(Outbound::new())),
        };
        outbound.deliver(delivery, is_lasting, context.limits, &mut sending)
    }

    /// Says whether the session takes again what it has deferred.
    fn flush(&mut self, context: Context<'_>, outbox: &mut impl Outbox) -> Output<'static> {
        if self.phase != Phase::Attached {
            return Output::Nothing;
        }
        let Some(outbound) = &mut self.outbound else {
            return Output::Nothing;
        };
        outbound.flush(&mut SendContext {
            now: context.now,
            terms: &self.terms,
            outbox,
        });
        match outbound.takes_more(context.limits) {
            true => Output::TakesMore,
            false => Output::Nothing,
        }
    }

    fn on_tick(&mut self, now: MonotonicTime, outbox: &mut impl Outbox) -> Output<'static> {
        match self.timers.take_expired(now) {
            None => Output::Nothing,
            Some(Timer::KeepAlive) => {
                self.refuse(ReasonCode::KeepAliveTimeout, "nothing was heard", outbox)
            }
            Some(Timer::WillDelay) => match self.take_will(now) {
                Some(will) => Output::Will(will),
                None => Output::Nothing,
            },
            Some(Timer::SessionExpiry) => self.end(now),
        }
    }

    /// The client has said something.
    fn heard(&mut self, now: MonotonicTime) {
        let keep_alive_ms = self.terms.keep_alive_ms;
        if keep_alive_ms > 0 {
            let at = now.plus_millis(u64::from(keep_alive_ms));
            self.timers.set(Timer::KeepAlive, at);
        }
    }

    /// Whether it outlives its connection.
    const fn is_lasting(&self) -> bool {
        self.session_expiry_s > 0
    }

    fn inbound(&mut self) -> &mut Inbound {
        self.inbound.get_or_insert_with(Box::default)
    }

    fn outbound(&mut self) -> &mut Outbound {
        self.outbound
            .get_or_insert_with(|| Box::new(Outbound::new()))
    }

    /// Asserts every invariant.
    pub fn validate(&self) {
        if let Some(inbound) = &self.inbound {
            inbound.validate();
        }
        if let Some(outbound) = &self.outbound {
            outbound.validate(&self.terms, self.is_attached());
        }
        match self.phase {
            Phase::Attached | Phase::Closing => {
                assert!(!self.timers.is_set(Timer::SessionExpiry));
                assert!(!self.timers.is_set(Timer::WillDelay));
            }
            Phase::Detached => {
                assert!(
                    self.is_lasting(),
                    "a session without a connection or a future"
                );
                assert!(!self.timers.is_set(Timer::KeepAlive));
                assert_eq!(self.undecided, 0);
                assert!(self.acks.is_empty());
                assert_eq!(self.will.is_some(), self.timers.is_set(Timer::WillDelay));
            }
        }
        let keeps_time = self.phase == Phase::Attached && self.terms.keep_alive_ms > 0;
        assert!(!keeps_time || self.timers.is_set(Timer::KeepAlive));
    }
}
