//! Tests of the client's Maximum Packet Size and of topic aliases on outbound messages.

use super::harness::{Client, assert_disconnected, open_with_connect, test_message, v3, v5};
use crate::reason::ReasonCode;
use crate::session::transmit::OutboundAliases;

/// The encoded size of an MQTT 5 QoS 0 PUBLISH with a one-character topic and no payload.
const EMPTY_PUBLISH_BYTES: usize = 6;

fn client_with_max_packet_size(bytes: usize) -> Client {
    open_with_connect(|connect| connect.maximum_packet_size = (bytes as u32).try_into().ok())
}

fn client_with_alias_maximum(aliases: u16) -> Client {
    open_with_connect(|connect| connect.topic_alias_maximum = aliases)
}

#[test]
fn message_above_max_packet_size_is_dropped() {
    let mut client = client_with_max_packet_size(EMPTY_PUBLISH_BYTES + 10);
    assert_eq!(
        client.deliver_message(&test_message("a", 0).payload_len(10)),
        "PUBLISH a q0"
    );
    assert_eq!(client.outbox.sizes, [EMPTY_PUBLISH_BYTES + 10]);
    let larger = test_message("a", 0).payload_len(11);
    assert_eq!(client.deliver_message(&larger), "dropped, TooLarge");
    let with_packet_id = test_message("a", 1).payload_len(10);
    assert_eq!(client.deliver_message(&with_packet_id), "dropped, TooLarge");
    // The packet ID takes two bytes. The dropped message has used up ID 1.
    assert_eq!(
        client.deliver_message(&test_message("a", 1).payload_len(8)),
        "PUBLISH a q1 #2"
    );
}

#[test]
fn properties_count_towards_packet_size() {
    let mut client = client_with_max_packet_size(EMPTY_PUBLISH_BYTES + 4);
    let with_subscription_id = test_message("a", 0).subscription_ids(&[5]).payload_len(3);
    assert_eq!(
        client.deliver_message(&with_subscription_id),
        "dropped, TooLarge"
    );
    let with_expiry = test_message("a", 0).expires(client.time_after_s(9));
    assert_eq!(client.deliver_message(&with_expiry), "dropped, TooLarge");
    let with_subscription_id = test_message("a", 0).subscription_ids(&[5]).payload_len(2);
    assert_eq!(
        client.deliver_message(&with_subscription_id),
        "PUBLISH a q0 ids [5]"
    );
    assert_eq!(client.outbox.sizes, [EMPTY_PUBLISH_BYTES + 4]);
}

/// The quota is MQTT 5's send quota: Receive Maximum allows one unacknowledged message here.
#[test]
fn oversized_message_neither_uses_quota_nor_blocks_queue() {
    let mut client = open_with_connect(|connect| {
        connect.maximum_packet_size = 20.try_into().ok();
        connect.receive_maximum = 1.try_into().ok();
    });
    client.deliver_message(&test_message("a", 2).payload_len(100));
    assert_eq!(client.session().inflight_messages(), 0);
    client.deliver("b", 1);
    client.deliver_message(&test_message("c", 1).payload_len(100));
    client.deliver("d", 1);
    // Message `b` has packet ID 2, because the dropped message used up ID 1.
    let sent = client.puback(2);
    assert!(sent.starts_with("PUBLISH d q1"), "{sent}");
}

#[test]
fn retransmission_above_new_limit_is_dropped() {
    let mut client = v5().open();
    client.deliver_message(&test_message("a", 1).payload_len(100));
    client.deliver("b", 1);
    let sent = client.reconnect_with(|connect| connect.maximum_packet_size = 50.try_into().ok());
    assert_eq!(sent, "PUBLISH b q1 #2 dup");
    assert_eq!(client.session().inflight_messages(), 1);
}

#[test]
fn first_topics_get_aliases() {
    let mut client = client_with_alias_maximum(2);
    assert_eq!(
        client.deliver_all(&["a", "b", "c", "a", "b", "c"], 0),
        "PUBLISH a q0 alias 1; PUBLISH b q0 alias 2; PUBLISH c q0; \
         PUBLISH  q0 alias 1; PUBLISH  q0 alias 2; PUBLISH c q0"
    );
}

