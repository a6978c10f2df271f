//! Tests of closing the connections and streams of MQTT over QUIC.
//!
//! Closing the control stream ends the MQTT connection. Closing a data stream normally does not. A
//! client closes a stream with `finish` (FIN), `reset` (RESET_STREAM) or `stop` (STOP_SENDING).

use std::assert_matches;
use std::io::Read;
use std::net::UdpSocket;

use quinn::{TransportConfig, VarInt};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::{QuicFixture, open_stream};
use crate::support::{
    Client, QuicClient, QuicStream, SHORT_TIMEOUT, TEST_TIMEOUT, TestCa, last_will, message,
    persistent_connect, wait_until,
};

const CLOSE_METHODS: [fn(&QuicStream); 3] =
    [QuicStream::finish, QuicStream::reset, QuicStream::stop];

/// Connects a client with a will. Returns the connection, the raw control stream and the MQTT
/// client on that stream.
fn connect_with_will(
    fixture: &QuicFixture,
    transport: TransportConfig,
) -> (QuicClient, QuicStream, Client) {
    let connection = fixture.try_open(&["mqtt"], transport).unwrap();
    let (stream, mut control) = open_stream(&connection);
    let mut connect = Connect::new(Version::V5, "with-will");
    connect.will = Some(last_will("will", QoS::AtMostOnce, b"gone"));
    control.connect(&connect);
    (connection, stream, control)
}

fn wait_for_quic_client_removal(fixture: &QuicFixture) {
    // The watcher's TCP connection remains.
    wait_until(|| fixture.broker.connection_count() <= 1);
}

#[test]
fn lost_connection_publishes_will() {
    let fixture = QuicFixture::start();
    let mut watcher = fixture.watcher();
    let (connection, _stream, _control) = connect_with_will(&fixture, TransportConfig::default());
    drop(connection);
    watcher.expect_message("will", b"gone");
    wait_for_quic_client_removal(&fixture);
    // A client that just stops sending is detected by the QUIC idle timeout.
    let mut short_idle_timeout = TransportConfig::default();
    short_idle_timeout.max_idle_timeout(Some(SHORT_TIMEOUT.try_into().unwrap()));
    let (connection, stream, control) = connect_with_will(&fixture, short_idle_timeout);
    connection.abandon();
    watcher.expect_message("will", b"gone");
    wait_for_quic_client_removal(&fixture);
    drop((stream, control));
}

#[test]
fn closing_control_stream_closes_connection() {
    let fixture = QuicFixture::start();
    let mut watcher = fixture.watcher();
    for close in CLOSE_METHODS {
        let (connection, stream, mut control) =
            connect_with_will(&fixture, TransportConfig::default());
        let mut data = connection.client_on_new_stream(Version::V5);
        data.publish(&message("a", QoS::AtLeastOnce, b"x"));
        watcher.expect_message("a", b"x");
        control.subscribe_to("b", QoS::AtMostOnce);
        close(&stream);
        // Give the broker something to write to the closed stream. The watcher receives this
        // message too, before or after the will.
        watcher.send_publish(&message("b", QoS::AtMostOnce, b"y"));
        let mut topics = [watcher.receive(), watcher.receive()].map(|received| {
            let publish = received.as_publish();
            publish.topic.to_owned()
        });
        topics.sort();
        assert_eq!(topics, ["b", "will"]);
        connection.wait_closed();
        wait_for_quic_client_removal(&fixture);
    }
}

#[test]
fn disconnect_discards_will() {
    let fixture = QuicFixture::start();
    let mut watcher = fixture.watcher();
    let (connection, _stream, control) = connect_with_will(&fixture, TransportConfig::default());
    control.disconnect();
    connection.wait_closed();
    watcher.expect_nothing_pending();
    // A PUBLISH and a DISCONNECT sent just before the end of the stream are both processed.
    let (connection, stream, mut control) = connect_with_will(&fixture, TransportConfig::default());
    control.send_publish(&message("a", QoS::AtMostOnce, b"last"));
    control.send_disconnect();
    stream.finish();
    connection.wait_closed();
    watcher.expect_message("a", b"last");
    watcher.expect_nothing_pending();
}

