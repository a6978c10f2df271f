//! Conformance tests for enhanced authentication when the CONNECT names no Authentication Method
//! (property 0x15). `scram.rs` covers the exchange itself.

use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{RawConnect, packet, string_property};
use crate::support::TestBroker;
use crate::support::users::broker_with_users;

conformance! {
    client_without_auth_method_gets_no_auth: v5 ["4.12.0-6"];
    auth_without_method_in_connect_closes_connection: v5 ["4.12.0-7"];
}

fn expect_no_auth_method(broker: &TestBroker, connect: &RawConnect, reason: ReasonCode) {
    let mut client = broker.open_and_send(Version::V5, &connect.encode());
    let received = client.receive();
    let connack = received.as_connack();
    assert_eq!(connack.reason, reason);
    assert_eq!(connack.capabilities.auth_method, None);
    assert_eq!(connack.capabilities.auth_data, None);
    match reason {
        ReasonCode::Success => client.expect_nothing_pending(),
        _ => client.expect_closed(),
    }
}

fn client_without_auth_method_gets_no_auth() {
    let broker = TestBroker::start();
    let anonymous = || RawConnect::new(Version::V5, "client");
    let correct = anonymous().credentials("alice", "pencil");
    let wrong = anonymous().credentials("alice", "Pencil");
    expect_no_auth_method(&broker, &anonymous(), ReasonCode::Success);
    expect_no_auth_method(&broker, &correct, ReasonCode::Success);
    // The CONNACK also names no method when the broker checks passwords.
    let (strict, _users) = broker_with_users(false);
    expect_no_auth_method(&strict, &correct, ReasonCode::Success);
    expect_no_auth_method(&strict, &wrong, ReasonCode::BadUserNameOrPassword);
    // Authentication Data (property 0x16) without an Authentication Method is refused.
    let connect = anonymous().property(&string_property(0x16, b"data"));
    broker.expect_any_refusal(Version::V5, &connect.encode());
}

fn auth_without_method_in_connect_closes_connection() {
    let broker = TestBroker::start();
    // AUTH (0xf0) with each reason code: Success, Continue authentication, Re-authenticate.
    for code in [0x00, 0x18, 0x19] {
        let method = string_property(0x15, "SCRAM-SHA-256");
        let body = [&[code, method.len() as u8][..], &method].concat();
        broker.expect_violation(Version::V5, &packet(0xf0, &body), ReasonCode::ProtocolError);
    }
    // An AUTH with an empty body, which implies Success.
    broker.expect_violation(Version::V5, &packet(0xf0, &[]), ReasonCode::ProtocolError);
}
