//! A minimal MQTT broker with a reader task and a writer task per connection on tokio's
//! work-stealing scheduler. ADR 0019 measures it against Quorate's design of one event loop per
//! thread.
//!
//! It uses the real codec, filter index and `Session`, a state machine that takes an `Input`,
//! writes packets to an `Outbox` and returns an `Output` for the broker to act on. It implements
//! only what the load generator, `quorate-bench`, needs. It omits clustering, retained messages,
//! shared subscriptions and timers, all of which would slow it down. Subscriptions are never
//! removed.

#![allow(
    clippy::print_stderr,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a benchmark program may panic on the first error"
)]

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Instant;

use clap::Parser;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::topic::index::{FilterIndex, MatchCache};
use quorate_mqtt::codec::frame::{Split, split};
use quorate_mqtt::codec::{PublishHead, decode, decode_connect, encode, write_properties};
use quorate_mqtt::limits::Limits;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::packet::{Diagnostics, Packet, ReasonCodes, SubAck};
use quorate_mqtt::session::{
    Accepted, ConnectParams, Context, Delivery, InboundPublish, Input, Outbox, Output, Session,
};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Output buffer size at which a session starts queueing messages; the same as in the real broker.
const MAX_OUTPUT_BYTES: usize = 256 * 1024;
/// Number of topics whose matching subscribers each reader task caches.
const MATCH_CACHE_TOPICS: usize = 4096;

#[derive(Parser)]
struct Options {
    #[arg(long)]
    port: u16,
    /// Number of tokio worker threads
    #[arg(long, default_value_t = 1)]
    threads: usize,
}

struct Broker {
    started: Instant,
    limits: Limits,
    /// The subscribers of each topic filter.
    router: RwLock<FilterIndex<Vec<Subscriber>>>,
    next_session_number: AtomicU64,
}

#[derive(Clone)]
struct Subscriber {
    client: Arc<Client>,
    qos: QoS,
}

/// A connected client, shared by its reader and writer tasks and by the tasks that publish to it.
struct Client {
    version: Version,
    state: Mutex<ClientState>,
    /// Wakes the writer task when there is output or the connection has closed.
    wake_writer: Notify,
}

struct ClientState {
    session: Session,
    output: OutputBuffer,
    is_closed: bool,
}

/// Encoded packets that have not been written to the socket yet.
struct OutputBuffer {
    version: Version,
    bytes: Vec<u8>,
}

impl Outbox for OutputBuffer {
    fn has_room(&self) -> bool {
        self.bytes.len() < MAX_OUTPUT_BYTES
    }

    fn send(&mut self, packet: &Packet<'_>) {
        encode(self.version, packet, &mut self.bytes);
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        head.write(&mut self.bytes);
        self.bytes.extend_from_slice(message.payload);
    }
}

fn main() {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads)
        .enable_io()
        .build();
    runtime.unwrap().block_on(serve(options.port));
}

async fn serve(port: u16) {
    let broker = Arc::new(Broker {
        started: Instant::now(),
        limits: Limits::default(),
        // The hash seed is arbitrary.
        router: RwLock::new(FilterIndex::new(7)),
        next_session_number: AtomicU64::new(1),
    });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = listener.await.unwrap();
    eprintln!("port {port}");
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        tokio::spawn(handle_connection(Arc::clone(&broker), stream));
    }
}

/// Completes the CONNECT handshake, spawns the writer task and reads until the connection closes.
async fn handle_connection(broker: Arc<Broker>, stream: TcpStream) {
    let (mut reader, writer) = stream.into_split();
    let mut input = Vec::new();
    let (client, connect_bytes) = loop {
        if reader.read_buf(&mut input).await.unwrap_or(0) == 0 {
            return;
        }
        let Ok(Split::Complete { frame, bytes }) = split(&input, READ_BUFFER_BYTES) else {
            continue;
        };
        let connect = decode_connect(frame).unwrap();
        let fallback_client_id = || ClientId::new("nobody").unwrap();
        let params =
            ConnectParams::negotiate(&connect, &broker.limits, fallback_client_id).unwrap();
        let version = connect.version;
        let mut output = OutputBuffer {
            version,
            bytes: Vec::new(),
        };
        // No session is present, and there is no authentication data.
        output.send(&Packet::ConnAck(params.connack(
            false,
            None,
            &broker.limits,
        )));
        // The number identifies the session within this broker.
        let number = SessionNumber(broker.next_session_number.fetch_add(1, Ordering::Relaxed));
        let session = Session::open(params, number, broker.now());
        let client = Client {
            version,
            state: Mutex::new(ClientState {
                session,
                output,
                is_closed: false,
            }),
            wake_writer: Notify::new(),
        };
        break (Arc::new(client), bytes);
    };
    input.drain(..connect_bytes);
    client.wake_writer.notify_one();
    tokio::spawn(write_loop(Arc::clone(&broker), Arc::clone(&client), writer));
    read_loop(&broker, &client, reader, input).await;
    client.state.lock().unwrap().is_closed = true;
    client.wake_writer.notify_one();
}

