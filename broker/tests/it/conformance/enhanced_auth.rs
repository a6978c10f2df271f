//! Conformance tests for enhanced authentication when the CONNECT names no Authentication Method
//! (property 0x15). `scram.rs` covers the exchange itself.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).

use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{RawConnect, length_prefixed, packet, string_property};
use crate::support::users::UserFile;
use crate::support::{Client, TestBroker};

conformance! {
    client_without_auth_method_gets_no_auth: v5 ["4.12.0-6"];
    auth_without_method_in_connect_closes_connection: v5 ["4.12.0-7"];
}

fn expect_connack_without_auth_method(client: &mut Client, reason: ReasonCode) {
    let received = client.receive();
    let Packet::ConnAck(connack) = received.packet() else {
        panic!("expected a CONNACK, got {received:?}");
    };
    assert_eq!(connack.reason, reason);
    assert_eq!(
        (
            connack.capabilities.auth_method,
            connack.capabilities.auth_data
        ),
        (None, None)
    );
}

fn client_without_auth_method_gets_no_auth() {
    let broker = TestBroker::start();
    // Connect without credentials, then with the User Name, Password and Clean Start flags set.
    for connect in [
        RawConnect::new(Version::V5, "client"),
        RawConnect::new(Version::V5, "client")
            .flags(0b1100_0010)
            .payload_field(b"\0\x04user\0\x06secret"),
    ] {
        let mut client = broker.open_socket(Version::V5);
        client.send_bytes(&connect.encode());
        expect_connack_without_auth_method(&mut client, ReasonCode::Success);
        client.expect_nothing_pending();
    }
    // The CONNACK also names no method when the broker checks passwords and refuses anonymous
    // clients. `UserFile` is a temporary file of users, whose name starts with the first argument.
    let users = UserFile::new("conformance-no-method", &[("user", "secret")]);
    // `false` is `allow_anonymous`.
    let broker_with_auth = TestBroker::with_authentication(users.auth_config(false));
    for (password, reason) in [
        ("secret", ReasonCode::Success),
        ("Secret", ReasonCode::BadUserNameOrPassword),
    ] {
        let connect = RawConnect::new(Version::V5, "client")
            .flags(0b1100_0010)
            .payload_field(&length_prefixed("user"))
            .payload_field(&length_prefixed(password));
        let mut client = broker_with_auth.open_socket(Version::V5);
        client.send_bytes(&connect.encode());
        expect_connack_without_auth_method(&mut client, reason);
        match reason {
            ReasonCode::Success => client.expect_nothing_pending(),
            _ => client.expect_closed(),
        }
    }
    // Authentication Data (property 0x16) without an Authentication Method is refused.
    let auth_data = string_property(0x16, b"data");
    let connect = RawConnect::new(Version::V5, "client").property(&auth_data);
    let mut client = broker.open_socket(Version::V5);
    client.send_bytes(&connect.encode());
    client.expect_any_refusal();
}

fn auth_without_method_in_connect_closes_connection() {
    let broker = TestBroker::start();
    // AUTH (0xf0) with each reason code: Success, Continue authentication, Re-authenticate.
    for code in [0x00, 0x18, 0x19] {
        let method = string_property(0x15, "SCRAM-SHA-256");
        let body = [&[code, method.len() as u8][..], &method].concat();
        let mut client = broker.client(Version::V5, "client");
        client.send_bytes(&packet(0xf0, &body));
        client.expect_disconnect(ReasonCode::ProtocolError);
    }
    // An AUTH with an empty body, which implies Success.
    let mut client = broker.client(Version::V5, "client");
    client.send_bytes(&packet(0xf0, &[]));
    client.expect_disconnect(ReasonCode::ProtocolError);
}