#[test]
fn drain_closes_all_connections_gracefully() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "staying");
    let mut data = connection.client_on_new_stream(Version::V5);
    data.subscribe_to("a", QoS::AtMostOnce);
    let without_streams = fixture.open();
    let mut publisher = fixture.tcp_client("publisher");
    publisher.publish(&message("a", QoS::AtMostOnce, &[1; 100_000]));
    publisher.expect_nothing_pending();
    // Dropping the fixture drains the broker: it shuts down gracefully.
    let drain_thread = std::thread::spawn(move || drop(fixture));
    data.expect_message("a", &[1; 100_000]);
    // The control stream ends with a DISCONNECT.
    control.expect_disconnect(ReasonCode::ServerShuttingDown);
    assert_eq!(control.stream.read(&mut [0; 10]).unwrap_or(0), 0);
    data.expect_closed();
    connection.wait_closed();
    without_streams.wait_closed();
    drop((connection, publisher));
    drain_thread.join().unwrap();
}

/// The clients migrate to a second loopback address, which only Linux has by default.
#[cfg(target_os = "linux")]
mod migration {
    use quorate_model::cluster::ban::Ban;
    use quorate_model::state::command::Command;

    use super::*;
    use crate::support::tenants::ban_subject;

    fn ban(fixture: &QuicFixture, subject: &str) {
        fixture.broker.control_plane.commit(Command::Ban {
            subject: ban_subject(subject),
            ban: Ban {
                reason: String::new(),
                until: None,
            },
        });
    }

    #[test]
    fn ban_disconnects_a_client_that_has_migrated_to_its_address() {
        let fixture = QuicFixture::start();
        let (_other, mut spared) = fixture.client(Version::V5, "staying");
        let (connection, mut control) = fixture.client(Version::V5, "moving");
        connection.migrate_to([127, 0, 0, 9].into());
        control.expect_nothing_pending();
        ban(&fixture, "address:127.0.0.9");
        control.expect_disconnect(ReasonCode::AdministrativeAction);
        spared.expect_nothing_pending();
    }

    #[test]
    fn client_that_migrates_to_a_banned_address_is_disconnected() {
        let fixture = QuicFixture::start();
        ban(&fixture, "address:127.0.0.9");
        let (other, mut spared) = fixture.client(Version::V5, "allowed");
        other.migrate_to([127, 0, 0, 8].into());
        spared.expect_nothing_pending();
        let (connection, mut control) = fixture.client(Version::V5, "moving");
        // quinn announces the move with a ping.
        connection.migrate_to([127, 0, 0, 9].into());
        control.expect_disconnect(ReasonCode::AdministrativeAction);
        spared.expect_nothing_pending();
    }

    #[test]
    fn migration_before_the_first_stream_does_not_evade_a_ban() {
        let fixture = QuicFixture::start();
        ban(&fixture, "address:127.0.0.1");
        let connection = fixture.open();
        // QUIC allows no migration until the handshake is confirmed.
        wait_until(|| connection.connection.stats().frame_rx.handshake_done > 0);
        connection.migrate_to([127, 0, 0, 9].into());
        let mut control = connection.client_on_new_stream(Version::V5);
        control.send(&Packet::Connect(Connect::new(Version::V5, "moving")));
        control.expect_refusal(ReasonCode::Banned);
    }
}

#[test]
fn stateless_reset_token_survives_a_restart_and_differs_between_nodes() {
    let mut ca = TestCa::generate();
    let mut tokens = Vec::new();
    for name in ["one", "one", "two"] {
        let fixture = QuicFixture::with_config(ca, |config| config.node_name = name.to_owned());
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        // A packet with a short header and an unknown connection ID.
        socket
            .send_to(&[0x40; 100], fixture.broker.address)
            .unwrap();
        let mut reset = [0; 100];
        let length = socket.recv(&mut reset).unwrap();
        tokens.push(reset[length - 16..length].to_vec());
        ca = fixture.ca;
    }
    assert_eq!(tokens[0], tokens[1]);
    assert_ne!(tokens[0], tokens[2]);
}