#[test]
fn aliases_apply_to_every_qos() {
    let mut client = client_with_alias_maximum(1);
    assert_eq!(client.deliver("a", 0), "PUBLISH a q0 alias 1");
    assert_eq!(client.deliver("a", 1), "PUBLISH  q1 #1 alias 1");
    assert_eq!(client.deliver("a", 2), "PUBLISH  q2 #2 alias 1");
}

#[test]
fn alias_count_is_capped_by_broker_limit() {
    let mut client = v5()
        .with_connect(|connect| connect.topic_alias_maximum = 100)
        .with_limits(|limits| limits.topic_aliases_to_client = 1)
        .open();
    assert_eq!(
        client.deliver_all(&["a", "b"], 0),
        "PUBLISH a q0 alias 1; PUBLISH b q0"
    );
}

#[test]
fn aliases_are_reset_on_reconnect() {
    let mut client = client_with_alias_maximum(2);
    client.deliver_all(&["a", "b"], 1);
    assert_eq!(
        client.reconnect(),
        "PUBLISH a q1 #1 dup alias 1; PUBLISH b q1 #2 dup alias 2"
    );
    let sent = client.reconnect_with(|connect| connect.topic_alias_maximum = 0);
    assert_eq!(sent, "PUBLISH a q1 #1 dup; PUBLISH b q1 #2 dup");
}

#[test]
fn alias_is_omitted_if_it_would_exceed_packet_size() {
    let mut client = open_with_connect(|connect| {
        connect.topic_alias_maximum = 2;
        connect.maximum_packet_size = (EMPTY_PUBLISH_BYTES as u32 + 4).try_into().ok();
    });
    let large = test_message("a", 0).payload_len(4);
    assert_eq!(client.deliver_message(&large), "PUBLISH a q0");
    assert_eq!(client.deliver("b", 0), "PUBLISH b q0 alias 1");
    assert_eq!(client.deliver("a", 0), "PUBLISH a q0 alias 2");
    assert_eq!(client.deliver("a", 0), "PUBLISH  q0 alias 2");
    // The alias property is longer than the topic, so this message fits only without it.
    assert_eq!(client.deliver_message(&large), "PUBLISH a q0");
}

#[test]
fn dropped_message_gets_no_alias() {
    let mut client = open_with_connect(|connect| {
        connect.topic_alias_maximum = 2;
        connect.maximum_packet_size = 20.try_into().ok();
    });
    client.deliver_message(&test_message("a", 0).payload_len(100));
    client.deliver_message(&test_message("b", 0).expires(client.now));
    assert_eq!(client.deliver("c", 0), "PUBLISH c q0 alias 1");
}

#[test]
fn alias_assignment_stops_at_u16_max() {
    let mut aliases = OutboundAliases::default();
    for number in 1..=u16::MAX {
        let (alias, is_known) = aliases
            .get_or_assign(&number.to_string(), u16::MAX)
            .unwrap();
        assert_eq!((alias.get(), is_known), (number, false));
    }
    assert_eq!(aliases.get_or_assign("one more", u16::MAX), None);
}

#[test]
fn v3_publish_has_no_properties() {
    let mut client = v3().open();
    let with_properties = test_message("a", 0)
        .subscription_ids(&[1, 2])
        .expires(client.time_after_s(9));
    client.deliver_message(&with_properties);
    // Fixed header (2 bytes) and topic (3).
    assert_eq!(client.outbox.sizes, [5]);
}

/// A SUBACK or UNSUBACK takes five bytes plus one per filter. From 125 filters it takes one more,
/// because its Remaining Length reaches 128 and needs a second byte. Each case pairs a Maximum
/// Packet Size with the most filters whose acknowledgement fits.
#[test]
fn request_whose_ack_would_exceed_packet_size_disconnects() {
    for (max_packet_bytes, max_filters) in [(20, 15), (129, 124), (130, 124), (131, 125)] {
        for send_request in [Client::subscribe, Client::unsubscribe] {
            let mut client = client_with_max_packet_size(max_packet_bytes);
            let trace = send_request(&mut client, &vec!["a"; max_filters]);
            assert!(!trace.contains("close"), "{trace}");
            let trace = send_request(&mut client, &vec!["a"; max_filters + 1]);
            assert_disconnected(trace, ReasonCode::PacketTooLarge);
        }
    }
    // A client that sets no Maximum Packet Size can subscribe to far more filters at once.
    for mut client in [v3().open(), v5().open()] {
        let trace = client.subscribe(&["a"; 1_000]);
        assert!(!trace.contains("close"), "{trace}");
    }
}
