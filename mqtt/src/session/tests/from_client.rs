//! Tests of how a session validates and handles packets from its client: publishes, topic aliases,
//! subscriptions, AUTH and protocol violations.
//!
//! `v3()` and `v5()` configure a session for MQTT 3.1.1 or 5.0. Each `Client` call drives the
//! session and returns a text trace of its reaction, empty if there is none. `publish("a", 1, 2)`
//! sends a QoS 1 PUBLISH on topic `a` with packet ID 2, and the trace `inbound a q1 #2` means that
//! it was passed to the broker. The session acknowledges it once `accept_publish(2)` reports the
//! broker's result.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::harness::{Client, ClientBuilder, id, publish, v3, v5};
use crate::codec::SubscriptionIds;
use crate::packet::{
    Auth, ConnAck, Connect, Diagnostics, Disconnect, FilterRequest, Packet, ReasonCodes, SubAck,
    Subscribe, SubscribeRequests, SubscriptionOptions, UnsubAck, Unsubscribe, UnsubscribeFilters,
};
use crate::reason::ReasonCode;
use crate::version::Version;

/// The trace of a session that sends DISCONNECT with `reason` and closes the connection.
fn disconnected_with(reason: ReasonCode) -> String {
    format!("DISCONNECT ({reason}); close ({reason})")
}

fn topic_alias(alias_number: u16) -> Option<NonZeroU16> {
    NonZeroU16::new(alias_number)
}

fn client_with_alias_maximum(maximum: u16) -> Client {
    v5().with_limits(|limits| limits.topic_alias_maximum = maximum)
        .open()
}

fn send_aliased(client: &mut Client, topic: &'static str, alias_number: u16) -> String {
    client.publish_with(|publish| {
        publish.topic = topic;
        publish.topic_alias = topic_alias(alias_number);
    })
}

fn subscribe(client: &mut Client, filters: &[(&str, SubscriptionOptions)]) -> String {
    let mut bytes = Vec::new();
    let requests = filters.iter().map(|(filter, options)| FilterRequest {
        filter,
        options: *options,
    });
    SubscribeRequests::write(requests, Version::V5, &mut bytes);
    client.send(Packet::Subscribe(Subscribe {
        packet_id: id(1),
        subscription_id: None,
        user_properties: Default::default(),
        requests: SubscribeRequests { bytes: &bytes },
    }))
}

fn auth<'a>(reason: ReasonCode, method: Option<&'a str>) -> Packet<'a> {
    Packet::Auth(Auth {
        reason,
        method,
        data: None,
        diagnostics: Diagnostics::default(),
    })
}

#[test]
fn qos0_is_passed_on_without_ack() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.publish("a", 0, 0), "inbound a q0");
    }
}

#[test]
fn qos1_retransmission_is_passed_on_again() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.publish("a", 1, 1), "inbound a q1 #1");
        assert_eq!(client.publish("a", 1, 1), "inbound a q1 #1");
        assert_eq!(client.accept_publish(1), "PUBACK #1");
        assert_eq!(client.accept_publish(1), "PUBACK #1");
    }
}

#[test]
fn qos2_is_passed_on_once() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.publish("a", 2, 1), "inbound a q2 #1");
        assert_eq!(client.publish("a", 2, 1), "");
        assert_eq!(client.accept_publish(1), "PUBREC #1");
        assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
        assert_eq!(client.pubrel(1), "PUBCOMP #1");
        assert_eq!(client.publish("b", 2, 1), "inbound b q2 #1");
    }
}

#[test]
fn qos2_deduplication_ignores_dup_flag() {
    for duplicate in [false, true] {
        let mut client = v5().open();
        client.publish("a", 2, 1);
        let trace = client.publish_with(|packet| {
            *packet = publish("a", 2, 1);
            packet.duplicate = duplicate;
        });
        assert_eq!(trace, "");
    }
}

#[test]
fn qos2_deduplication_survives_reconnects() {
    for builder in [v3(), v5()] {
        let mut client = builder.open();
        client.publish("a", 2, 1);
        client.accept_publish(1);
        for _ in 0..3 {
            client.close();
            client.reconnect();
            assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
        }
        client.close();
        client.reconnect();
        assert_eq!(client.pubrel(1), "PUBCOMP #1");
        assert_eq!(client.publish("b", 2, 1), "inbound b q2 #1");
    }
}

