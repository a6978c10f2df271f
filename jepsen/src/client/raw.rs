//! Hand-written driver for persistent sessions, streams, queues and MQTT 3.1.1. It uses only
//! rumqttc's codecs.
//!
//! Unlike rumqttc's event loop, it carries session state from one broker node to another,
//! retransmits unacknowledged publishes, and can keep a connection open after a takeover.
//!
//! Two types hold pending requests. `RequestTracker` lasts for one connection: the client queues
//! each request there when it passes it to the driver, and the tracker records the acknowledgement.
//! `SessionState` outlives the connection, and takes over QoS 1 and 2 publishes once they are sent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_checkers::history::{Event, Response};
use quorate_checkers::objects::Reaction;
use rumqttc::v5::mqttbytes::v5::{
    Connect, ConnectProperties, ConnectReturnCode, Disconnect, DisconnectReasonCode, Filter, Login,
    Packet, PingReq, PubAck, PubAckReason, PubComp, PubRec, PubRel, Publish, PublishProperties,
    Subscribe, Unsubscribe,
};
use rumqttc::v5::mqttbytes::{Error as CodecError, QoS};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval_at};
use tokio_rustls::TlsConnector;

use super::driver::{ConnectOptions, PASSWORD, Request, StateReporter, to_last_will, to_qos};
use super::tracker::{PendingRequest, is_accepted, source};
use super::{payload, v3};

/// The connection is considered dead if nothing is received for this many ping intervals.
const IDLE_PINGS: u32 = 3;
const SESSION_EXPIRY_S: u32 = 3_600;
/// Shorter than most clock skews, so that a message which expires by a wrong clock counts as lost.
const MESSAGE_EXPIRY_S: u32 = 3_600;
const REQUEST_QUEUE_CAPACITY: usize = 500;

/// Client-side session state, kept across connections.
#[derive(Clone, Default)]
pub(super) struct SessionState {
    last_packet_id: u16,
    /// Outgoing QoS 1 and 2 publishes that have not completed, by packet ID.
    in_flight: BTreeMap<u16, InFlightPublish>,
    /// Packet IDs of received QoS 2 messages that await PUBREL, used to drop duplicates. Shared
    /// between clones, because an old connection that is kept open after a takeover may deliver the
    /// same message.
    awaiting_rel: Arc<Mutex<BTreeSet<u16>>>,
}

#[derive(Clone)]
struct InFlightPublish {
    /// Ascends in sending order, which retransmission must preserve.
    operation: u64,
    publish: Publish,
    /// Whether PUBREC has arrived, so that only the PUBREL/PUBCOMP exchange remains.
    has_pubrec: bool,
}

impl SessionState {
    /// The number of publishes that await PUBACK or PUBREC.
    pub(super) fn unacked_count(&self) -> usize {
        let publishes = self.in_flight.values();
        publishes.filter(|pending| !pending.has_pubrec).count()
    }

    /// Returns the next unused packet ID, cycling through `1..=60_000`.
    fn next_packet_id(&mut self) -> u16 {
        loop {
            self.last_packet_id = self.last_packet_id % 60_000 + 1;
            if !self.in_flight.contains_key(&self.last_packet_id) {
                return self.last_packet_id;
            }
        }
    }
}

/// Spawns the driver task. Returns the sender for its requests, and the task's handle.
pub(super) fn start(
    options: ConnectOptions,
    reporter: StateReporter,
    session: Arc<Mutex<SessionState>>,
) -> (mpsc::Sender<Request>, JoinHandle<()>) {
    let (request_tx, request_rx) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let task = tokio::spawn(async move {
        let stream = match open_stream(&options).await {
            Ok(stream) => stream,
            Err(error) => return reporter.closed(&error.to_string()),
        };
        let mut driver = Driver {
            stream,
            is_mqtt3: options.is_mqtt3,
            input: BytesMut::new(),
            output: BytesMut::new(),
            reporter,
            session,
            last_received: Instant::now(),
        };
        let reason = match driver.run(&options, request_rx).await {
            Ok(()) => "the client disconnected".to_owned(),
            Err(error) => error.to_string(),
        };
        driver.reporter.closed(&reason);
    });
    (request_tx, task)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn open_stream(options: &ConnectOptions) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(options.address).await?;
    stream.set_nodelay(true)?;
    let Some(config) = options.tls.clone() else {
        return Ok(Box::new(stream));
    };
    let name = ServerName::IpAddress(options.address.ip().into());
    let stream = TlsConnector::from(config).connect(name, stream).await?;
    Ok(Box::new(stream))
}

