//! The link and the source against a scripted broker.

use std::num::NonZeroU32;
use std::time::Duration;

use futures::FutureExt;
use quorate_model::ids::Offset;
use quorate_model::object::{ConnectorSpec, Options};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::frame::{Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{Acknowledgement, ConnAck, Disconnect, Packet};
use quorate_mqtt::reason::ReasonCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{self, Instant};

use super::link::{Link, Outgoing};
use super::*;
use crate::contract::{Fault, Incoming, Outcome};
use crate::settings::Context;
use crate::sockets::Sockets;
use crate::tenancy::Tenancy;

enum Response {
    Ack(ReasonCode),
    Disconnect(ReasonCode),
    Close,
}

const ACCEPT: Response = Response::Ack(ReasonCode::Success);

/// `script` responds to the message with the given number.
async fn link(version: Version, mut script: impl FnMut(u8) -> Response + Send + 'static) -> Link {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialer = Dialer {
        endpoint: Endpoint {
            host: "127.0.0.1".into(),
            port: listener.local_addr().unwrap().port(),
            tls: None,
        },
        reach: Reach::Any,
        version,
        client_id: "bridge".into(),
        username: None,
        password: None,
        cluster_id: "edge".into(),
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            serve(stream, version, &mut script).await;
        }
    });
    let link = Link::spawn(dialer, Sockets::new(1), 1_024);
    link.connect().await.unwrap();
    link
}

/// Discards the unwritten acknowledgements when it ends the connection.
async fn serve(mut stream: TcpStream, version: Version, script: &mut impl FnMut(u8) -> Response) {
    stream.set_nodelay(true).unwrap();
    let mut input = Vec::with_capacity(1 << 16);
    while let Ok(1..) = stream.read_buf(&mut input).await {
        let mut output = Vec::new();
        while let Split::Complete { frame, len } = split(&input, 1 << 16).unwrap() {
            let response = match decode(version, frame).unwrap() {
                Packet::Publish(publish) => match script(publish.payload[0]) {
                    Response::Ack(reason) => {
                        Packet::PubAck(Acknowledgement::new(publish.packet_id.unwrap(), reason))
                    }
                    Response::Disconnect(reason) => {
                        output.clear();
                        encode(
                            version,
                            &Packet::Disconnect(Disconnect::new(reason)),
                            &mut output,
                        );
                        return stream.write_all(&output).await.unwrap();
                    }
                    Response::Close => return,
                },
                Packet::Connect(connect) if version.is_v5() => {
                    let limit = connect.maximum_packet_size.unwrap().get();
                    assert!(limit <= 128 << 10, "a sink accepts large packets");
                    Packet::ConnAck(ConnAck::new(ReasonCode::Success))
                }
                _ => Packet::ConnAck(ConnAck::new(ReasonCode::Success)),
            };
            encode(version, &response, &mut output);
            input.drain(..len);
        }
        stream.write_all(&output).await.unwrap();
    }
}

/// Returns the undelivered numbers, and the faults. A number's last digit is its publisher.
async fn request(link: &Link, numbers: impl IntoIterator<Item = u8>) -> (Vec<u8>, Vec<Fault>) {
    let numbers: Vec<u8> = numbers.into_iter().collect();
    let messages: Vec<Outgoing> = numbers.iter().copied().map(message).collect();
    let mut replies = link.submit(link.peer(), messages).await;
    let mut undelivered = numbers.clone();
    let mut faults = Vec::new();
    while let Some(reply) = replies.recv().await {
        match reply {
            Ok((index, Outcome::Delivered)) => undelivered.retain(|other| *other != numbers[index]),
            Ok(_) => faults.push(Fault::Rejected),
            Err(error) => faults.push(error.fault),
        }
    }
    (undelivered, faults)
}

fn message(number: u8) -> Outgoing {
    Outgoing {
        publisher: u64::from(number % 10),
        offset: Offset::new(number.into()),
        topic: "t".into(),
        payload: vec![number],
        properties: Vec::new(),
        retain: false,
        expires: None,
    }
}