#[test]
fn pubrel_for_unknown_id_gets_not_found() {
    let not_found = "PUBCOMP #9 (packet identifier not found)";
    let mut client = v5().open();
    assert_eq!(client.pubrel(9), not_found);
    client.publish("a", 2, 1);
    client.publish("a", 1, 9);
    assert_eq!(client.pubrel(9), not_found);
    client.accept_publish(1);
    client.pubrel(1);
    assert!(client.pubrel(1).contains("not found"));
}

#[test]
fn alias_resolves_to_its_topic() {
    let mut client = client_with_alias_maximum(2);
    assert_eq!(send_aliased(&mut client, "a/b", 1), "inbound a/b q0");
    assert_eq!(send_aliased(&mut client, "c", 2), "inbound c q0");
    assert_eq!(send_aliased(&mut client, "", 1), "inbound a/b q0");
    assert_eq!(send_aliased(&mut client, "", 2), "inbound c q0");
}

#[test]
fn alias_may_be_reassigned() {
    let mut client = client_with_alias_maximum(1);
    send_aliased(&mut client, "a", 1);
    assert_eq!(send_aliased(&mut client, "b", 1), "inbound b q0");
    assert_eq!(send_aliased(&mut client, "", 1), "inbound b q0");
}

#[test]
fn qos2_retransmission_still_sets_alias() {
    let mut client = client_with_alias_maximum(1);
    client.publish("a", 2, 1);
    let trace = client.publish_with(|packet| {
        *packet = publish("a", 2, 1);
        packet.topic_alias = topic_alias(1);
    });
    assert_eq!(trace, "");
    assert_eq!(send_aliased(&mut client, "", 1), "inbound a q0");
}

#[test]
fn alias_above_maximum_disconnects() {
    let mut client = client_with_alias_maximum(2);
    assert_eq!(
        send_aliased(&mut client, "a", 3),
        disconnected_with(ReasonCode::TopicAliasInvalid)
    );
    let mut client = client_with_alias_maximum(0);
    assert_eq!(
        send_aliased(&mut client, "a", 1),
        disconnected_with(ReasonCode::TopicAliasInvalid)
    );
}

#[test]
fn unknown_alias_is_a_protocol_error() {
    let mut client = client_with_alias_maximum(9);
    send_aliased(&mut client, "a", 2);
    for alias_number in [1, 3] {
        let mut client = client_with_alias_maximum(9);
        send_aliased(&mut client, "a", 2);
        assert_eq!(
            send_aliased(&mut client, "", alias_number),
            disconnected_with(ReasonCode::ProtocolError)
        );
    }
}

#[test]
fn aliases_are_reset_on_reconnect() {
    let mut client = client_with_alias_maximum(9);
    send_aliased(&mut client, "a", 1);
    client.publish("q", 2, 1);
    client.close();
    client.reconnect();
    assert_eq!(
        send_aliased(&mut client, "", 1),
        disconnected_with(ReasonCode::ProtocolError)
    );
}

#[test]
fn payload_declared_utf8_is_validated() {
    let table: [(&[u8], bool); 4] = [
        (b"", true),
        ("é✓".as_bytes(), true),
        (b"a\xff", false),
        (b"\xed\xa0\x80", false),
    ];
    for (payload, is_valid_utf8) in table {
        for (qos, expected) in [
            (0, disconnected_with(ReasonCode::PayloadFormatInvalid)),
            (1, "PUBACK #1 (payload format invalid)".to_owned()),
            (2, "PUBREC #1 (payload format invalid)".to_owned()),
        ] {
            let mut client = v5().open();
            let trace = client.publish_with(|packet| {
                *packet = publish("a", qos, u16::from(qos > 0));
                packet.properties.payload_is_utf8 = Some(true);
                packet.payload = payload;
            });
            match is_valid_utf8 {
                true => assert!(trace.starts_with("inbound"), "{trace}"),
                false => assert_eq!(trace, expected),
            }
        }
    }
}

#[test]
fn payload_not_declared_utf8_is_not_validated() {
    for format_indicator in [None, Some(false)] {
        let mut client = v5().open();
        let trace = client.publish_with(|packet| {
            packet.properties.payload_is_utf8 = format_indicator;
            packet.payload = b"\xff";
        });
        assert_eq!(trace, "inbound a q0");
    }
}

