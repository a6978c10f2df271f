//! Tests that `PublishHead`, which encodes everything in a PUBLISH before the payload, produces the
//! same bytes as the general packet encoder.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::packets::{id, qos0_publish, subscription_ids};
use super::{ALL_VERSIONS, encode_to_vec};
use crate::codec::{PublishHead, UserProperties, write_properties};
use crate::packet::{Packet, Publish, PublishProperties};
use crate::version::Version;

/// Asserts that the head followed by the payload equals the fully encoded packet, and that writing
/// the head appends to the buffer.
#[track_caller]
fn assert_head_matches_encoder(version: Version, publish: Publish<'_>) {
    let ids: Vec<NonZeroU32> = publish.subscription_ids.iter().collect();
    // `write_properties` omits the Message Expiry Interval, which the head takes separately.
    let mut properties = Vec::new();
    write_properties(&publish.properties, &mut properties);
    let head = PublishHead {
        version,
        duplicate: publish.duplicate,
        qos: publish.qos,
        retain: publish.retain,
        topic: publish.topic,
        packet_id: publish.packet_id,
        topic_alias: publish.topic_alias,
        expiry_s: publish.properties.expiry_s,
        subscription_ids: &ids,
        properties: &properties,
        payload_bytes: publish.payload.len(),
    };
    let mut out = b"before".to_vec();
    head.write(&mut out);
    out.extend_from_slice(publish.payload);
    let expected = encode_to_vec(version, &Packet::Publish(publish));
    assert_eq!(out.strip_prefix(b"before"), Some(&expected[..]));
    assert_eq!(head.packet_bytes(), expected.len());
}

fn for_each_property_set(mut visit: impl FnMut(PublishProperties<'_>)) {
    let mut buffer = Vec::new();
    let long_value = "v".repeat(200);
    for expiry_s in [None, Some(0), Some(u32::MAX)] {
        for correlation_data in [None, Some(&b"\0\xff"[..])] {
            for pairs in [vec![], vec![("k", ""), ("k", long_value.as_str())]] {
                visit(PublishProperties {
                    payload_is_utf8: expiry_s.map(|seconds| seconds == 0),
                    expiry_s,
                    content_type: correlation_data.map(|_| "t"),
                    response_topic: correlation_data.map(|_| "r"),
                    correlation_data,
                    user_properties: UserProperties::build(pairs, &mut buffer),
                });
            }
        }
    }
}

/// Calls `visit` with every valid combination of DUP, QoS and RETAIN.
fn for_each_flag_set(mut visit: impl FnMut(bool, QoS, bool)) {
    for retain in [false, true] {
        visit(false, QoS::AtMostOnce, retain);
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            visit(false, qos, retain);
            visit(true, qos, retain);
        }
    }
}

#[test]
fn head_matches_encoder_for_all_field_combinations() {
    let payload = vec![7; 20_000];
    let mut case_count = 0;
    for version in ALL_VERSIONS {
        for_each_flag_set(|duplicate, qos, retain| {
            for topic_alias in [None, NonZeroU16::new(1)] {
                for ids in [&[][..], &[1], &[127, 128, 16_384, 268_435_455]] {
                    let subscription_ids = subscription_ids(ids);
                    for_each_property_set(|properties| {
                        for payload_bytes in [0, 16, 200, 20_000] {
                            case_count += 1;
                            let publish = Publish {
                                duplicate,
                                qos,
                                retain,
                                topic: "sensors/1",
                                packet_id: (qos != QoS::AtMostOnce).then(|| id(258)),
                                topic_alias,
                                subscription_ids,
                                properties,
                                payload: &payload[..payload_bytes],
                            };
                            assert_head_matches_encoder(version, publish);
                        }
                    });
                }
            }
        });
    }
    // Versions, flag sets, aliases, subscription ID lists, property sets and payload sizes.
    assert_eq!(case_count, 3 * 10 * 2 * 3 * 12 * 4);
}

#[test]
fn head_matches_encoder_at_remaining_length_boundaries() {
    let payload = vec![7; 2_097_160];
    for version in ALL_VERSIONS {
        // The Remaining Length field grows by one byte at each of these values.
        for boundary in [128, 16_384, 2_097_152] {
            for payload_bytes in boundary - 8..boundary + 2 {
                let publish = qos0_publish("a", &payload[..payload_bytes]);
                assert_head_matches_encoder(version, publish);
            }
        }
    }
}

#[test]
#[should_panic = "268435456 bytes"]
fn exceeding_max_remaining_length_panics() {
    let head = PublishHead {
        version: Version::V3_1_1,
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: "a",
        packet_id: None,
        topic_alias: None,
        expiry_s: None,
        subscription_ids: &[],
        properties: &[],
        // With the topic and its two-byte length, this is one above the maximum of 268,435,455.
        payload_bytes: 268_435_453,
    };
    head.write(&mut Vec::new());
}
