//! Tests of an MQTT-over-QUIC listener's resource limits: the timeout for CONNECT, connection and
//! stream counts, rates and output buffering.

use std::io::Read;
use std::net::UdpSocket;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quinn::{TransportConfig, VarInt};
use quorate_conf::{ByteSize, HumanDuration};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::{QuicFixture, open_stream};
use crate::support::{
    Client, SHORT_TIMEOUT, TEST_TIMEOUT, TestCa, encode_packet, message, wait_until,
};

#[test]
fn connection_without_connect_times_out() {
    let timeout = SHORT_TIMEOUT;
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.first_packet_timeout = HumanDuration::new(timeout);
    });
    let start = Instant::now();
    // Three connections: without a stream, with an empty stream, and with a partial CONNECT.
    let silent = fixture.open();
    let idle = fixture.open();
    let mut empty_stream = idle.client_on_new_stream(Version::V5);
    empty_stream.send_bytes(&[]);
    let stalled = fixture.open();
    let mut partial_stream = stalled.client_on_new_stream(Version::V5);
    partial_stream.send_bytes(&[0x10, 20, 0, 4]);
    for connection in [silent, idle, stalled] {
        connection.wait_closed();
        assert!(start.elapsed() >= timeout);
    }
    wait_until(|| fixture.broker.connection_count() == 0);
    // The timeout does not apply after CONNECT.
    let (_connection, mut client) = fixture.client(Version::V5, "quiet");
    std::thread::sleep(timeout + Duration::from_millis(500));
    client.expect_nothing_pending();
}

#[test]
fn idle_client_outlives_its_own_quic_idle_timeout() {
    let fixture = QuicFixture::start();
    let idle_timeout = Duration::from_secs(8);
    let mut transport = TransportConfig::default();
    transport.max_idle_timeout(Some(idle_timeout.try_into().unwrap()));
    let hasty = fixture.try_open(&["mqtt"], transport).unwrap();
    let mut client = hasty.connect(&Connect::new(Version::V5, "hasty"));
    // This one has quinn's default of 30 seconds.
    let (patient, _control) = fixture.client(Version::V5, "patient");
    std::thread::sleep(idle_timeout + Duration::from_secs(2));
    // The broker pings with a MAX_DATA frame.
    assert_eq!(patient.connection.stats().frame_rx.max_data, 0);
    client.expect_nothing_pending();
}

#[test]
fn partial_packets_on_data_streams_count_towards_a_limit() {
    let fixture = QuicFixture::with_config(TestCa::generate(), |config| {
        config.mqtt.max_partial_packet_bytes = ByteSize::new(100_000);
    });
    let payload = vec![1; 70_000];
    let publish = Packet::Publish(message("a", QoS::AtMostOnce, &payload));
    let packet = encode_packet(Version::V5, &publish);
    let (connection, _control) = fixture.client(Version::V5, "hoarding");
    let mut streams = [(); 3].map(|()| connection.client_on_new_stream(Version::V5));
    for stream in &mut streams {
        stream.send_bytes(&packet[..60_000]);
    }
    let reason = connection.wait_closed();
    assert!(reason.contains("max_partial_packet_bytes"), "{reason}");
    wait_until(|| fixture.broker.connection_count() == 0);
}