#[test]
fn qos2_rejected_for_payload_format_frees_its_id() {
    let mut client = v5().open();
    client.publish_with(|packet| {
        *packet = publish("a", 2, 1);
        packet.properties.payload_is_utf8 = Some(true);
        packet.payload = b"\xff";
    });
    assert_eq!(client.publish("b", 2, 1), "inbound b q2 #1");
}

#[test]
fn publish_with_subscription_id_is_a_protocol_error() {
    let mut id_buf = Vec::new();
    let ids = SubscriptionIds::build(NonZeroU32::new(5), &mut id_buf);
    let mut client = v5().open();
    let mut packet = publish("a", 0, 0);
    packet.subscription_ids = ids;
    assert_eq!(
        client.send(Packet::Publish(packet)),
        disconnected_with(ReasonCode::ProtocolError)
    );
}

#[test]
fn retained_publish_disconnects_if_retain_is_unavailable() {
    let mut client = v5()
        .with_limits(|limits| limits.retain_available = false)
        .open();
    assert_eq!(client.publish("a", 0, 0), "inbound a q0");
    assert_eq!(
        client.publish_with(|packet| packet.retain = true),
        disconnected_with(ReasonCode::RetainNotSupported)
    );
    let mut client = v5().open();
    assert_eq!(
        client.publish_with(|packet| packet.retain = true),
        "inbound a q0"
    );
}

#[test]
fn publish_above_maximum_qos_disconnects() {
    let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
    for (limit, qos) in [(0, 1), (0, 2), (1, 2)] {
        let cap_qos =
            |builder: ClientBuilder| builder.with_limits(|limits| limits.max_qos = levels[limit]);
        let mut client = cap_qos(v5()).open();
        let within_limit = client.publish("a", limit, 1);
        assert!(within_limit.starts_with("inbound a"), "{within_limit}");
        assert_eq!(
            client.publish("a", qos, 2),
            disconnected_with(ReasonCode::QoSNotSupported)
        );
        let reason = ReasonCode::QoSNotSupported;
        let mut client = cap_qos(v3()).open();
        assert_eq!(client.publish("a", qos, 1), format!("close ({reason})"));
    }
}

#[test]
fn subscribe_validates_filters() {
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let mut client = v5().open();
    assert_eq!(
        subscribe(
            &mut client,
            &[("a/+", options), ("#", options), ("$share/g/a", options)]
        ),
        "subscribes to a/+ # $share/g/a"
    );
    for filter in ["a+", "#/a", "a/#b", "$share//a", "$share/g", "$share/+/a"] {
        let mut client = v5().open();
        assert_eq!(
            subscribe(&mut client, &[("a", options), (filter, options)]),
            disconnected_with(ReasonCode::TopicFilterInvalid)
        );
        let mut client = v3().open();
        assert_eq!(
            subscribe(&mut client, &[(filter, options)]),
            "close (topic filter invalid)"
        );
    }
}

#[test]
fn no_local_on_shared_subscription_is_a_protocol_error() {
    let no_local = SubscriptionOptions {
        no_local: true,
        ..SubscriptionOptions::from_qos(QoS::AtMostOnce)
    };
    let mut client = v5().open();
    assert_eq!(
        subscribe(&mut client, &[("a", no_local)]),
        "subscribes to a"
    );
    assert_eq!(
        subscribe(&mut client, &[("$share/g/a", no_local)]),
        disconnected_with(ReasonCode::ProtocolError)
    );
}

#[test]
fn unsubscribe_validates_filters() {
    for (filters, expected) in [
        (vec!["a/+", "b"], "unsubscribes from a/+ b".to_owned()),
        (
            vec!["a", "b+"],
            disconnected_with(ReasonCode::TopicFilterInvalid),
        ),
    ] {
        let mut bytes = Vec::new();
        UnsubscribeFilters::write(filters, &mut bytes);
        let mut client = v5().open();
        let trace = client.send(Packet::Unsubscribe(Unsubscribe {
            packet_id: id(1),
            user_properties: Default::default(),
            filters: UnsubscribeFilters { bytes: &bytes },
        }));
        assert_eq!(trace, expected);
    }
}

#[test]
fn pingreq_gets_pingresp() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.send(Packet::PingReq), "PINGRESP");
    }
}

#[test]
fn second_connect_is_a_protocol_error() {
    for (builder, expected) in [
        (v3(), "close (protocol error)".to_owned()),
        (v5(), disconnected_with(ReasonCode::ProtocolError)),
    ] {
        let mut client = builder.open();
        let second_connect = Packet::Connect(Connect::new(Version::V5, "c"));
        assert_eq!(client.send(second_connect), expected);
    }
}

