//! Tests of how a session validates and handles packets from its client: publishes, topic aliases,
//! subscriptions, AUTH and protocol violations.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;

use super::harness::{
    Client, ClientBuilder, QOS, assert_disconnected, open_with_connect, open_with_limits, publish,
    v3, v5,
};
use crate::codec::tests::packets::{auth, filter_ack, subscribe, subscription_ids};
use crate::packet::{ConnAck, Connect, Disconnect, Packet, SubscriptionOptions};
use crate::reason::ReasonCode::{
    self, ContinueAuthentication, ProtocolError, QoSNotSupported, ReAuthenticate,
    RetainNotSupported, Success, TopicAliasInvalid, TopicFilterInvalid,
};
use crate::version::Version;

fn client_with_alias_maximum(maximum: u16) -> Client {
    open_with_limits(|limits| limits.topic_alias_maximum = maximum)
}

fn send_aliased(client: &mut Client, topic: &'static str, alias_number: u16) -> String {
    client.publish_with(|publish| {
        publish.topic = topic;
        publish.topic_alias = NonZeroU16::new(alias_number);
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
    for mut client in [v3().open(), v5().open()] {
        client.publish("a", 2, 1);
        client.accept_publish(1);
        for _ in 0..3 {
            client.reconnect();
            assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
        }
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
        packet.topic_alias = NonZeroU16::new(1);
    });
    assert_eq!(trace, "");
    assert_eq!(send_aliased(&mut client, "", 1), "inbound a q0");
}

#[test]
fn alias_above_maximum_disconnects() {
    for maximum in [0, 2] {
        let mut client = client_with_alias_maximum(maximum);
        assert_disconnected(
            send_aliased(&mut client, "a", maximum + 1),
            TopicAliasInvalid,
        );
    }
}

#[test]
fn unknown_alias_is_a_protocol_error() {
    for alias_number in [1, 3] {
        let mut client = client_with_alias_maximum(9);
        send_aliased(&mut client, "a", 2);
        assert_disconnected(send_aliased(&mut client, "", alias_number), ProtocolError);
    }
}

#[test]
fn aliases_are_reset_on_reconnect() {
    let mut client = client_with_alias_maximum(9);
    send_aliased(&mut client, "a", 1);
    client.publish("q", 2, 1);
    client.reconnect();
    assert_disconnected(send_aliased(&mut client, "", 1), ProtocolError);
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
            (
                0,
                "DISCONNECT (payload format invalid); close (payload format invalid)",
            ),
            (1, "PUBACK #1 (payload format invalid)"),
            (2, "PUBREC #1 (payload format invalid)"),
        ] {
            let trace = v5()
                .open()
                .publish_as_utf8(payload, qos, u16::from(qos > 0));
            if is_valid_utf8 {
                assert!(trace.starts_with("inbound"), "{trace}");
            } else {
                assert_eq!(trace, expected);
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
    client.publish_as_utf8(b"\xff", 2, 1);
    assert_eq!(client.publish("b", 2, 1), "inbound b q2 #1");
}

#[test]
fn publish_with_subscription_id_is_a_protocol_error() {
    let ids = subscription_ids(&[5]);
    let trace = v5()
        .open()
        .publish_with(|packet| packet.subscription_ids = ids);
    assert_disconnected(trace, ProtocolError);
}

#[test]
fn retained_publish_disconnects_if_retain_is_unavailable() {
    let publish_retained = |mut client: Client| client.publish_with(|packet| packet.retain = true);
    let mut client = open_with_limits(|limits| limits.retain_available = false);
    assert_eq!(client.publish("a", 0, 0), "inbound a q0");
    assert_disconnected(publish_retained(client), RetainNotSupported);
    assert_eq!(publish_retained(v5().open()), "inbound a q0");
}

#[test]
fn publish_above_maximum_qos_disconnects() {
    for (limit, qos) in [(0, 1), (0, 2), (1, 2)] {
        let cap_qos =
            |builder: ClientBuilder| builder.with_limits(|limits| limits.max_qos = QOS[limit]);
        let mut client = cap_qos(v5()).open();
        let within_limit = client.publish("a", limit, 1);
        assert!(within_limit.starts_with("inbound a"), "{within_limit}");
        assert_disconnected(client.publish("a", qos, 2), QoSNotSupported);
        let reason = QoSNotSupported;
        let mut client = cap_qos(v3()).open();
        assert_eq!(client.publish("a", qos, 1), format!("close ({reason})"));
    }
}

#[test]
fn subscribe_validates_filters() {
    let trace = v5().open().subscribe(&["a/+", "#", "$share/g/a"]);
    assert_eq!(trace, "subscribes to a/+ # $share/g/a");
    for filter in ["a+", "#/a", "a/#b", "$share//a", "$share/g", "$share/+/a"] {
        assert_disconnected(v5().open().subscribe(&["a", filter]), TopicFilterInvalid);
        let trace = v3().open().subscribe(&[filter]);
        assert_eq!(trace, "close (topic filter invalid)", "{filter}");
    }
}

#[test]
fn no_local_on_shared_subscription_is_a_protocol_error() {
    let no_local = SubscriptionOptions {
        no_local: true,
        ..SubscriptionOptions::from_qos(QoS::AtMostOnce)
    };
    let request = |filter: &str| Packet::Subscribe(subscribe(Version::V5, &[(filter, no_local)]));
    let mut client = v5().open();
    assert_eq!(client.send(request("a")), "subscribes to a");
    assert_disconnected(client.send(request("$share/g/a")), ProtocolError);
}

#[test]
fn unsubscribe_validates_filters() {
    let trace = v5().open().unsubscribe(&["a/+", "b"]);
    assert_eq!(trace, "unsubscribes from a/+ b");
    assert_disconnected(v5().open().unsubscribe(&["a", "b+"]), TopicFilterInvalid);
}

#[test]
fn pingreq_gets_pingresp() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.send(Packet::PingReq), "PINGRESP");
    }
}

