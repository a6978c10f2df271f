//! Conformance tests for SUBACK and UNSUBACK reason codes: one valid code per topic filter, in
//! request order.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{UNSUBACK, subscribe, unsubscribe};
use crate::support::{TestBroker, VERSIONS};

conformance! {
    suback_codes_follow_filter_order: v5 ["3.9.3-1", "3.8.4-6"], v3 ["3.9.3-1"];
    suback_uses_only_valid_codes: v5 ["3.9.3-2", "3.8.4-7"], v3 ["3.9.3-2"];
    unsuback_codes_follow_filter_order: v5 ["3.11.3-1"];
    unsuback_uses_only_valid_codes: v5 ["3.11.3-2"];
    v3_unsuback_has_no_codes: v3 ["3.10.4-4"];
}

/// Returns `count` distinct filters, each with a requested QoS, in an irregular QoS pattern.
fn filter_requests(count: usize) -> Vec<(String, u8)> {
    let qos = |index: usize| ((index * index + index / 5) % 3) as u8;
    let request = |index| (format!("filter/{index}"), qos(index));
    (0..count).map(request).collect()
}

fn suback_codes_follow_filter_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let requests = filter_requests(50);
        let filters: Vec<_> = requests
            .iter()
            .map(|(filter, qos)| (filter.as_bytes(), *qos))
            .collect();
        let codes: Vec<u8> = requests.iter().map(|(_, qos)| *qos).collect();
        // The filters are new in the first pass and already subscribed in the second.
        for _ in 0..2 {
            client.send_bytes(&subscribe(version, 1, &[], &filters));
            let suback = client.receive();
            // The codes follow the packet ID and, in MQTT 5, the property length.
            let header_len = if version.is_v5() { 3 } else { 2 };
            assert_eq!(suback.body[header_len..], codes);
        }
    }
}

/// While the cluster is unreachable, new filters fail with 0x80 and existing ones are granted.
fn suback_uses_only_valid_codes() {
    let broker = TestBroker::start();
    for version in [Version::V3_1_1, Version::V5] {
        let mut client = broker.subscriber(version, "client", "old", QoS::AtMostOnce);
        broker.control_plane.set_unavailable(true);
        let filters: [(&[u8], u8); 4] = [(b"old", 2), (b"new", 1), (b"new/#", 2), (b"old", 1)];
        client.send_bytes(&subscribe(version, 1, &[], &filters));
        let suback = client.receive();
        let header_len = if version.is_v5() { 3 } else { 2 };
        assert_eq!(suback.body[header_len..], [2, 0x80, 0x80, 1]);
        let filters: [(&[u8], u8); 3] = [(b"twice", 1), (b"old", 2), (b"twice", 2)];
        client.send_bytes(&subscribe(version, 2, &[], &filters));
        let suback = client.receive();
        assert_eq!(suback.body[header_len..], [0x80, 2, 0x80]);
        broker.control_plane.set_unavailable(false);
    }
}

fn unsuback_codes_follow_filter_order() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    client.subscribe(&[("a", options), ("b/#", options), ("$share/g/c", options)]);
    let filters = ["x", "a", "b", "b/#", "a", "c", "$share/g/c", "$share/h/c"];
    let filters = filters.map(str::as_bytes);
    client.send_bytes(&unsubscribe(Version::V5, 7, &filters));
    let not_found = 0x11;
    let success = 0;
    // Packet ID 7 and an empty property list, then one code per filter.
    let expected = [
        0, 7, 0, not_found, success, not_found, success, not_found, not_found, success, not_found,
    ];
    client.expect_packet(UNSUBACK, &expected);
}

fn unsuback_uses_only_valid_codes() {
    let broker = TestBroker::start();
    let mut client = broker.subscriber(Version::V5, "client", "t", QoS::AtMostOnce);
    // Unsubscribing succeeds even while the cluster is unreachable.
    broker.control_plane.set_unavailable(true);
    let codes = client.unsubscribe(&["t", "t"]);
    let expected = [ReasonCode::Success, ReasonCode::NoSubscriptionExisted];
    assert_eq!(codes, expected);
    broker.control_plane.set_unavailable(false);
}

fn v3_unsuback_has_no_codes() {
    let broker = TestBroker::start();
    for version in [Version::V3_1, Version::V3_1_1] {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtMostOnce);
        client.send_bytes(&unsubscribe(version, 0x0708, &[b"x", b"t", b"y"]));
        client.expect_packet(UNSUBACK, &[7, 8]);
    }
}