struct Driver {
    stream: Box<dyn Stream>,
    is_mqtt3: bool,
    input: BytesMut,
    output: BytesMut,
    reporter: StateReporter,
    session: Arc<Mutex<SessionState>>,
    last_received: Instant,
}

impl Driver {
    async fn handshake(&mut self, options: &ConnectOptions) -> io::Result<()> {
        let mut properties = ConnectProperties::new();
        properties.session_expiry_interval = options.is_persistent.then_some(SESSION_EXPIRY_S);
        let connect = Connect {
            keep_alive: options.keep_alive_s,
            client_id: options.client_id.clone(),
            clean_start: !options.is_persistent,
            properties: Some(properties),
        };
        let will = options.will.as_ref().map(to_last_will);
        let login = options.user.as_ref().map(|user| Login::new(user, PASSWORD));
        self.write_packet(&Packet::Connect(connect, will, login))?;
        self.flush().await?;
        let packet = self.read_packet().await?;
        let Packet::ConnAck(connack) = packet else {
            return Err(io::Error::other(format!(
                "expected CONNACK, received {packet:?}"
            )));
        };
        if connack.code != ConnectReturnCode::Success {
            return Err(io::Error::other(format!("refused: {:?}", connack.code)));
        }
        self.reporter.connected(connack.session_present);
        self.resume(connack.session_present)?;
        self.flush().await
    }

    /// Retransmits in-flight packets in their original order. If the node has no session, discards
    /// them and records the outcome of the unacknowledged publishes as unknown.
    fn resume(&mut self, session_present: bool) -> io::Result<()> {
        let session = Arc::clone(&self.session);
        let mut session = session.lock();
        let recorder = self.reporter.tracker.lock().recorder.clone();
        if !session_present {
            let session = std::mem::take(&mut *session);
            let in_flight = session.in_flight.values();
            for pending in in_flight.filter(|pending| !pending.has_pubrec) {
                recorder.info(pending.operation, "the session was lost");
            }
            return Ok(());
        }
        let connection = self.reporter.tracker.lock().connection_id();
        let mut publishes: Vec<(&u16, &mut InFlightPublish)> =
            session.in_flight.iter_mut().collect();
        publishes.sort_by_key(|(_, pending)| pending.operation);
        for (packet_id, pending) in publishes {
            if pending.has_pubrec {
                self.write_packet(&Packet::PubRel(PubRel::new(*packet_id, None)))?;
                continue;
            }
            recorder.record(Event::Retransmitted {
                operation: pending.operation,
                connection,
            });
            pending.publish.dup = true;
            self.write_packet(&Packet::Publish(pending.publish.clone()))?;
        }
        Ok(())
    }