#[test]
fn server_only_packets_are_protocol_errors() {
    let reasons = ReasonCodes::default();
    let diagnostics = Diagnostics::default();
    for packet in [
        Packet::ConnAck(ConnAck::new(ReasonCode::Success)),
        Packet::SubAck(SubAck {
            packet_id: id(1),
            reasons,
            diagnostics,
        }),
        Packet::UnsubAck(UnsubAck {
            packet_id: id(1),
            reasons,
            diagnostics,
        }),
        Packet::PingResp,
    ] {
        assert_eq!(
            v5().open().send(packet.clone()),
            disconnected_with(ReasonCode::ProtocolError)
        );
        assert_eq!(v3().open().send(packet), "close (protocol error)");
    }
}

#[test]
fn server_only_disconnect_fields_are_protocol_errors() {
    use ReasonCode as Code;
    let client_codes = [
        Code::Success,
        Code::DisconnectWithWill,
        Code::UnspecifiedError,
        Code::MalformedPacket,
        Code::ProtocolError,
        Code::ImplementationSpecificError,
        Code::TopicNameInvalid,
        Code::ReceiveMaximumExceeded,
        Code::TopicAliasInvalid,
        Code::PacketTooLarge,
        Code::MessageRateTooHigh,
        Code::QuotaExceeded,
        Code::AdministrativeAction,
        Code::PayloadFormatInvalid,
    ];
    let server_only_codes = [
        0x87, 0x89, 0x8b, 0x8c, 0x8d, 0x8e, 0x8f, 0x9a, 0x9b, 0x9c, 0x9d, 0x9e, 0x9f, 0xa0, 0xa1,
        0xa2,
    ];
    for reason in client_codes {
        let trace = v5().open().disconnect(reason);
        assert_eq!(trace, format!("close ({reason})"));
    }
    for byte in server_only_codes {
        let reason = Code::from_byte(byte).unwrap();
        let trace = v5().open().disconnect(reason);
        assert_eq!(trace, disconnected_with(Code::ProtocolError));
    }
    let mut with_server_reference = Disconnect::new(Code::Success);
    with_server_reference.server_reference = Some("other");
    assert_eq!(
        v5().open().send(Packet::Disconnect(with_server_reference)),
        disconnected_with(Code::ProtocolError)
    );
}

#[test]
fn auth_must_use_the_method_from_connect() {
    use ReasonCode::{ContinueAuthentication, ReAuthenticate, Success};
    let protocol_error = disconnected_with(ReasonCode::ProtocolError);
    for (connect_method, reason, auth_method, is_valid) in [
        (None, ReAuthenticate, None, false),
        (None, ReAuthenticate, Some("m"), false),
        (Some("m"), ReAuthenticate, Some("m"), true),
        (Some("m"), ContinueAuthentication, Some("m"), true),
        (Some("m"), Success, Some("m"), false),
        (Some("m"), ReAuthenticate, Some("n"), false),
        (Some("m"), ReAuthenticate, None, false),
    ] {
        let mut client = v5()
            .with_connect(|connect| connect.auth_method = connect_method)
            .open();
        let trace = client.send(auth(reason, auth_method));
        match is_valid {
            true => assert_eq!(trace, "authenticates"),
            false => assert_eq!(trace, protocol_error),
        }
    }
}

#[test]
fn auth_method_is_reset_on_reconnect() {
    let mut client = v5()
        .with_connect(|connect| connect.auth_method = Some("m"))
        .open();
    client.close();
    client.reconnect_with(|connect| connect.auth_method = None);
    assert_eq!(client.session().auth_method(), None);
    let reauthenticate = auth(ReasonCode::ReAuthenticate, Some("m"));
    assert_eq!(
        client.send(reauthenticate),
        disconnected_with(ReasonCode::ProtocolError)
    );
}

#[test]
fn packets_after_disconnect_are_ignored() {
    let mut client = v5().open();
    client.disconnect(ReasonCode::Success);
    for _ in 0..2 {
        assert_eq!(client.publish("a", 1, 1), "");
        assert_eq!(client.send(Packet::PingReq), "");
        assert_eq!(client.disconnect(ReasonCode::Success), "");
    }
    client.close();
    assert_eq!(client.publish("a", 1, 1), "");
}