#[test]
fn takeover_sends_disconnect() {
    let fixture = QuicFixture::start();
    let (first, mut control) = fixture.client(Version::V5, "same");
    let (_second, mut other) = fixture.client(Version::V5, "same");
    control.expect_disconnect(ReasonCode::SessionTakenOver);
    first.wait_closed();
    other.expect_nothing_pending();
}

#[test]
fn takeover_closes_connection_that_does_not_read() {
    let fixture = QuicFixture::start();
    let mut small_window = TransportConfig::default();
    small_window.stream_receive_window(VarInt::from_u32(2000));
    let connection = fixture.try_open(&["mqtt"], small_window).unwrap();
    let connect = Connect::new(Version::V5, "same");
    let mut stalled = connection.connect(&connect);
    stalled.subscribe_to("a", QoS::AtMostOnce);
    let mut publisher = fixture.tcp_client("publisher");
    for _ in 0..20 {
        publisher.publish(&message("a", QoS::AtLeastOnce, &[1; 50_000]));
    }
    // The old connection never reads its DISCONNECT, so the broker closes it after a timeout.
    let (_other, mut control) = fixture.client(Version::V5, "same");
    connection.wait_closed();
    control.expect_nothing_pending();
}

#[test]
fn subscription_moves_to_control_stream_when_its_stream_closes() {
    let fixture = QuicFixture::start();
    let mut publisher = fixture.tcp_client("publisher");
    for close in CLOSE_METHODS {
        let (connection, mut control) = fixture.client(Version::V5, "subscriber");
        let (stream, mut data) = open_stream(&connection);
        data.subscribe_to("a", QoS::AtLeastOnce);
        publisher.publish(&message("a", QoS::AtLeastOnce, b"on data"));
        data.expect_and_ack("a", b"on data");
        // This round trip shows that the broker has processed the preceding PUBACK.
        data.publish(&message("b", QoS::AtLeastOnce, b"x"));
        close(&stream);
        // The broker notices the close asynchronously, and messages sent before then are lost with
        // the stream. Publish until one arrives on the control stream.
        let mut other = connection.client_on_new_stream(Version::V5);
        loop {
            publisher.publish(&message("a", QoS::AtMostOnce, b"probe"));
            other.publish(&message("b", QoS::AtLeastOnce, b"x"));
            control.send(&Packet::PingReq);
            let received = control.receive();
            if let Packet::Publish(publish) = received.packet() {
                assert_eq!(publish.payload, b"probe");
                break;
            }
        }
    }
}

#[test]
fn puback_is_sent_on_a_stream_the_client_has_finished() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "brief");
    for _ in 0..100 {
        let (stream, mut data) = open_stream(&connection);
        data.send_publish(&message("a", QoS::AtLeastOnce, b"x"));
        stream.finish();
        assert_matches!(data.receive().packet(), Packet::PubAck(_));
        data.expect_closed();
    }
    control.expect_nothing_pending();
}

#[test]
fn partial_packet_is_discarded_with_its_stream() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "brief");
    for close in [QuicStream::finish, QuicStream::reset] {
        let (stream, mut data) = open_stream(&connection);
        data.publish(&message("a", QoS::AtLeastOnce, b"x"));
        // The start of a PUBLISH.
        data.send_bytes(&[0x30, 9, 0, 1, b'a']);
        close(&stream);
        data.expect_closed();
        control.expect_nothing_pending();
    }
}

#[test]
fn stopping_stream_with_unacked_message_forces_reconnect() {
    let fixture = QuicFixture::start();
    let connection = fixture.open();
    let connect = persistent_connect(Version::V5, "stopping");
    let mut control = connection.connect(&connect);
    let (stream, mut data) = open_stream(&connection);
    data.subscribe_to("a", QoS::AtLeastOnce);
    let mut publisher = fixture.tcp_client("publisher");
    publisher.publish(&message("a", QoS::AtLeastOnce, b"once"));
    data.expect_message("a", b"once");
    // The unacknowledged message may have been lost with the stream. MQTT resends only after a
    // reconnect, so the broker disconnects the client.
    stream.stop();
    control.expect_disconnect(ReasonCode::ProtocolError);
    let reconnected = fixture.open();
    let mut control = reconnected.connect(&connect);
    control.expect_and_ack("a", b"once");
}