#[tokio::test]
async fn disconnect_without_a_reason_fails_only_the_publisher_that_causes_it() {
    let mut seen = Vec::new();
    let script = move |number| {
        assert_ne!(number, 47, "it has overtaken its predecessor");
        assert!(
            number < 200 || !seen.contains(&number),
            "a retry was not isolated"
        );
        seen.push(number);
        if number == 37 {
            Response::Close
        } else {
            ACCEPT
        }
    };
    let link = link(Version::V3_1_1, script).await;
    let (guilty, innocent) = tokio::join!(request(&link, 0..50), request(&link, 100..105));
    assert_eq!(guilty, (vec![37, 47], vec![Fault::Ambiguous]));
    assert_eq!(innocent, (vec![], vec![]));
    assert_eq!(request(&link, [200, 37, 47, 201]).await, guilty);
}

#[tokio::test]
async fn reason_of_a_disconnect_applies_only_to_the_message_that_causes_it() {
    let script = |number| match number {
        17 => Response::Disconnect(ReasonCode::PacketTooLarge),
        _ => ACCEPT,
    };
    let link = link(Version::V5, script).await;
    assert_eq!(
        request(&link, 0..50).await,
        (vec![17], vec![Fault::Rejected])
    );
}

#[tokio::test]
async fn dropped_link_or_expired_login_blames_no_message() {
    let mut count = 0;
    let script = move |_| {
        count += 1;
        match count {
            1 => Response::Disconnect(ReasonCode::NotAuthorized),
            3 => Response::Disconnect(ReasonCode::ServerShuttingDown),
            20 => Response::Close,
            _ => ACCEPT,
        }
    };
    let link = link(Version::V5, script).await;
    assert_eq!(request(&link, [0]).await, (vec![], vec![]));
    assert_eq!(
        request(&link, [1]).await,
        (vec![1], vec![Fault::Unavailable])
    );
    assert_eq!(request(&link, 1..50).await, (vec![], vec![]));
}

#[tokio::test]
async fn temporary_refusal_leaves_the_publishers_later_messages_unsettled() {
    let script = |number| match number {
        3 => Response::Ack(ReasonCode::QuotaExceeded),
        4 => Response::Ack(ReasonCode::NotAuthorized),
        _ => ACCEPT,
    };
    let link = link(Version::V5, script).await;
    let faults = vec![Fault::Overloaded, Fault::Rejected];
    assert_eq!(request(&link, 0..20).await, (vec![3, 4, 13], faults));
}

#[tokio::test]
async fn puback_with_a_nonstandard_reason_fails_only_its_message() {
    let script = |number| match number {
        3 => Response::Ack(ReasonCode::PacketTooLarge),
        5 => Response::Ack(ReasonCode::AdministrativeAction),
        _ => ACCEPT,
    };
    let link = link(Version::V5, script).await;
    let faults = vec![Fault::Rejected, Fault::Ambiguous];
    assert_eq!(request(&link, 0..20).await, (vec![3, 5, 15], faults));
}

/// A QoS 1 PUBLISH of MQTT 5, whose fields are not validated.
fn raw_publish(id: u8, topic: &[u8], properties: &[u8], payload: &[u8]) -> Vec<u8> {
    let topic_length = [0, topic.len() as u8];
    let id_and_length = [0, id, properties.len() as u8];
    let fields: [&[u8]; 5] = [&topic_length, topic, &id_and_length, properties, payload];
    let mut remaining: usize = fields.iter().map(|field| field.len()).sum();
    let mut packet = vec![0x32];
    while remaining >= 0x80 {
        packet.push(remaining as u8 | 0x80);
        remaining >>= 7;
    }
    packet.push(remaining as u8);
    for field in fields {
        packet.extend_from_slice(field);
    }
    packet
}