    /// Serves the connection until it ends. Returns `Ok` only if the client ended it.
    async fn run(
        &mut self,
        options: &ConnectOptions,
        mut request_rx: mpsc::Receiver<Request>,
    ) -> io::Result<()> {
        self.handshake(options).await?;
        let ping_interval = Duration::from_secs(options.keep_alive_s.max(1).into()) / 2;
        let mut ping = interval_at(Instant::now() + ping_interval, ping_interval);
        loop {
            while let Some(packet) = self.decode_packet()? {
                self.handle_packet(packet)?;
            }
            self.flush().await?;
            tokio::select! {
                read = self.stream.read_buf(&mut self.input) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.last_received = Instant::now();
                }
                request = request_rx.recv() => match request {
                    None => return Ok(()),
                    Some(Request::Disconnect) => {
                        let disconnect = Disconnect::new(DisconnectReasonCode::NormalDisconnection);
                        self.write_packet(&Packet::Disconnect(disconnect))?;
                        self.flush().await?;
                        self.stream.shutdown().await?;
                        // Closing with unread input resets the connection, and the node could
                        // then miss the DISCONNECT.
                        while self.stream.read_buf(&mut self.input).await? > 0 {
                            self.input.clear();
                        }
                        return Ok(());
                    }
                    Some(request) => self.send_request(request)?,
                },
                _ = ping.tick() => {
                    if self.last_received.elapsed() > ping_interval * IDLE_PINGS {
                        return Err(io::Error::other("timed out waiting for data from the node"));
                    }
                    self.write_packet(&Packet::PingReq(PingReq))?;
                }
            }
        }
    }

    fn send_request(&mut self, request: Request) -> io::Result<()> {
        let session = Arc::clone(&self.session);
        let mut session = session.lock();
        let packet_id = session.next_packet_id();
        let packet = match request {
            Request::Publish { operation, message } => {
                let payload = payload::encode(&message.id, message.padding);
                let properties = Some(PublishProperties {
                    message_expiry_interval: Some(MESSAGE_EXPIRY_S),
                    ..PublishProperties::default()
                });
                let mut publish =
                    Publish::new(&message.topic, to_qos(message.qos), payload, properties);
                publish.retain = message.retain;
                if message.qos > 0 {
                    publish.pkid = packet_id;
                    let pending = InFlightPublish {
                        operation,
                        publish: publish.clone(),
                        has_pubrec: false,
                    };
                    session.in_flight.insert(packet_id, pending);
                }
                Packet::Publish(publish)
            }
            Request::Subscribe { filter, qos: level } => {
                let mut subscribe = Subscribe::new(Filter::new(filter, to_qos(level)), None);
                subscribe.pkid = packet_id;
                Packet::Subscribe(subscribe)
            }
            Request::Unsubscribe { filter } => {
                let mut unsubscribe = Unsubscribe::new(filter, None);
                unsubscribe.pkid = packet_id;
                Packet::Unsubscribe(unsubscribe)
            }
            // Not reached: `run` handles this request itself.
            Request::Disconnect => return Ok(()),
        };
        self.write_packet(&packet)?;
        let mut tracker = self.reporter.tracker.lock();
        // The request just written is the oldest one in the tracker's queue of unsent requests.
        match packet {
            // QoS 1 and 2 publishes outlive the connection, so the session state tracks them
            // instead.
            Packet::Publish(publish) if publish.qos != QoS::AtMostOnce => tracker.untrack_oldest(),
            _ => tracker.mark_sent(packet_id),
        }
        Ok(())
    }

    fn handle_packet(&mut self, packet: Packet) -> io::Result<()> {
        let session = Arc::clone(&self.session);
        let mut session = session.lock();
        // This lock is held until a message is recorded, so that the history shows which of two
        // overlapping connections accepted its copy first.
        let awaiting_rel = Arc::clone(&session.awaiting_rel);
        let mut awaiting_rel = awaiting_rel.lock();
        match &packet {
            Packet::Publish(publish) => {
                let packet_id = publish.pkid;
                let is_new = match publish.qos {
                    QoS::AtMostOnce => true,
                    QoS::AtLeastOnce => {
                        self.respond_to(publish)?;
                        true
                    }
                    QoS::ExactlyOnce => {
                        self.write_packet(&Packet::PubRec(PubRec::new(packet_id, None)))?;
                        // Without DUP, a known packet ID is a new message: the node may have
                        // started a new session that reuses the ID.
                        awaiting_rel.insert(packet_id) || !publish.dup
                    }
                };
                if !is_new {
                    return Ok(());
                }
            }
            Packet::PubRel(pubrel) => {
                awaiting_rel.remove(&pubrel.pkid);
                return self.write_packet(&Packet::PubComp(PubComp::new(pubrel.pkid, None)));
            }
            Packet::PubRec(ack) if is_accepted(&packet) => {
                self.write_packet(&Packet::PubRel(PubRel::new(ack.pkid, None)))?;
                if let Some(pending) = session.in_flight.get_mut(&ack.pkid)
                    && !std::mem::replace(&mut pending.has_pubrec, true)
                {
                    self.record_ack(pending.operation, &packet);
                }
                return Ok(());
            }
            Packet::PubAck(PubAck { pkid, .. }) | Packet::PubRec(PubRec { pkid, .. }) => {
                if let Some(pending) = session.in_flight.remove(pkid) {
                    self.record_ack(pending.operation, &packet);
                }
                return Ok(());
            }
            Packet::PubComp(ack) => {
                session.in_flight.remove(&ack.pkid);
                return Ok(());
            }
            Packet::Disconnect(disconnect) => {
                let reason = format!("disconnected by the node: {:?}", disconnect.reason_code);
                return Err(io::Error::other(reason));
            }
            _ => {}
        }
        drop(session);
        let finished_reads = self.reporter.tracker.lock().handle_packet(&packet);
        drop(awaiting_rel);
        for filter in finished_reads {
            // `ReadCleanup` tracks this UNSUBSCRIBE, which is sent ahead of any queued requests.
            let topic = filter.clone();
            let cleanup = PendingRequest::ReadCleanup { topic };
            self.reporter.tracker.lock().enqueue_front(cleanup);
            self.send_request(Request::Unsubscribe { filter })?;
        }
        Ok(())
    }

    /// Sends the PUBACK for a QoS 1 message, unless a worker is to ignore that message.
    fn respond_to(&mut self, publish: &Publish) -> io::Result<()> {
        let mut ack = PubAck::new(publish.pkid, None);
        ack.reason = match Reaction::to(source(publish)) {
            Reaction::Acknowledge => PubAckReason::Success,
            Reaction::Reject => PubAckReason::UnspecifiedError,
            Reaction::Ignore => return Ok(()),
        };
        self.write_packet(&Packet::PubAck(ack))
    }

    /// Records the outcome of a publish: `ok` if the node accepted it, otherwise unknown, because
    /// the node may have timed out on a publish that still takes effect later.
    fn record_ack(&self, operation: u64, ack: &Packet) {
        let tracker = self.reporter.tracker.lock();
        if is_accepted(ack) {
            tracker.recorder.ok(operation, Response::Done);
        } else {
            tracker.recorder.info(operation, format!("{ack:?}"));
        }
    }

    /// Encodes `packet` into the output buffer; `flush` sends it.
    fn write_packet(&mut self, packet: &Packet) -> io::Result<()> {
        if self.is_mqtt3 {
            return v3::write(packet, &mut self.output);
        }
        let result = packet.write(&mut self.output, None);
        result.map(|_| ()).map_err(io::Error::other)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.output).await?;
        self.stream.flush().await
    }

    async fn read_packet(&mut self) -> io::Result<Packet> {
        loop {
            if let Some(packet) = self.decode_packet()? {
                return Ok(packet);
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn decode_packet(&mut self) -> io::Result<Option<Packet>> {
        if self.is_mqtt3 {
            return v3::read(&mut self.input);
        }
        match Packet::read(&mut self.input, None) {
            Ok(packet) => Ok(Some(packet)),
            Err(CodecError::InsufficientBytes(_)) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use quorate_checkers::history::Entry;

    use super::*;
    use crate::client::driver::ConnectionState;
    use crate::client::tracker::RequestTracker;
    use crate::recorder::Recorder;
    use tokio::sync::watch;

    fn driver(recorder: &Recorder, connection: u32, session: &SessionState) -> Driver {
        let tracker = RequestTracker::new(recorder.clone(), connection);
        Driver {
            stream: Box::new(tokio::io::empty()),
            is_mqtt3: false,
            input: BytesMut::new(),
            output: BytesMut::new(),
            reporter: StateReporter {
                connect_operation: 0,
                tracker: Arc::new(Mutex::new(tracker)),
                state: watch::Sender::new(ConnectionState::Connecting),
            },
            session: Arc::new(Mutex::new(session.clone())),
            last_received: Instant::now(),
        }
    }

    #[test]
    fn overlapping_connections_record_copies_in_the_order_of_their_acceptance() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let recorder = Recorder::new(file.path(), "run".to_owned()).unwrap();
        let session = SessionState::default();
        let mut old = driver(&recorder, 1, &session);
        let mut new = driver(&recorder, 2, &session);
        let mut original = Publish::new("t", QoS::ExactlyOnce, payload::encode("m", 0), None);
        original.pkid = 7;
        let mut resent = original.clone();
        resent.dup = true;

        let tracker = Arc::clone(&new.reporter.tracker);
        thread::scope(|scope| {
            // This lock stops the new connection between accepting its copy and recording it.
            let _preempted = tracker.lock();
            scope.spawn(|| new.handle_packet(Packet::Publish(resent)).unwrap());
            let awaiting_rel = &session.awaiting_rel;
            while awaiting_rel.try_lock().is_some_and(|ids| ids.is_empty()) {
                thread::yield_now();
            }
            scope.spawn(|| old.handle_packet(Packet::Publish(original)).unwrap());
            thread::sleep(Duration::from_millis(50));
        });

        recorder.finish().unwrap();
        let mut connections = Vec::new();
        for line in std::fs::read_to_string(file.path()).unwrap().lines() {
            let entry: Entry = serde_json::from_str(line).unwrap();
            if let Event::Received(message) = entry.event {
                connections.push(message.connection);
            }
        }
        assert_eq!(connections, [2, 1]);
    }
}
