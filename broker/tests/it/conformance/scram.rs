//! Conformance tests for MQTT 5 enhanced authentication and re-authentication, using SCRAM.

use std::num::NonZeroU32;

use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;

use super::raw_packets::CONNACK;
use crate::support::scram_client::{
    METHOD, NONCE, ScramClient, alice, auth_connect, auth_packet, authenticate, expect_challenge,
    reauthenticate, send_proof, start_auth, start_reauth,
};
use crate::support::users::broker_with_users;
use crate::support::{Client, TestBroker};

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

/// Starts an exchange as `alice`, with the given Maximum Packet Size.
fn connect_with_max_size(broker: &TestBroker, size: u32) -> Client {
    broker.send_connect(&Connect {
        maximum_packet_size: NonZeroU32::new(size),
        ..auth_connect("client", METHOD, &alice().client_first())
    })
}

/// Answers the challenge with a correct proof in an AUTH that has the given reason and method.
fn send_proof_with(broker: &TestBroker, reason: ReasonCode, method: &str) -> Client {
    let (mut client, challenge) = start_auth(broker, "client", &alice());
    let proof = alice().client_final(&challenge);
    client.send(&auth_packet(reason, method, &proof));
    client
}

/// Returns the size of the broker's AUTH challenge without optional properties.
fn min_challenge_size(broker: &TestBroker) -> u32 {
    let challenge = expect_challenge(&mut connect_with_max_size(broker, 10_000));
    // Reason code, property length, then method and data with 3 bytes of overhead each.
    let body_len = 1 + 1 + 3 + METHOD.len() + 3 + challenge.len();
    // Add the fixed header, whose Remaining Length needs a second byte if it exceeds 127.
    (2 + body_len + usize::from(body_len > 127)) as u32
}

fn unknown_auth_method_is_refused() {
    let (broker, _users) = broker_with_users(false);
    let broker_without_auth = TestBroker::start();
    for broker in [&broker, &broker_without_auth] {
        for method in ["PLAIN", "scram-sha-256", ""] {
            let mut client = broker.send_connect(&auth_connect("client", method, b"data"));
            // 0x8c is Bad authentication method.
            assert_eq!(client.expect_any_refusal(), Some(0x8c), "{method}");
        }
    }
}

fn broker_challenge_uses_continue_code() {
    let (broker, _users) = broker_with_users(false);
    let mut client = broker.send_connect(&auth_connect("client", METHOD, &alice().client_first()));
    let received = client.receive();
    // AUTH with the reason code Continue authentication.
    assert_eq!((received.first_byte, received.body[0]), (0xf0, 0x18));
}

fn client_response_must_use_continue_code() {
    let (broker, _users) = broker_with_users(false);
    for reason in [ReasonCode::Success, ReasonCode::ReAuthenticate] {
        send_proof_with(&broker, reason, METHOD).expect_any_refusal();
    }
    // Any packet other than AUTH is refused during the exchange.
    let (mut client, _) = start_auth(&broker, "client", &alice());
    client.send(&Packet::PingReq);
    client.expect_any_refusal();
    // A correct exchange still succeeds.
    authenticate(&broker, "client", alice()).disconnect();
}

fn bad_auth_data_is_refused_at_any_step() {
    let (broker, _users) = broker_with_users(false);
    let mut client = broker.send_connect(&auth_connect("client", METHOD, b"no first step"));
    assert!(client.expect_any_refusal().unwrap() >= 0x80);
    // The first step is valid, but the password is wrong (capital P).
    let mut scram = ScramClient::new("alice", "Pencil", NONCE);
    let (mut client, challenge) = start_auth(&broker, "client", &scram);
    send_proof(&mut client, &mut scram, &challenge);
    assert!(client.expect_any_refusal().unwrap() >= 0x80);
}

/// `authenticate` and `reauthenticate` check the method in the challenges and in the CONNACK.
fn every_auth_step_names_the_method() {
    let (broker, _users) = broker_with_users(false);
    let mut client = authenticate(&broker, "client", alice());
    reauthenticate(&mut client, alice());
    let received = client.receive();
    assert_eq!(received.as_auth().reason, ReasonCode::Success);
    assert_eq!(received.as_auth().method, Some(METHOD));
    client.expect_nothing_pending();
    // A client that changes the method, during an exchange or when re-authenticating, is refused.
    let other = "SCRAM-SHA-1";
    send_proof_with(&broker, ReasonCode::ContinueAuthentication, other).expect_any_refusal();
    let mut client = authenticate(&broker, "client", alice());
    let data = b"n,,n=alice,r=x";
    client.send(&auth_packet(ReasonCode::ReAuthenticate, other, data));
    client.expect_disconnect(ReasonCode::ProtocolError);
}

/// The client re-authenticates with the wrong password (capital P).
fn failed_reauthentication_closes_connection() {
    let (broker, _users) = broker_with_users(false);
    let mut client = authenticate(&broker, "client", alice());
    reauthenticate(&mut client, ScramClient::new("alice", "Pencil", NONCE));
    assert!(client.receive().as_disconnect().reason.is_error());
    client.expect_closed();
}

/// The challenge must still arrive if the client's Maximum Packet Size leaves no room for optional
/// properties.
fn auth_omits_properties_to_fit() {
    let (broker, _users) = broker_with_users(false);
    let min_size = min_challenge_size(&broker);
    let received = connect_with_max_size(&broker, min_size).receive();
    assert!(received.body.len() as u32 + 2 <= min_size);
    assert!(received.as_auth().data.is_some());
}

fn oversized_challenge_refuses_connect() {
    let (broker, _users) = broker_with_users(false);
    let min_size = min_challenge_size(&broker);
    let mut client = connect_with_max_size(&broker, min_size - 1);
    // 0x83 is Implementation specific error.
    assert_eq!(client.expect_any_refusal(), Some(0x83));
}

/// The first challenge fits the client's Maximum Packet Size. Re-authenticating with a longer nonce
/// produces one that does not.
fn oversized_reauth_challenge_closes_connection() {
    let (broker, _users) = broker_with_users(false);
    let mut client = connect_with_max_size(&broker, min_challenge_size(&broker));
    let challenge = expect_challenge(&mut client);
    send_proof(&mut client, &mut alice(), &challenge);
    assert_eq!(client.receive().first_byte, CONNACK);
    let longer_nonce = format!("{NONCE}{NONCE}");
    let scram = ScramClient::new("alice", "pencil", &longer_nonce);
    start_reauth(&mut client, &scram);
    client.expect_disconnect(ReasonCode::PacketTooLarge);
}