#[tokio::test]
async fn invalid_or_oversized_publish_becomes_a_dead_letter_and_is_then_acknowledged() {
    const VALID: &[u8] = b"\x26\0\x01k\0\x01v";
    let bad_properties: [&[u8]; 7] = [
        b"\x08\0\0",
        b"\x08\0\x01#",
        b"\x01\x02",
        b"\x03\0\x01\0",
        b"\x26\0\x01\xff\0\x01v",
        b"\x02\0\0\0\x09\x02\0\0\0\x09",
        b"\x11\0\0\0\x09",
    ];
    let bad_topics: [&[u8]; 4] = [b"", b"t/#", b"t/\xff", b"t/\0"];
    let mut output = Vec::new();
    let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
    encode(Version::V5, &connack, &mut output);
    for (id, bad) in (1..).zip(bad_properties) {
        output.extend(raw_publish(id, b"t", &[bad, VALID].concat(), b"x"));
    }
    for (id, topic) in (8..).zip(bad_topics) {
        output.extend(raw_publish(id, topic, VALID, b"x"));
    }
    let oversized = vec![0; quorate_client::MAX_PACKET_BYTES];
    output.extend(raw_publish(12, b"t", VALID, &oversized));
    output.extend(raw_publish(13, b"t", VALID, b"good"));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = ConnectorSpec {
        url: format!("mqtt://{}", listener.local_addr().unwrap()),
        ..ConnectorSpec::default()
    };
    let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(1));
    let topics = [TopicFilter::new("#").unwrap()];
    let settings = Settings::new(&spec, &Options::default(), &topics, context).unwrap();
    let broker = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&output).await.unwrap();
        let mut input = Vec::new();
        let mut acknowledged = Vec::new();
        loop {
            while let Split::Complete { frame, len } = split(&input, 1 << 16).unwrap() {
                match decode(Version::V5, frame).unwrap() {
                    Packet::PubAck(ack) => acknowledged.push(ack.packet_id.get()),
                    Packet::Disconnect(_) => return acknowledged,
                    _ => {}
                }
                input.drain(..len);
            }
            assert_ne!(stream.read_buf(&mut input).await.unwrap(), 0);
        }
    });
    let opening = open_source(&settings, String::new()).unwrap();
    let mut source = opening.await.unwrap();
    let mut batch = Vec::new();
    while batch.len() < 13 {
        // Does not wait while messages are unacknowledged.
        batch = source.receive().await.unwrap();
        tokio::task::yield_now().await;
    }

    for (id, incoming) in (1..).zip(&batch[..12]) {
        let Incoming::Invalid { reason, message } = incoming else {
            panic!("message {id} is no dead letter");
        };
        // A retry publishes only those that have a topic.
        assert_eq!(message.topic, if id <= 7 { "t" } else { "" }, "{reason}");
        assert!(message.properties.starts_with(VALID), "{reason}");
        if id == 12 {
            assert!(reason.contains("exceeds the limit"), "{reason}");
            assert!(message.payload.len() <= 1 << 20);
        } else {
            assert_eq!(message.payload, b"x");
        }
    }
    assert!(matches!(&batch[12], Incoming::Message(good) if good.payload == b"good"));

    // The last two have not been stored.
    source.acknowledge(11);
    source.close(false).await.unwrap();
    assert_eq!(broker.await.unwrap(), Vec::from_iter(1..=11_u16));
}

#[tokio::test]
async fn source_declares_only_a_valid_payload_as_utf8() {
    const DECLARED_UTF8: &[u8] = b"\x01\x01";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = ConnectorSpec {
        url: format!("mqtt://{}", listener.local_addr().unwrap()),
        ..ConnectorSpec::default()
    };
    let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(1));
    let topics = [TopicFilter::new("t").unwrap()];
    let settings = Settings::new(&spec, &Options::default(), &topics, context).unwrap();
    let accept = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
        let mut output = Vec::new();
        encode(Version::V5, &connack, &mut output);
        output.extend(raw_publish(1, b"t", DECLARED_UTF8, b"text"));
        output.extend(raw_publish(2, b"t", DECLARED_UTF8, b"\xff"));
        stream.write_all(&output).await.unwrap();
        stream
    };
    let (source, _stream) = tokio::join!(open_source(&settings, String::new()).unwrap(), accept);
    let mut source = source.unwrap();
    let mut batch = Vec::new();
    while batch.len() < 2 {
        batch = source.receive().await.unwrap();
        tokio::task::yield_now().await;
    }

    let [Incoming::Message(text), Incoming::Message(binary)] = &batch[..] else {
        panic!("a message would not be published");
    };
    assert!(text.properties.starts_with(DECLARED_UTF8));
    assert!(!binary.properties.starts_with(DECLARED_UTF8));
    assert_eq!(binary.payload, b"\xff");
}

