//! Conformance tests for MQTT 5 enhanced authentication and re-authentication, using SCRAM.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).
//!
//! A SCRAM exchange (RFC 5802) has four messages: client-first, server-first (the challenge),
//! client-final (the proof of the password) and server-final.

use std::num::NonZeroU32;

use quorate_mqtt::packet::{Auth, Connect, Diagnostics, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::scram_client::{METHOD, ScramClient};
use crate::support::users::UserFile;
use crate::support::{Client, ReceivedPacket, TestBroker};

conformance! {
    unknown_auth_method_is_refused: v5 ["4.12.0-1"];
    broker_challenge_uses_continue_code: v5 ["4.12.0-2"];
    client_response_must_use_continue_code: v5 ["4.12.0-3"];
    bad_auth_data_is_refused_at_any_step: v5 ["4.12.0-4"];
    every_auth_step_names_the_method: v5 ["4.12.0-5"];
    failed_reauthentication_closes_connection: v5 ["4.12.1-2"];
    auth_omits_properties_to_fit: v5 ["3.15.2-2", "3.15.2-3", "3.1.2-24"];
    oversized_challenge_refuses_connect: v5 ["3.1.2-24"];
    oversized_reauth_challenge_closes_connection: v5 ["3.1.2-24"];
}

/// The client's nonce, which the broker repeats in its challenge.
const NONCE: &str = "fyko+d2lbbFgONRv9qkx";

/// Starts a broker that knows the user `alice` (password `pencil`) and refuses anonymous clients.
/// The user file must be kept for as long as the broker runs.
fn start_broker_with_auth(test_name: &str) -> (TestBroker, UserFile) {
    let users = UserFile::new(&format!("conformance-{test_name}"), &[("alice", "pencil")]);
    (
        TestBroker::with_authentication(users.auth_config(false)),
        users,
    )
}

fn alice_scram_client() -> ScramClient<'static> {
    ScramClient::new("alice", "pencil", NONCE)
}

fn auth_packet<'a>(reason: ReasonCode, method: &'a str, data: &'a [u8]) -> Packet<'a> {
    Packet::Auth(Auth {
        reason,
        method: Some(method),
        data: Some(data),
        diagnostics: Diagnostics::default(),
    })
}

/// Sends a CONNECT with the client-first message. Returns the client and the broker's response.
fn start_exchange(
    broker: &TestBroker,
    scram: &ScramClient<'_>,
    max_packet_size: Option<u32>,
) -> (Client, ReceivedPacket) {
    let mut client = send_connect(broker, scram, max_packet_size);
    let received = client.receive();
    (client, received)
}

fn send_connect(
    broker: &TestBroker,
    scram: &ScramClient<'_>,
    max_packet_size: Option<u32>,
) -> Client {
    let mut client = broker.open_socket(Version::V5);
    client.send(&Packet::Connect(Connect {
        auth_method: Some(METHOD),
        auth_data: Some(&scram.client_first()),
        maximum_packet_size: max_packet_size.and_then(NonZeroU32::new),
        ..Connect::new(Version::V5, "client")
    }));
    client
}

/// Returns the size of the broker's AUTH challenge without optional properties.
fn min_challenge_size(broker: &TestBroker, scram: &ScramClient<'_>) -> u32 {
    let (_client, server_first) = start_exchange(broker, scram, Some(10_000));
    // Reason code, property length, then method and data with 3 bytes of overhead each.
    let body_len = 1 + 1 + 3 + METHOD.len() + 3 + challenge_data(&server_first).len();
    // Add the fixed header, whose Remaining Length needs a second byte if it exceeds 127.
    (2 + body_len + usize::from(body_len > 127)) as u32
}

fn challenge_data(received: &ReceivedPacket) -> Vec<u8> {
    match received.packet() {
        Packet::Auth(auth) => auth.data.unwrap().to_vec(),
        other => panic!("expected an AUTH, got {other:?}"),
    }
}

fn connect_authenticated(broker: &TestBroker) -> Client {
    let mut scram = alice_scram_client();
    let (mut client, server_first) = start_exchange(broker, &scram, None);
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    let received = client.receive();
    // A CONNACK with the reason code Success.
    assert_eq!((received.first_byte, received.body[1]), (0x20, 0));
    client
}

fn unknown_auth_method_is_refused() {
    let (broker, _users) = start_broker_with_auth("unknown");
    let broker_without_auth = TestBroker::start();
    for broker in [&broker, &broker_without_auth] {
        for method in ["PLAIN", "scram-sha-256", ""] {
            let mut client = broker.open_socket(Version::V5);
            client.send(&Packet::Connect(Connect {
                auth_method: Some(method),
                auth_data: Some(b"data"),
                ..Connect::new(Version::V5, "client")
            }));
            // 0x8c is Bad authentication method.
            assert_eq!(client.expect_any_refusal(), Some(0x8c), "{method}");
        }
    }
}

fn broker_challenge_uses_continue_code() {
    let (broker, _users) = start_broker_with_auth("continue");
    let (_client, server_first) = start_exchange(&broker, &alice_scram_client(), None);
    // AUTH with the reason code Continue authentication.
    assert_eq!(
        (server_first.first_byte, server_first.body[0]),
        (0xf0, 0x18)
    );
}

fn client_response_must_use_continue_code() {
    let (broker, _users) = start_broker_with_auth("client-continue");
    for reason in [ReasonCode::Success, ReasonCode::ReAuthenticate] {
        let mut scram = alice_scram_client();
        let (mut client, server_first) = start_exchange(&broker, &scram, None);
        let client_final = scram.client_final(&challenge_data(&server_first));
        client.send(&auth_packet(reason, METHOD, &client_final));
        client.expect_any_refusal();
    }
    // Any packet other than AUTH is refused during the exchange.
    let (mut client, _) = start_exchange(&broker, &alice_scram_client(), None);
    client.send(&Packet::PingReq);
    client.expect_any_refusal();
    // A correct exchange still succeeds.
    connect_authenticated(&broker).disconnect();
}

