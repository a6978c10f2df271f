//! A client of our own for what the library does not do: keep a session over connections to
//! several nodes, send again what was not acknowledged, and stay where it is no longer wanted.
//! The bytes are read and written by rumqttc's codec.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use quorate_checkers::history::{Event, Message, Response};
use rumqttc::v5::mqttbytes::v5::{
    Connect, ConnectProperties, ConnectReturnCode, Disconnect, DisconnectReasonCode, Filter,
    LastWill, Packet, PingReq, PubAck, PubAckReason, PubComp, PubRec, PubRecReason, PubRel,
    Publish, Subscribe, Unsubscribe,
};
use rumqttc::v5::mqttbytes::{Error as CodecError, QoS};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval_at};

use super::ledger::{Asked, Ledger};
use super::link::{Knock, Standing, locked, qos};
use super::payload;

const KEEP_ALIVE_S: u16 = 10;
const PING: Duration = Duration::from_secs(5);
/// A node that says nothing for so long is gone.
const SILENCE: Duration = Duration::from_secs(15);
const EXPIRY_S: u32 = 3_600;
const QUEUE: usize = 500;

pub(super) enum Request {
    Publish { operation: u64, message: Message },
    Subscribe { filter: String, qos: u8 },
    Unsubscribe { filter: String },
    Part,
}

/// Whom to tell how the connection stands.
pub(super) struct Entering {
    pub(super) operation: u64,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    pub(super) standing: watch::Sender<Standing>,
}

impl Entering {
    pub(super) fn enter(&mut self, session_present: bool) {
        let ledger = locked(&self.ledger);
        let answer = Response::Entered { session_present };
        ledger.recorder.ok(self.operation, answer);
        self.standing.send_replace(Standing::In { session_present });
    }

    pub(super) fn end(&self, why: &str) {
        let mut ledger = locked(&self.ledger);
        if *self.standing.borrow() == Standing::Knocking && !ledger.is_left {
            ledger.is_left = true;
            ledger.recorder.info(self.operation, why);
        }
        ledger.end(why);
        self.standing.send_replace(Standing::Over);
    }
}

/// What a client remembers of its session, from one connection to the next.
#[derive(Clone, Default)]
pub(super) struct Memory {
    last_id: u16,
    unanswered: BTreeMap<u16, Unanswered>,
    /// Messages of QoS 2 that have come and may come again, also over the connection of before.
    received: Arc<Mutex<BTreeSet<u16>>>,
}

#[derive(Clone)]
struct Unanswered {
    operation: u64,
    publish: Publish,
    /// The node has it; what is left is to tell it that this is known.
    is_taken: bool,
    number: u64,
}

impl Memory {
    /// How many messages have yet to be acknowledged.
    pub(super) fn open(&self) -> usize {
        let open = self.unanswered.values();
        open.filter(|it| !it.is_taken).count()
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id % 60_000 + 1;
            if !self.unanswered.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }
}

pub(super) fn start(
    knock: Knock,
    entering: Entering,
    memory: Arc<Mutex<Memory>>,
) -> (mpsc::Sender<Request>, JoinHandle<()>) {
    let (requests, asked) = mpsc::channel(QUEUE);
    let driver = tokio::spawn(async move {
        let mut talk = match Talk::begin(&knock, entering, memory).await {
            Ok(talk) => talk,
            Err((entering, error)) => return entering.end(&error.to_string()),
        };
        let ended = talk.go_on(asked).await;
        let why = ended.map_or_else(|error| error.to_string(), |()| "parted".to_owned());
        talk.entering.end(&why);
    });
    (requests, driver)
}

struct Talk {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
    entering: Entering,
    memory: Arc<Mutex<Memory>>,
    heard: Instant,
}