#[tokio::test]
async fn source_reports_a_silent_broker_and_keeps_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = ConnectorSpec {
        url: format!("mqtt://{}", listener.local_addr().unwrap()),
        ..ConnectorSpec::default()
    };
    // A connection test awaits no SUBACK.
    let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(1));
    let topics = [TopicFilter::new("t").unwrap()];
    let settings = Settings::new(&spec, &Options::default(), &topics, context).unwrap();
    let accept = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
        let mut output = Vec::new();
        encode(Version::V5, &connack, &mut output);
        stream.write_all(&output).await.unwrap();
        stream
    };
    let (source, mut stream) = tokio::join!(open_source(&settings, String::new()).unwrap(), accept);
    let mut source = source.unwrap();

    time::pause();
    let start = Instant::now();
    assert!(source.receive().await.unwrap().is_empty());
    assert!(source.partial_outage().is_some());
    assert!(start.elapsed() < Duration::from_secs(16));

    time::resume();
    let mut output = Vec::new();
    encode(Version::V5, &Packet::PingResp, &mut output);
    stream.write_all(&output).await.unwrap();
    assert!(source.receive().await.unwrap().is_empty());
    assert!(source.partial_outage().is_none());
}

#[tokio::test]
async fn source_receives_a_slow_message_that_precedes_the_suback() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = ConnectorSpec {
        url: format!("mqtt://{}", listener.local_addr().unwrap()),
        ..ConnectorSpec::default()
    };
    let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(1));
    let topics = [TopicFilter::new("t").unwrap()];
    let settings = Settings::new(&spec, &Options::default(), &topics, context).unwrap();
    let accept = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
        let mut output = Vec::new();
        encode(Version::V5, &connack, &mut output);
        stream.write_all(&output).await.unwrap();
        stream
    };
    let (source, mut stream) = tokio::join!(open_source(&settings, String::new()).unwrap(), accept);
    let mut source = source.unwrap();

    time::pause();
    let packet = raw_publish(1, b"t", b"", &[0; 10_000]);
    let send = async {
        for chunk in packet.chunks(100) {
            stream.write_all(chunk).await.unwrap();
            time::sleep(Duration::from_secs(1)).await;
        }
    };
    let receive = async {
        // The worker's default timeout.
        let started = time::timeout(Duration::from_secs(30), source.start()).await;
        started.unwrap().unwrap();
        source.receive().await.unwrap()
    };
    let ((), batch) = tokio::join!(send, receive);
    assert!(matches!(&batch[..], [Incoming::Message(message)] if message.payload.len() == 10_000));

    // The SUBACK is still due.
    source.acknowledge(1);
    let error = loop {
        if let Err(error) = source.receive().await {
            break error;
        }
    };
    assert!(error.reason.contains("acknowledgement"), "{error:?}");
}

#[tokio::test]
async fn flood_of_small_packets_lets_other_connectors_run() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint {
        host: "127.0.0.1".into(),
        port: listener.local_addr().unwrap().port(),
        tls: None,
    };
    let mut output = Vec::new();
    let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
    encode(Version::V5, &connack, &mut output);
    for _ in 0..12_000 {
        encode(Version::V5, &Packet::PingResp, &mut output);
    }
    output.extend(raw_publish(1, b"t", b"", b"x"));
    let accept = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&output).await.unwrap();
        stream
    };
    let opening = Connection::open(&endpoint, Connect::new(Version::V5, "bridge"));
    let (connection, _stream) = tokio::join!(opening, accept);
    let mut connection = connection.unwrap();

    let receiving = async { while connection.next().await.unwrap().is_none() {} };
    assert!(receiving.now_or_never().is_none(), "it has never yielded");
    // The cancellation has not lost the message.
    while connection.next().await.unwrap().is_none() {}
}

