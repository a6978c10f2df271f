//! Tests of topics and filters with as many levels as MQTT can encode: a string holds at most
//! 65,535 bytes, and so at most 65,536 levels. The node must reject them cheaply.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use super::target_node::{BASE_GROWTH_MB, TargetNode};
use crate::support::client::message;
use crate::support::load::quick_or_full;
use crate::support::mqtt::{ALL_QOS, last_will};

const VERSIONS: [Version; 2] = [Version::V3_1_1, Version::V5];

fn repetitions() -> usize {
    quick_or_full(3, 50)
}

fn deepest_topic() -> String {
    "/".repeat(65_535)
}

#[test]
fn publish_with_too_many_levels_is_rejected() {
    let mut target = TargetNode::start(&[]);
    let topic = deepest_topic();
    for _ in 0..repetitions() {
        for qos in ALL_QOS {
            for retain in [false, true] {
                let publish = Publish {
                    retain,
                    ..message(&topic, qos, b"x")
                };
                let mut v3_client = target.connect(Version::V3_1_1, "v3-client");
                v3_client.send(&Packet::Publish(publish.clone()));
                // MQTT 3.1.1 cannot report the error, so the connection closes without a reason
                // code.
                assert_eq!(v3_client.close_reason(), None);
                let mut client = target.connect(Version::V5, "client");
                client.send(&Packet::Publish(publish));
                // 0x90 is Topic Name Invalid. At QoS 0 it comes in a DISCONNECT; otherwise it
                // follows the packet ID in the PUBACK or PUBREC.
                if qos == QoS::AtMostOnce {
                    assert_eq!(client.close_reason(), Some(0x90));
                } else {
                    assert_eq!(client.receive().body[2], 0x90);
                }
            }
        }
    }
    target.assert_withstood(BASE_GROWTH_MB);
}

#[test]
fn filter_with_too_many_levels_is_rejected() {
    let mut target = TargetNode::start(&[]);
    // With the trailing `#`, this fills the maximum string length.
    let wildcards = "+/".repeat(32_767);
    let filters = [
        deepest_topic(),
        format!("{wildcards}#"),
        wildcards,
        format!("$share/g/{}", "/".repeat(60_000)),
    ];
    for filter in (0..repetitions()).flat_map(|_| &filters) {
        for version in VERSIONS {
            let mut client = target.connect(version, "client");
            let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
            client.send_subscribe(1, &[(filter.as_str(), options), ("good", options)]);
            let suback = client.receive();
            // The SUBACK (first byte 0x90) refuses the first filter, with Topic Filter Invalid in
            // MQTT 5.0 and Failure in 3.1.1. It grants QoS 1 for the second.
            let refusal_code = if version.is_v5() { 0x8f } else { 0x80 };
            assert_eq!(
                (suback.first_byte, suback.body.ends_with(&[refusal_code, 1])),
                (0x90, true)
            );
        }
    }
    target.assert_withstood(BASE_GROWTH_MB);
}

#[test]
fn will_with_too_many_levels_is_rejected() {
    let mut target = TargetNode::start(&[]);
    let topic = deepest_topic();
    for version in (0..repetitions()).flat_map(|_| VERSIONS) {
        let connect = Connect {
            will: Some(last_will(&topic, true)),
            ..Connect::new(version, "client")
        };
        let mut client = target.open(version);
        client.send(&Packet::Connect(connect));
        // MQTT 5.0 reports Topic Name Invalid. MQTT 3.1.1 has no return code for this.
        let refusal_code = version.is_v5().then_some(0x90);
        assert_eq!(client.close_reason(), refusal_code);
    }
    target.assert_withstood(BASE_GROWTH_MB);
}