fn bad_auth_data_is_refused_at_any_step() {
    let (broker, _users) = start_broker_with_auth("wrong");
    let mut client = broker.open_socket(Version::V5);
    client.send(&Packet::Connect(Connect {
        auth_method: Some(METHOD),
        // This is not a valid client-first message.
        auth_data: Some(b"no first step"),
        ..Connect::new(Version::V5, "client")
    }));
    assert!(client.expect_any_refusal().unwrap() >= 0x80);
    // The first step is valid, but the password is wrong (capital P).
    let mut scram = ScramClient::new("alice", "Pencil", NONCE);
    let (mut client, server_first) = start_exchange(&broker, &scram, None);
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    assert!(client.expect_any_refusal().unwrap() >= 0x80);
}

fn every_auth_step_names_the_method() {
    let (broker, _users) = start_broker_with_auth("names");
    let mut scram = alice_scram_client();
    let (mut client, server_first) = start_exchange(&broker, &scram, None);
    let Packet::Auth(step) = server_first.packet() else {
        panic!("expected an AUTH, got {server_first:?}");
    };
    assert_eq!(step.method, Some(METHOD));
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    let received = client.receive();
    let Packet::ConnAck(connack) = received.packet() else {
        panic!("expected a CONNACK, got {received:?}");
    };
    assert_eq!(connack.reason, ReasonCode::Success);
    assert_eq!(connack.capabilities.auth_method, Some(METHOD));
    // Every step of re-authentication names the method too.
    let mut scram = alice_scram_client();
    client.send(&auth_packet(
        ReasonCode::ReAuthenticate,
        METHOD,
        &scram.client_first(),
    ));
    let server_first = client.receive();
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    // Continue authentication, then Success.
    for (received, code) in [(server_first, 0x18), (client.receive(), 0x00)] {
        let Packet::Auth(step) = received.packet() else {
            panic!("expected an AUTH, got {received:?}");
        };
        assert_eq!((step.reason.byte(), step.method), (code, Some(METHOD)));
    }
    client.expect_nothing_pending();
    // A client that changes the method, during an exchange or when re-authenticating, is refused.
    let mut scram = alice_scram_client();
    let (mut client, server_first) = start_exchange(&broker, &scram, None);
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        "SCRAM-SHA-1",
        &client_final,
    ));
    client.expect_any_refusal();
    let mut client = connect_authenticated(&broker);
    client.send(&auth_packet(
        ReasonCode::ReAuthenticate,
        "SCRAM-SHA-1",
        b"n,,n=alice,r=x",
    ));
    client.expect_disconnect(ReasonCode::ProtocolError);
}

/// The client re-authenticates with the wrong password (capital P).
fn failed_reauthentication_closes_connection() {
    let (broker, _users) = start_broker_with_auth("reauth");
    let mut client = connect_authenticated(&broker);
    let mut scram = ScramClient::new("alice", "Pencil", NONCE);
    client.send(&auth_packet(
        ReasonCode::ReAuthenticate,
        METHOD,
        &scram.client_first(),
    ));
    let server_first = client.receive();
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    let received = client.receive();
    let Packet::Disconnect(disconnect) = received.packet() else {
        panic!("expected a DISCONNECT, got {received:?}");
    };
    assert!(disconnect.reason.is_error());
    client.expect_closed();
}

/// The challenge must still arrive if the client's Maximum Packet Size leaves no room for optional
/// properties.
fn auth_omits_properties_to_fit() {
    let (broker, _users) = start_broker_with_auth("large");
    let min_size = min_challenge_size(&broker, &alice_scram_client());
    let (_client, server_first) = start_exchange(&broker, &alice_scram_client(), Some(min_size));
    assert!(server_first.body.len() as u32 + 2 <= min_size);
    // Panics unless the packet is an AUTH.
    challenge_data(&server_first);
}

fn oversized_challenge_refuses_connect() {
    let (broker, _users) = start_broker_with_auth("size-limit");
    let min_size = min_challenge_size(&broker, &alice_scram_client());
    let mut client = send_connect(&broker, &alice_scram_client(), Some(min_size - 1));
    // 0x83 is Implementation specific error.
    assert_eq!(client.expect_any_refusal(), Some(0x83));
}

/// The first challenge fits the client's Maximum Packet Size. Re-authenticating with a longer nonce
/// produces one that does not.
fn oversized_reauth_challenge_closes_connection() {
    let (broker, _users) = start_broker_with_auth("reauth-size-limit");
    let mut scram = alice_scram_client();
    let min_size = min_challenge_size(&broker, &scram);
    let (mut client, server_first) = start_exchange(&broker, &scram, Some(min_size));
    let client_final = scram.client_final(&challenge_data(&server_first));
    client.send(&auth_packet(
        ReasonCode::ContinueAuthentication,
        METHOD,
        &client_final,
    ));
    // 0x20 is CONNACK.
    assert_eq!(client.receive().first_byte, 0x20);
    let longer_nonce = format!("{NONCE}{NONCE}");
    let scram = ScramClient::new("alice", "pencil", &longer_nonce);
    client.send(&auth_packet(
        ReasonCode::ReAuthenticate,
        METHOD,
        &scram.client_first(),
    ));
    client.expect_disconnect(ReasonCode::PacketTooLarge);
}