/// Returns a client, and its broker's side of the connection.
async fn connected(connect: Connect<'_>) -> (Connection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint {
        host: "127.0.0.1".into(),
        port: listener.local_addr().unwrap().port(),
        tls: None,
    };
    let (connection, stream) = tokio::join!(Connection::open(&endpoint, connect), admit(&listener));
    (connection.unwrap(), stream)
}

async fn admit(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    let connack = Packet::ConnAck(ConnAck::new(ReasonCode::Success));
    let mut output = Vec::new();
    encode(Version::V5, &connack, &mut output);
    stream.write_all(&output).await.unwrap();
    stream
}

async fn next_message(connection: &mut Connection) -> Result<quorate_client::Message, Error> {
    loop {
        if let Some(message) = connection.next().await? {
            return Ok(message);
        }
    }
}

#[tokio::test]
async fn client_keeps_no_more_of_a_packet_than_its_limit() {
    let connect = Connect {
        maximum_packet_size: NonZeroU32::new(128 << 10),
        ..Connect::new(Version::V5, "bridge")
    };
    let (mut connection, mut stream) = connected(connect).await;
    let mut output = raw_publish(1, b"large", b"", &vec![0; 200 << 10]);
    output.extend(raw_publish(2, b"small", b"", b"x"));
    let (written, large) = tokio::join!(stream.write_all(&output), next_message(&mut connection));
    written.unwrap();
    let large = large.unwrap();
    assert_eq!(large.topic, "large");
    assert!(large.damage.is_some() && large.payload.len() <= 128 << 10);
    assert_eq!(next_message(&mut connection).await.unwrap().topic, "small");
}

#[tokio::test]
async fn client_stops_reading_from_a_broker_that_reads_no_acknowledgements() {
    let (mut connection, mut stream) = connected(Connect::new(Version::V5, "bridge")).await;
    let packet = raw_publish(1, b"t", b"", b"x");
    stream.write_all(&packet).await.unwrap();
    let message = next_message(&mut connection).await.unwrap();
    // Twice what the kernel buffers.
    for _ in 0..(2 << 20) {
        connection.acknowledge(&message);
    }
    stream.write_all(&packet).await.unwrap();

    time::pause();
    let result = next_message(&mut connection).await;
    assert!(matches!(result, Err(Error::TimedOut(_))), "{result:?}");
}

#[tokio::test]
async fn source_reads_a_large_message_only_once_the_budget_has_room() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = ConnectorSpec {
        url: format!("mqtt://{}", listener.local_addr().unwrap()),
        ..ConnectorSpec::default()
    };
    let sockets = Sockets::new(1);
    let mut other = sockets.receive_buffer();
    assert!(other.resize(128 << 20));
    let context = Context::for_connection_test(Tenancy::of_default(), sockets.clone());
    let topics = [TopicFilter::new("t").unwrap()];
    let settings = Settings::new(&spec, &Options::default(), &topics, context).unwrap();
    let opening = open_source(&settings, String::new()).unwrap();
    let (source, mut stream) = tokio::join!(opening, admit(&listener));
    let mut source = source.unwrap();
    let large = raw_publish(2, b"t", b"", &vec![0; 2 << 20]);
    let (head, rest) = large.split_at(100);
    let first = [raw_publish(1, b"t", b"", b"small").as_slice(), head].concat();
    stream.write_all(&first).await.unwrap();
    assert_eq!(source.receive().await.unwrap().len(), 1);
    source.acknowledge(1);

    time::pause();
    assert!(source.receive().await.unwrap().is_empty());
    assert!(source.partial_outage().unwrap().reason.contains("memory"));

    time::resume();
    drop(other);
    let receive = async {
        loop {
            if let Some(incoming) = source.receive().await.unwrap().pop() {
                break incoming;
            }
        }
    };
    let (written, incoming) = tokio::join!(stream.write_all(rest), receive);
    written.unwrap();
    assert!(matches!(incoming, Incoming::Message(message) if message.payload.len() == 2 << 20));

    // The message is charged until the source asks for the next batch.
    assert!(!sockets.receive_buffer().resize(128 << 20));
    source.acknowledge(1);
    assert!(source.receive().now_or_never().is_none());
    assert!(sockets.receive_buffer().resize(128 << 20));
}
