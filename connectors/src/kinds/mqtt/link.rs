//! The one connection that a sink's requests share, and the task that drives it.
//!
//! A broker may refuse a message by disconnecting, and need not acknowledge the earlier ones first.
//! Any message in flight can then be the cause, or none. The link therefore reconnects and sends
//! them again in smaller windows. It reports a message only if the connection ends once more while
//! that one is *isolated*: alone in flight. Its retries are isolated too, so they fail no others.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::{Connection, Error, SMALL_PACKET_BYTES};
use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::parse_properties;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Dialer;
use super::retained::RetainedOrder;
use crate::contract::{Fault, Outcome, SendError, Unavailable};
use crate::sockets::{SocketPermit, Sockets};

/// Further requests wait for room.
pub(super) const MAX_REQUESTS: usize = 32;
/// Divides the window of the messages that were in flight at a disconnect.
const NARROWING: usize = 4;
/// Beyond this, the oldest suspect is forgotten, and has to be found again.
const MAX_SUSPECTS: usize = 4_096;

/// What the CONNACK has said about the broker.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) cluster_id: Option<String>,
    pub(super) cluster_version: Option<u16>,
    /// The most messages in flight.
    pub(super) window: usize,
}

pub(super) struct Outgoing {
    pub(super) publisher: u64,
    pub(super) offset: Offset,
    pub(super) topic: String,
    pub(super) payload: Vec<u8>,
    /// As encoded by `write_properties`.
    pub(super) properties: Vec<u8>,
    pub(super) retain: bool,
    pub(super) expires: Option<Instant>,
}

/// The outcome of the message with this index, or why some messages get none.
pub(super) type Reply = Result<(usize, Outcome), SendError>;

pub(super) struct Link {
    submissions: mpsc::Sender<Submission>,
    peer: watch::Receiver<Option<Peer>>,
    _driver: AbortOnDropHandle<()>,
}

impl Link {
    pub(super) fn spawn(dialer: Dialer, sockets: Sockets, max_inflight: usize) -> Self {
        let (submissions, receiver) = mpsc::channel(MAX_REQUESTS);
        let (peer_sender, peer) = watch::channel(None);
        let driver = Driver {
            dialer,
            sockets,
            max_inflight,
            submissions: receiver,
            peer: peer_sender,
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            suspects: BTreeSet::new(),
            retained: RetainedOrder::default(),
        };
        Self {
            submissions,
            peer,
            _driver: AbortOnDropHandle::new(tokio::spawn(driver.run())),
        }
    }

    /// That of the latest connection.
    pub(super) fn peer(&self) -> Option<Peer> {
        self.peer.borrow().clone()
    }

    pub(super) async fn connect(&self) -> Result<Peer, Unavailable> {
        let mut replies = self.submit(None, Vec::new()).await;
        if let Some(Err(error)) = replies.recv().await {
            return Err(Unavailable::new(error.reason));
        }
        self.peer().ok_or_else(stopped)
    }

    /// Publishes messages that were encoded for `peer`. The channel closes after the last reply.
    /// Dropping it withdraws the unsent messages.
    pub(super) async fn submit(
        &self,
        peer: Option<Peer>,
        messages: Vec<Outgoing>,
    ) -> mpsc::Receiver<Reply> {
        let (replies, receiver) = mpsc::channel(messages.len().max(1));
        let request = Arc::new(Request {
            peer,
            replies,
            failed_publishers: Mutex::default(),
        });
        // Without a driver, the caller finds that its replies are missing.
        let _ = self
            .submissions
            .send(Submission { request, messages })
            .await;
        receiver
    }
}

/// The runtime is shutting down.
pub(super) fn stopped() -> Unavailable {
    Unavailable::new("the connection's task has stopped")
}

struct Submission {
    request: Arc<Request>,
    messages: Vec<Outgoing>,
}

struct Request {
    peer: Option<Peer>,
    /// Has room for a reply to each message.
    replies: mpsc::Sender<Reply>,
    /// Their later messages are neither sent nor settled, so that the retry keeps the order.
    failed_publishers: Mutex<HashSet<u64>>,
}

impl Request {
    fn reply(&self, reply: Reply) {
        // The request may have timed out.
        let _ = self.replies.try_send(reply);
    }
}

struct Pending {
    message: Outgoing,
    request: Arc<Request>,
    index: usize,
    /// The most messages in flight with this one, if a disconnect has narrowed that.
    window: Option<usize>,
}

impl Pending {
    fn is_withdrawn(&self) -> bool {
        let failed = self.request.failed_publishers.lock();
        failed.contains(&self.message.publisher) || self.request.replies.is_closed()
    }

    fn settle(self, outcome: Outcome) {
        if !self.is_withdrawn() {
            self.request.reply(Ok((self.index, outcome)));
        }
    }