async fn read_loop(
    broker: &Broker,
    client: &Arc<Client>,
    mut reader: OwnedReadHalf,
    mut input: Vec<u8>,
) {
    let mut cache = MatchCache::new(MATCH_CACHE_TOPICS);
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        let mut offset = 0;
        while let Ok(Split::Complete { frame, bytes }) = split(&input[offset..], usize::MAX) {
            offset += bytes;
            let Ok(packet) = decode(client.version, frame) else {
                return;
            };
            if !broker.on_packet(client, packet, &mut cache) {
                return;
            }
        }
        input.drain(..offset);
        // Wake the writer once for all responses to this batch of packets.
        if !client.state.lock().unwrap().output.bytes.is_empty() {
            client.wake_writer.notify_one();
        }
        match reader.read(&mut buffer).await {
            Ok(len) if len > 0 => input.extend_from_slice(&buffer[..len]),
            _ => return,
        }
    }
}

async fn write_loop(broker: Arc<Broker>, client: Arc<Client>, mut writer: OwnedWriteHalf) {
    let mut bytes = Vec::new();
    loop {
        client.wake_writer.notified().await;
        loop {
            {
                let mut state = client.state.lock().unwrap();
                let state = &mut *state;
                if state.output.bytes.is_empty() && state.session.queued_messages() > 0 {
                    let context = broker.context();
                    let output = &mut state.output;
                    // Let the session move its queued messages into the empty buffer.
                    state.session.handle(context, Input::Writable, output);
                }
                std::mem::swap(&mut state.output.bytes, &mut bytes);
                if bytes.is_empty() && state.is_closed {
                    return;
                }
            }
            if bytes.is_empty() {
                break;
            }
            if writer.write_all(&bytes).await.is_err() {
                return;
            }
            bytes.clear();
        }
    }
}

impl Broker {
    fn now(&self) -> MonotonicTime {
        MonotonicTime::from_millis(self.started.elapsed().as_millis() as u64)
    }

    fn context(&self) -> Context<'_> {
        Context {
            now: self.now(),
            limits: &self.limits,
        }
    }

    /// Handles one packet. Returns `false` if the connection should be closed.
    fn on_packet(
        &self,
        client: &Arc<Client>,
        packet: Packet<'_>,
        cache: &mut MatchCache<Subscriber>,
    ) -> bool {
        let mut state = client.state.lock().unwrap();
        let ClientState {
            session, output, ..
        } = &mut *state;
        match session.handle(self.context(), Input::Packet(packet), output) {
            Output::Nothing | Output::Delivered { .. } => {}
            Output::Publish(inbound) => {
                // Unlock first: the publisher may itself be one of the subscribers.
                drop(state);
                self.route_publish(client, &inbound, cache);
            }
            Output::Subscribe(subscribe) => {
                let mut router = self.router.write().unwrap();
                let mut codes = Vec::new();
                for request in subscribe.requests.iter() {
                    let qos = request.options.qos;
                    let client = Arc::clone(client);
                    let subscribers = router.get_or_insert_with(request.filter, Vec::new);
                    subscribers.push(Subscriber { client, qos });
                    codes.push(qos as u8);
                }
                output.send(&Packet::SubAck(SubAck {
                    packet_id: subscribe.packet_id,
                    reasons: ReasonCodes::new(&codes).unwrap(),
                    diagnostics: Diagnostics::default(),
                }));
            }
            _ => return false,
        }
        true
    }

    /// Delivers a PUBLISH to all matching subscribers, then acknowledges it.
    fn route_publish(
        &self,
        publisher: &Client,
        inbound: &InboundPublish<'_>,
        cache: &mut MatchCache<Subscriber>,
    ) {
        let publish = &inbound.publish;
        let meta = MessageMeta {
            qos: publish.qos,
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        let mut properties = Vec::new();
        write_properties(&publish.properties, &mut properties);
        let message = MessageRef::new(meta, inbound.topic(), &properties, publish.payload);
        let router = self.router.read().unwrap();
        let receivers = cache.get_or_compute(&router, message.topic, |matches| {
            router.for_each_match(message.topic, |subscribers| {
                matches.extend_from_slice(subscribers);
            });
        });
        for Subscriber { client, qos } in receivers {
            let mut state = client.state.lock().unwrap();
            let state = &mut *state;
            let was_empty = state.output.bytes.is_empty();
            // `group`, `log_position` and `lease` apply only to shared subscriptions and to
            // messages from the cluster's replicated log.
            let delivery = Delivery {
                message: &message,
                qos: message.meta.qos.min(*qos),
                retain: false,
                subscription_ids: &[],
                group: None,
                log_position: None,
                lease: None,
                is_redelivery: false,
            };
            let context = self.context();
            let input = Input::Delivery(delivery);
            state.session.handle(context, input, &mut state.output);
            // If there was output already, the writer has been woken for it.
            if was_empty {
                client.wake_writer.notify_one();
            }
        }
        drop(router);
        // A QoS 1 or 2 PUBLISH has a token, which tells the session which packet to acknowledge.
        if let Some(ack_token) = inbound.ack_token {
            let mut state = publisher.state.lock().unwrap();
            let state = &mut *state;
            let result = Ok(Accepted {
                has_subscribers: true,
            });
            let input = Input::PublishResult(ack_token, result);
            state
                .session
                .handle(self.context(), input, &mut state.output);
        }
    }
}
