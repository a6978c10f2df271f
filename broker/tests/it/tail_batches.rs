//! Tests of a batch from the tail of the message log, or a replay, that exceeds one turn's budget.
//!
//! The broker has no threads here. It runs a turn whenever a client waits for input, so that a test
//! can act between two parts of a batch.

use std::io::{self, ErrorKind, Read, Write};
use std::num::{NonZeroU16, NonZeroU32};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate_broker::SteppedBroker;
use quorate_model::ids::Timestamp;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::{
    Client, LocalControlPlane, TEST_TIMEOUT, TestBroker, persistent_connect, retained_message,
    tenants,
};

/// Together, these make three and a half times as many deliveries as one turn allows.
const SUBSCRIBERS: usize = 128;
const MESSAGES: u16 = 3_584;

/// A client's socket that runs the broker instead of blocking.
struct SteppingStream {
    socket: UnixStream,
    broker: Arc<Mutex<SteppedBroker>>,
}

impl Read for SteppingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match self.socket.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    assert!(Instant::now() < deadline, "the broker sent nothing");
                    self.broker.lock().unwrap().turn(0)?;
                }
                result => return result,
            }
        }
    }
}

impl Write for SteppingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match self.socket.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    assert!(Instant::now() < deadline, "the broker read nothing");
                    self.broker.lock().unwrap().turn(0)?;
                }
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

struct Fixture {
    broker: Arc<Mutex<SteppedBroker>>,
    control_plane: Arc<LocalControlPlane>,
}

impl Fixture {
    fn start() -> Self {
        let mut config = TestBroker::default_config();
        config.broker.threads = NonZeroU16::new(1);
        tenants::move_listeners(&mut config);
        let control_plane = Arc::new(LocalControlPlane::new());
        control_plane.enable_message_log();
        let peers = control_plane.peers.clone();
        let wall_clock = || Timestamp::new(1_000);
        let broker = SteppedBroker::start(config, control_plane.clone(), peers, wall_clock);
        tenants::create_under_test(&control_plane);
        Self {
            broker: Arc::new(Mutex::new(broker.unwrap())),
            control_plane,
        }
    }

    fn connect(&self, id: &str) -> Client {
        self.connect_with(&persistent_connect(Version::V5, id))
    }

    fn connect_with(&self, connect: &Connect<'_>) -> Client {
        let (socket, broker_end) = UnixStream::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        self.broker
            .lock()
            .unwrap()
            .accept(0, broker_end, None)
            .unwrap();
        let broker = Arc::clone(&self.broker);
        let stream = Box::new(SteppingStream { socket, broker });
        let mut client = Client::from_stream(stream, Version::V5);
        client.connect(connect);
        client
    }

    fn subscriber(&self, id: &str, filter: &str) -> Client {
        let mut client = self.connect(id);
        client.subscribe_to(filter, QoS::AtLeastOnce);
        client
    }

    /// Disconnects the client, and returns how many messages follow its committed cursor.
    fn disconnect(&self, client: Client, id: &str) -> u64 {
        client.disconnect();
        // The last commands may wait for the result of an earlier proposal.
        for _ in 0..4 {
            self.broker.lock().unwrap().turn(0).unwrap();
        }
        self.control_plane.wait_for_offline_session(id).lag
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn tail_batch_that_spans_turns_keeps_its_order_and_the_cursors() {
    let fixture = Fixture::start();
    let mut quiet = fixture.subscriber("quiet", "quiet");
    let mut busy: Vec<Client> = (0..SUBSCRIBERS)
        .map(|id| fixture.subscriber(&id.to_string(), "busy"))
        .collect();
    // These messages take every session to the tail.
    fixture
        .control_plane
        .append(&["quiet", "busy"].map(|topic| (topic, b"join".as_slice())));
    quiet.expect_and_ack("quiet", b"join");
    for client in &mut busy {
        client.expect_and_ack("busy", b"join");
    }

    let payloads: Vec<[u8; 2]> = (0..MESSAGES).map(u16::to_be_bytes).collect();
    let mut batch = vec![("quiet", b"first".as_slice())];
    batch.extend(payloads.iter().map(|payload| ("busy", payload.as_slice())));
    batch.push(("quiet", b"last".as_slice()));
    fixture.control_plane.append(&batch);

    // This client leaves between two parts of the batch. Its cursor must be at that point, so that
    // it neither gets the first message again nor misses the last.
    quiet.expect_and_ack("quiet", b"first");
    let lag = fixture.disconnect(quiet, "quiet");
    assert!((2..u64::from(MESSAGES)).contains(&lag), "{lag}");
    let mut quiet = fixture.connect("quiet");
    quiet.expect_and_ack("quiet", b"last");
    quiet.expect_nothing_pending();

    let mut first = busy.swap_remove(0);
    for payload in &payloads {
        first.expect_and_ack("busy", payload);
    }
    first.expect_nothing_pending();
    assert_eq!(fixture.disconnect(first, "0"), 0);
    // A client that has acknowledged nothing keeps all of its messages.
    let lag = fixture.disconnect(busy.swap_remove(1), "1");
    assert!(lag > u64::from(MESSAGES), "{lag}");
}

#[test]
fn replay_of_messages_that_are_too_large_to_send_takes_several_turns() {
    let fixture = Fixture::start();
    let mut client = fixture.connect_with(&Connect {
        maximum_packet_size: NonZeroU32::new(1_024),
        ..Connect::new(Version::V5, "client")
    });
    let payload = vec![7; 900_000];
    for topic in (0..16).map(|number| format!("a/a/a/{number}")) {
        client.publish(&retained_message(&topic, QoS::AtLeastOnce, &payload));
    }
    client.publish(&retained_message("z", QoS::AtLeastOnce, b"last"));
    let filters = "+/+/+/+ +/+/a/+ +/a/+/+ +/a/a/+ a/+/+/+ a/+/a/+ a/a/+/+ a/a/a/+ z".split(' ');
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    client.subscribe(&Vec::from_iter(filters.map(|filter| (filter, options))));
    client.expect_nothing_pending();
    client.expect_message("z", b"last");
}