    fn fail(self, error: &SendError) {
        if error.fault == Fault::Rejected {
            return self.settle(Outcome::Rejected(error.reason.clone()));
        }
        let mut failed = self.request.failed_publishers.lock();
        if failed.insert(self.message.publisher) {
            self.request.reply(Err(error.clone()));
        }
    }
}

struct Driver {
    dialer: Dialer,
    sockets: Sockets,
    max_inflight: usize,
    submissions: mpsc::Receiver<Submission>,
    peer: watch::Sender<Option<Peer>>,
    /// The rest of one submission, after any messages of a lost connection.
    unsent: VecDeque<Pending>,
    /// In the order of sending. All have the same `window`.
    in_flight: VecDeque<(PacketId, Pending)>,
    /// The messages that have failed in isolation.
    suspects: BTreeSet<Offset>,
    retained: RetainedOrder,
}

impl Driver {
    async fn run(mut self) {
        loop {
            self.unsent.retain(|pending| !pending.is_withdrawn());
            let mut first = None;
            if self.unsent.is_empty() {
                first = self.submissions.recv().await;
                if first.is_none() {
                    return;
                }
            }
            let (mut connection, _permit) = match connect(&self.dialer, &self.sockets).await {
                Ok(connected) => connected,
                Err(error) => {
                    let error = SendError::from(error);
                    self.fail_waiting(&error);
                    if let Some(submission) = first {
                        submission.request.reply(Err(error));
                    }
                    continue;
                }
            };
            let peer = Peer {
                cluster_id: connection.cluster_id().map(str::to_owned),
                cluster_version: connection.cluster_version(),
                window: connection.max_pending().min(self.max_inflight),
            };
            self.peer.send_replace(Some(peer.clone()));
            if let Some(submission) = first {
                self.enqueue(submission);
            }
            let error = self.serve(&mut connection, &peer).await;
            self.on_disconnect(&SendError::new(disconnect_fault(&error, &peer), error));
        }
    }

    /// Returns why the connection has ended.
    async fn serve(&mut self, connection: &mut Connection, peer: &Peer) -> Error {
        loop {
            while connection.can_publish()
                && self.has_room(peer)
                && let Some(pending) = self.unsent.pop_front()
            {
                self.send(connection, peer, pending);
            }
            let result = tokio::select! {
                biased;
                Some(submission) = self.submissions.recv(), if self.unsent.is_empty() => {
                    self.enqueue(submission);
                    continue;
                }
                result = connection.next() => result,
            };
            match result {
                Ok(_) => {
                    if let Some(id) = connection.take_accepted() {
                        self.on_accepted(id);
                    }
                }
                Err(Error::Refused {
                    description,
                    reason,
                    request: Some(id),
                }) => {
                    let pending = self.take_in_flight(id);
                    self.forget_retained(&pending.message);
                    pending.fail(&SendError::new(puback_fault(reason), description));
                }
                Err(error) => return error,
            }
        }
    }

    fn enqueue(&mut self, submission: Submission) {
        for (index, message) in submission.messages.into_iter().enumerate() {
            self.unsent.push_back(Pending {
                window: self.suspects.contains(&message.offset).then_some(1),
                message,
                request: Arc::clone(&submission.request),
                index,
            });
        }
    }

    fn has_room(&self, peer: &Peer) -> bool {
        let (Some(next), Some((_, last))) = (self.unsent.front(), self.in_flight.back()) else {
            return true;
        };
        next.window == last.window && self.in_flight.len() < next.window.unwrap_or(peer.window)
    }

    fn send(&mut self, connection: &mut Connection, peer: &Peer, pending: Pending) {
        if pending.is_withdrawn() {
            return;
        }
        if pending.request.peer.as_ref() != Some(peer) {
            let reason = "the broker has been replaced or reconfigured";
            return pending.fail(&SendError::new(Fault::Unavailable, reason));
        }
        let message = &pending.message;
        let retain = message.retain && self.retained.on_send(&message.topic, message.offset);
        match publish(connection, message, retain) {
            Ok(id) => self.in_flight.push_back((id, pending)),
            Err(outcome) => {
                self.forget_retained(message);
                pending.settle(outcome);
            }
        }
    }

    fn take_in_flight(&mut self, id: PacketId) -> Pending {
        let index = self.in_flight.iter().position(|(other, _)| *other == id);
        let Some((_, pending)) = index.and_then(|index| self.in_flight.remove(index)) else {
            panic!("the client has reported {id:?}, which is not in flight");
        };
        pending
    }

    fn on_accepted(&mut self, id: PacketId) {
        let pending = self.take_in_flight(id);
        let message = &pending.message;
        self.suspects.remove(&message.offset);
        if message.retain {
            self.retained.on_accepted(&message.topic, message.offset);
        }
        pending.settle(Outcome::Delivered);
    }