impl Talk {
    async fn begin(
        knock: &Knock,
        entering: Entering,
        memory: Arc<Mutex<Memory>>,
    ) -> Result<Self, (Entering, io::Error)> {
        let stream = match TcpStream::connect(knock.address).await {
            Ok(stream) => stream,
            Err(error) => return Err((entering, error)),
        };
        let mut talk = Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            entering,
            memory,
            heard: Instant::now(),
        };
        match talk.connect(knock).await {
            Ok(()) => Ok(talk),
            Err(error) => Err((talk.entering, error)),
        }
    }

    async fn connect(&mut self, knock: &Knock) -> io::Result<()> {
        self.stream.set_nodelay(true)?;
        let mut properties = ConnectProperties::new();
        properties.session_expiry_interval = Some(EXPIRY_S);
        let connect = Connect {
            keep_alive: KEEP_ALIVE_S,
            client_id: knock.client.clone(),
            clean_start: false,
            properties: Some(properties),
        };
        let will = knock.will.as_ref().map(|will| {
            let payload = payload::encode(&will.id);
            LastWill::new(
                will.topic.as_str(),
                payload,
                qos(will.qos),
                will.retain,
                None,
            )
        });
        self.say(&Packet::Connect(connect, will, None))?;
        self.flush().await?;
        let answer = self.next().await?;
        let Packet::ConnAck(answer) = answer else {
            return Err(io::Error::other(format!("{answer:?} instead of CONNACK")));
        };
        if answer.code != ConnectReturnCode::Success {
            return Err(io::Error::other(format!("refused: {:?}", answer.code)));
        }
        self.entering.enter(answer.session_present);
        self.resume(answer.session_present)?;
        self.flush().await
    }

    /// Sends again what is open, in its order; or gives it up with the session.
    fn resume(&mut self, session_present: bool) -> io::Result<()> {
        let memory = Arc::clone(&self.memory);
        let mut memory = locked(&memory);
        let recorder = locked(&self.entering.ledger).recorder.clone();
        if !session_present {
            let memory = std::mem::take(&mut *memory);
            for open in memory.unanswered.values().filter(|open| !open.is_taken) {
                recorder.info(open.operation, "the session is gone");
            }
            return Ok(());
        }
        let connection = locked(&self.entering.ledger).connection();
        let mut open: Vec<(&u16, &mut Unanswered)> = memory.unanswered.iter_mut().collect();
        open.sort_by_key(|(_, open)| open.number);
        for (id, open) in open {
            if open.is_taken {
                self.say(&Packet::PubRel(PubRel::new(*id, None)))?;
                continue;
            }
            recorder.note(Event::Again {
                operation: open.operation,
                connection,
            });
            open.publish.dup = true;
            self.say(&Packet::Publish(open.publish.clone()))?;
        }
        Ok(())
    }

    async fn go_on(&mut self, mut asked: mpsc::Receiver<Request>) -> io::Result<()> {
        let mut ping = interval_at(Instant::now() + PING, PING);
        loop {
            while let Some(packet) = self.parse()? {
                self.hear(packet)?;
            }
            self.flush().await?;
            tokio::select! {
                read = self.stream.read_buf(&mut self.input) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.heard = Instant::now();
                }
                request = asked.recv() => match request {
                    None => return Ok(()),
                    Some(Request::Part) => {
                        let goodbye = Disconnect::new(DisconnectReasonCode::NormalDisconnection);
                        self.say(&Packet::Disconnect(goodbye))?;
                        self.flush().await?;
                        return self.stream.shutdown().await;
                    }
                    Some(request) => self.ask(request)?,
                },
                _ = ping.tick() => {
                    if self.heard.elapsed() > SILENCE {
                        return Err(io::Error::other("the node is silent"));
                    }
                    self.say(&Packet::PingReq(PingReq))?;
                }
            }
        }
    }

    fn ask(&mut self, request: Request) -> io::Result<()> {
        let memory = Arc::clone(&self.memory);
        let mut memory = locked(&memory);
        let id = memory.next_id();
        let packet = match request {
            Request::Publish { operation, message } => {
                let payload = payload::encode(&message.id);
                let mut publish = Publish::new(&message.topic, qos(message.qos), payload, None);
                publish.retain = message.retain;
                if message.qos > 0 {
                    publish.pkid = id;
                    let open = Unanswered {
                        operation,
                        publish: publish.clone(),
                        is_taken: false,
                        number: operation,
                    };
                    memory.unanswered.insert(id, open);
                }
                Packet::Publish(publish)
            }
            Request::Subscribe { filter, qos: level } => {
                let mut subscribe = Subscribe::new(Filter::new(filter, qos(level)), None);
                subscribe.pkid = id;
                Packet::Subscribe(subscribe)
            }
            Request::Unsubscribe { filter } => {
                let mut unsubscribe = Unsubscribe::new(filter, None);
                unsubscribe.pkid = id;
                Packet::Unsubscribe(unsubscribe)
            }
            Request::Part => return Ok(()),
        };
        self.say(&packet)?;
        let mut ledger = locked(&self.entering.ledger);
        match packet {
            // It outlives the connection, so it is remembered here.
            Packet::Publish(publish) if publish.qos != QoS::AtMostOnce => ledger.hand_on(),
            _ => ledger.sent(id),
        }
        Ok(())
    }

    fn hear(&mut self, packet: Packet) -> io::Result<()> {
        let memory = Arc::clone(&self.memory);
        let mut memory = locked(&memory);
        match &packet {
            Packet::Publish(publish) => {
                let id = publish.pkid;
                let is_new = match publish.qos {
                    QoS::AtMostOnce => true,
                    QoS::AtLeastOnce => {
                        self.say(&Packet::PubAck(PubAck::new(id, None)))?;
                        true
                    }
                    QoS::ExactlyOnce => {
                        self.say(&Packet::PubRec(PubRec::new(id, None)))?;
                        // Another session may have taken the place of the one that is remembered.
                        locked(&memory.received).insert(id) || !publish.dup
                    }
                };
                if !is_new {
                    return Ok(());
                }
            }
            Packet::PubRel(release) => {
                locked(&memory.received).remove(&release.pkid);
                return self.say(&Packet::PubComp(PubComp::new(release.pkid, None)));
            }
            Packet::PubAck(answer) => {
                let open = memory.unanswered.remove(&answer.pkid);
                let is_taken = matches!(
                    answer.reason,
                    PubAckReason::Success | PubAckReason::NoMatchingSubscribers
                );
                return self.answered(open, is_taken, &packet);
            }
            Packet::PubRec(answer) => {
                let is_taken = matches!(
                    answer.reason,
                    PubRecReason::Success | PubRecReason::NoMatchingSubscribers
                );
                let id = answer.pkid;
                if !is_taken {
                    let open = memory.unanswered.remove(&id);
                    return self.answered(open, false, &packet);
                }
                self.say(&Packet::PubRel(PubRel::new(id, None)))?;
                let Some(open) = memory.unanswered.get_mut(&id) else {
                    return Ok(());
                };
                let was_taken = std::mem::replace(&mut open.is_taken, true);
                let operation = open.operation;
                let ledger = locked(&self.entering.ledger);
                if !was_taken {
                    ledger.recorder.ok(operation, Response::Done);
                }
                return Ok(());
            }
            Packet::PubComp(answer) => {
                memory.unanswered.remove(&answer.pkid);
                return Ok(());
            }
            Packet::Disconnect(goodbye) => {
                let why = format!("told to go: {:?}", goodbye.reason_code);
                return Err(io::Error::other(why));
            }
            _ => {}
        }
        drop(memory);
        let wanted = locked(&self.entering.ledger).hear(&packet);
        if let Some(filter) = wanted {
            locked(&self.entering.ledger).ask_first(Asked::Forget);
            self.ask(Request::Unsubscribe { filter })?;
        }
        Ok(())
    }

    fn answered(
        &self,
        open: Option<Unanswered>,
        is_taken: bool,
        packet: &Packet,
    ) -> io::Result<()> {
        let ledger = locked(&self.entering.ledger);
        match open {
            Some(open) if is_taken => ledger.recorder.ok(open.operation, Response::Done),
            Some(open) => ledger.recorder.info(open.operation, format!("{packet:?}")),
            None => {}
        }
        Ok(())
    }

    fn say(&mut self, packet: &Packet) -> io::Result<()> {
        let written = packet.write(&mut self.output, None);
        written.map(|_| ()).map_err(io::Error::other)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.output).await
    }

    async fn next(&mut self) -> io::Result<Packet> {
        loop {
            if let Some(packet) = self.parse()? {
                return Ok(packet);
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn parse(&mut self) -> io::Result<Option<Packet>> {
        match Packet::read(&mut self.input, None) {
            Ok(packet) => Ok(Some(packet)),
            Err(CodecError::InsufficientBytes(_)) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}