#[test]
fn idle_connections_do_not_block_new_clients() {
    let fixture = QuicFixture::start();
    // Enough to make the listener require address validation (QUIC Retry) from later clients.
    let silent: Vec<_> = (0..100).map(|_| fixture.open()).collect();
    let (_connection, mut client) = fixture.client(Version::V5, "active");
    client.expect_nothing_pending();
    // Only the connection that sent CONNECT is counted.
    assert_eq!(fixture.broker.connection_count(), 1);
    // Close the connections in parallel, because each close waits out the QUIC draining period.
    std::thread::scope(|scope| {
        for connection in silent {
            scope.spawn(move || drop(connection));
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
fn flood_of_stray_datagrams_is_not_read_and_its_address_can_still_connect() {
    let fixture = QuicFixture::start();
    let (_connection, mut client) = fixture.client(Version::V5, "old");
    let flood = UdpSocket::bind("127.0.0.1:0").unwrap();
    flood.connect(fixture.broker.address).unwrap();
    flood.set_nonblocking(true).unwrap();
    // A listener responds to an unknown QUIC version, if it reads the datagram.
    let mut unknown_version = [0; 1_200];
    unknown_version[..2].copy_from_slice(&[0xc0, 0x7a]);
    let is_read = |client: &mut Client| {
        flood.send(&unknown_version).unwrap();
        client.expect_nothing_pending();
        flood.recv(&mut [0; 1_200]).is_ok()
    };
    assert!(is_read(&mut client));
    wait_until(|| {
        for _ in 0..20 {
            for _ in 0..100 {
                flood.send(&[0xff; 20]).unwrap();
            }
            client.expect_nothing_pending();
        }
        !is_read(&mut client)
    });
    let (_connection, mut client) = fixture.client(Version::V5, "new");
    client.publish(&message("a", QoS::AtLeastOnce, b"x"));
}

#[test]
fn max_connections_is_enforced() {
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.max_connections = NonZeroU32::new(2).unwrap();
    });
    let first = fixture.client(Version::V5, "one");
    let second = fixture.client(Version::V5, "two");
    // These fill the reserve for logins. 0x10 is the first byte of a CONNECT.
    let mut reserve = [(); 4].map(|()| {
        let connection = fixture.open();
        let (_, client) = open_stream(&connection);
        (connection, client)
    });
    for (_, client) in &mut reserve {
        client.send_bytes(&[0x10]);
    }
    let refusal = fixture.try_open(&["mqtt"], TransportConfig::default());
    let refusal = refusal.err().expect("further connection should be refused");
    assert!(refusal.contains("refused"), "{refusal}");
    drop(reserve);
    // The broker notices closed connections asynchronously.
    wait_until(|| fixture.broker.connection_count() == 2);
    let try_log_in = || {
        let connection = fixture
            .try_open(&["mqtt"], TransportConfig::default())
            .ok()?;
        let (_, mut client) = open_stream(&connection);
        client.send(&Packet::Connect(Connect::new(Version::V5, "three")));
        let connack = client.try_receive()?;
        let reason = connack.as_connack().reason;
        Some(reason)
    };
    wait_until(|| try_log_in() == Some(ReasonCode::ServerBusy));
    drop(second);
    wait_until(|| try_log_in().is_some_and(|reason| !reason.is_error()));
    drop(first);
}

#[test]
fn connect_rate_is_limited() {
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.max_connect_rate = NonZeroU32::new(10);
    });
    let start = Instant::now();
    for number in 0..25 {
        fixture.client(Version::V5, &format!("client-{number}"));
    }
    // The first 10 connections pass as a burst; the other 15 take 1.5 seconds.
    assert!(start.elapsed() >= Duration::from_millis(1400));
}

#[test]
fn quic_attempts_from_unproved_addresses_do_not_use_up_the_connect_rate() {
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.max_connect_rate = Some(NonZeroU32::MIN);
    });
    let host = fixture.open();
    // Imitates a forged address: the flood is relayed from a socket that never answers a Retry.
    let [trap, forger] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    trap.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    // In order of arrival, these would take 60 s.
    let _flood = host.start_failing_handshakes(trap.local_addr().unwrap(), 60);
    let mut buffer = [0; 2_048];
    for _ in 0..60 {
        let length = trap.recv(&mut buffer).unwrap();
        forger
            .send_to(&buffer[..length], fixture.broker.address)
            .unwrap();
    }
    fixture.client(Version::V5, "bystander");
}