    fn forget_retained(&mut self, failed: &Outgoing) {
        if failed.retain {
            self.retained.on_failed(&failed.topic, failed.offset);
        }
    }

    fn on_disconnect(&mut self, error: &SendError) {
        // Without a message in flight, nothing would limit the attempts to reconnect.
        let may_be_a_message = error.fault != Fault::Unavailable && !self.in_flight.is_empty();
        let narrowed = self.in_flight.len().div_ceil(NARROWING);
        while let Some((_, mut pending)) = self.in_flight.pop_back() {
            self.forget_retained(&pending.message);
            if may_be_a_message && pending.window == Some(1) {
                if self.suspects.len() == MAX_SUSPECTS {
                    self.suspects.pop_first();
                }
                self.suspects.insert(pending.message.offset);
                pending.fail(error);
            } else {
                // The oldest is the most likely cause.
                let is_oldest = self.in_flight.is_empty();
                pending.window = Some(if is_oldest { 1 } else { narrowed });
                self.unsent.push_front(pending);
            }
        }
        if !may_be_a_message {
            self.fail_waiting(&SendError::new(Fault::Unavailable, &error.reason));
        }
    }

    fn fail_waiting(&mut self, error: &SendError) {
        while let Ok(submission) = self.submissions.try_recv() {
            submission.request.reply(Err(error.clone()));
        }
        for pending in self.unsent.drain(..) {
            pending.fail(error);
        }
    }
}

async fn connect(
    dialer: &Dialer,
    sockets: &Sockets,
) -> Result<(Connection, SocketPermit), Unavailable> {
    let permit = sockets.acquire()?;
    let connection = dialer.connect(None, SMALL_PACKET_BYTES).await?;
    if connection.max_qos() == QoS::AtMostOnce {
        return Err(Unavailable::new(
            "the broker allows only QoS 0, so it cannot confirm a message",
        ));
    }
    Ok((connection, permit))
}

fn publish(
    connection: &mut Connection,
    message: &Outgoing,
    retain: bool,
) -> Result<PacketId, Outcome> {
    let mut buffer = Vec::new();
    let mut properties = parse_properties(&message.properties, &mut buffer).unwrap_or_default();
    properties.expiry_s = message.expires.map(seconds_until).transpose()?;
    let queued = connection.publish(Publication {
        topic: &message.topic,
        payload: &message.payload,
        qos: QoS::AtLeastOnce,
        retain,
        properties,
    });
    match queued {
        Ok(Some(id)) => Ok(id),
        Ok(None) => panic!("a QoS 1 message has no packet ID"),
        Err(error) => Err(Outcome::Rejected(error.to_string())),
    }
}

pub(super) fn seconds_until(expires: Instant) -> Result<u32, Outcome> {
    let remaining = expires.saturating_duration_since(Instant::now());
    if remaining.is_zero() {
        return Err(Outcome::Invalid(String::from(
            "its message expiry interval has passed",
        )));
    }
    Ok(remaining.as_secs_f64().ceil() as u32)
}

/// What the end of a connection says about an isolated message.
fn disconnect_fault(error: &Error, peer: &Peer) -> Fault {
    match error {
        Error::Refused { reason, .. } => refusal_fault(*reason),
        // Quorate gives a reason whenever it objects to a message.
        Error::Lost { .. } if peer.cluster_id.is_none() => Fault::Ambiguous,
        _ => Fault::Unavailable,
    }
}

/// A PUBACK concerns one message, so only a reason that describes the broker is an outage.
const fn puback_fault(reason: ReasonCode) -> Fault {
    let describes_broker = matches!(
        reason,
        ReasonCode::ServerUnavailable | ReasonCode::ServerBusy | ReasonCode::ServerShuttingDown
    );
    match refusal_fault(reason) {
        Fault::Unavailable if !describes_broker => Fault::Ambiguous,
        fault => fault,
    }
}

/// Classifies the reason of a PUBACK or DISCONNECT.
const fn refusal_fault(reason: ReasonCode) -> Fault {
    match reason {
        ReasonCode::NotAuthorized
        | ReasonCode::TopicNameInvalid
        | ReasonCode::PayloadFormatInvalid
        | ReasonCode::PacketTooLarge
        | ReasonCode::MalformedPacket
        | ReasonCode::ProtocolError
        | ReasonCode::RetainNotSupported => Fault::Rejected,
        ReasonCode::UnspecifiedError | ReasonCode::ImplementationSpecificError => Fault::Ambiguous,
        ReasonCode::QuotaExceeded | ReasonCode::MessageRateTooHigh => Fault::Overloaded,
        _ => Fault::Unavailable,
    }
}