#[test]
fn second_connect_and_server_only_packets_are_protocol_errors() {
    for packet in [
        Packet::Connect(Connect::new(Version::V5, "c")),
        Packet::ConnAck(ConnAck::new(Success)),
        Packet::SubAck(filter_ack(&[])),
        Packet::UnsubAck(filter_ack(&[])),
        Packet::PingResp,
    ] {
        let name = packet.name();
        assert_disconnected(v5().open().send(packet.clone()), ProtocolError);
        assert_eq!(v3().open().send(packet), "close (protocol error)", "{name}");
    }
}

#[test]
fn server_only_disconnect_fields_are_protocol_errors() {
    let reason = |byte| ReasonCode::from_byte(byte).unwrap();
    let client_codes = [0x00, 0x04, 0x90].into_iter().chain(0x80..=0x83);
    for reason in client_codes.chain(0x93..=0x99).map(reason) {
        assert_eq!(v5().open().disconnect(reason), format!("close ({reason})"));
    }
    let server_only_codes = [0x87, 0x89].into_iter().chain(0x8b..=0x8f);
    for reason in server_only_codes.chain(0x9a..=0xa2).map(reason) {
        assert_disconnected(v5().open().disconnect(reason), ProtocolError);
    }
    let mut disconnect = Disconnect::new(Success);
    disconnect.server_reference = Some("other");
    let trace = v5().open().send(Packet::Disconnect(disconnect));
    assert_disconnected(trace, ProtocolError);
}

#[test]
fn auth_must_use_the_method_from_connect() {
    for (connect_method, reason, auth_method, is_valid) in [
        (None, ReAuthenticate, None, false),
        (None, ReAuthenticate, Some("m"), false),
        (Some("m"), ReAuthenticate, Some("m"), true),
        (Some("m"), ContinueAuthentication, Some("m"), true),
        (Some("m"), Success, Some("m"), false),
        (Some("m"), ReAuthenticate, Some("n"), false),
        (Some("m"), ReAuthenticate, None, false),
    ] {
        let mut client = open_with_connect(|connect| connect.auth_method = connect_method);
        let trace = client.send(Packet::Auth(auth(reason, auth_method)));
        if is_valid {
            assert_eq!(trace, "authenticates");
        } else {
            assert_disconnected(trace, ProtocolError);
        }
    }
}

#[test]
fn auth_method_is_reset_on_reconnect() {
    let mut client = open_with_connect(|connect| connect.auth_method = Some("m"));
    client.reconnect_with(|connect| connect.auth_method = None);
    assert_eq!(client.session().auth_method(), None);
    let reauthenticate = Packet::Auth(auth(ReAuthenticate, Some("m")));
    assert_disconnected(client.send(reauthenticate), ProtocolError);
}

#[test]
fn packets_after_disconnect_are_ignored() {
    let mut client = v5().open();
    client.disconnect(Success);
    for _ in 0..2 {
        assert_eq!(client.publish("a", 1, 1), "");
        assert_eq!(client.send(Packet::PingReq), "");
        assert_eq!(client.disconnect(Success), "");
    }
    client.close();
    assert_eq!(client.publish("a", 1, 1), "");
}