/// The host has a second loopback address, which only Linux has by default.
#[cfg(target_os = "linux")]
#[test]
fn failing_quic_handshakes_do_not_use_up_the_connect_rate() {
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.max_connect_rate = NonZeroU32::new(2);
    });
    let (host, _control) = fixture.client(Version::V5, "host");
    host.migrate_to([127, 0, 0, 2].into());
    // In order of arrival, these would take 50 s.
    let _flood = host.start_failing_handshakes(fixture.broker.address, 100);
    fixture.client(Version::V5, "bystander");
}

#[test]
fn message_rate_limit_spans_all_streams() {
    let fixture = QuicFixture::with_listener_config(|listener| {
        listener.max_messages_rate = NonZeroU32::new(50);
    });
    let (connection, mut control) = fixture.client(Version::V5, "eager");
    let mut data = connection.client_on_new_stream(Version::V5);
    let start = Instant::now();
    for _ in 0..60 {
        control.publish(&message("a", QoS::AtLeastOnce, b"x"));
        data.publish(&message("a", QoS::AtLeastOnce, b"x"));
    }
    // The first 50 of the 120 messages pass as a burst; the other 70 take 1.4 seconds.
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_millis(1300), "{elapsed:?}");
}

#[test]
fn concurrent_streams_are_limited() {
    let fixture = QuicFixture::start();
    let (connection, mut control) = fixture.client(Version::V5, "many");
    // Together with the control stream, these reach the limit of 64 streams.
    let mut streams: Vec<_> = (0..63).map(|_| connection.open_stream()).collect();
    assert!(connection.try_open_stream().is_none());
    // Finishing streams allows new ones. Stream credit is returned in batches, so finish several.
    for stream in streams.drain(..16) {
        stream.finish();
    }
    connection
        .client_on_new_stream(Version::V5)
        .publish(&message("a", QoS::AtLeastOnce, b"x"));
    control.expect_nothing_pending();
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn output_for_unread_streams_is_bounded() {
    let fixture = QuicFixture::start();
    let mut transport = TransportConfig::default();
    transport.stream_receive_window(VarInt::from_u32(16 * 1024));
    // This connection is silent while the other publishes, which can outlast the idle timeout.
    transport.keep_alive_interval(Some(Duration::from_secs(1)));
    let connection = fixture.try_open(&["mqtt"], transport).unwrap();
    let mut control = connection.connect(&Connect::new(Version::V5, "stalled"));
    let streams: Vec<_> = (0..30).map(|_| connection.open_stream()).collect();
    for (number, stream) in streams.iter().enumerate() {
        let mut data = Client::from_stream(Box::new(stream.clone()), Version::V5);
        data.subscribe_to(&format!("topic/{number}"), QoS::AtMostOnce);
    }
    let (_other, mut publisher) = fixture.client(Version::V5, "publisher");
    let payload = [7; 20_000];
    for _ in 0..100 {
        for number in 0..streams.len() {
            let topic = format!("topic/{number}");
            publisher.publish(&message(&topic, QoS::AtLeastOnce, &payload));
        }
    }
    // Now read everything, to measure how much the broker had buffered.
    let buffered_bytes = Arc::new(AtomicUsize::new(0));
    let readers: Vec<_> = streams
        .into_iter()
        .map(|mut stream| {
            let buffered_bytes = Arc::clone(&buffered_bytes);
            std::thread::spawn(move || {
                let mut buffer = [0; 10_000];
                while let Ok(len @ 1..) = stream.read(&mut buffer) {
                    buffered_bytes.fetch_add(len, Ordering::Relaxed);
                }
            })
        })
        .collect();
    loop {
        // Stop once no more data arrives during two ping round trips.
        let before = buffered_bytes.load(Ordering::Relaxed);
        control.expect_nothing_pending();
        control.expect_nothing_pending();
        if before > 0 && buffered_bytes.load(Ordering::Relaxed) == before {
            break;
        }
    }
    drop((control, connection));
    for reader in readers {
        reader.join().unwrap();
    }
    let buffered_bytes = buffered_bytes.load(Ordering::Relaxed);
    assert!(
        buffered_bytes < 10_000_000,
        "broker buffered {buffered_bytes} of the 60 million bytes published"
    );
}
