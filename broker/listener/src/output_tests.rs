//! Tests of `Output`: size accounting, payload sharing, partial writes and bounded memory.

use proptest::prelude::*;
use quorate_model::retained::QoS;

use super::*;
use crate::fixture::{LimitedSocket, message, publish_head, push_publish};

#[test]
fn pending_bytes_are_counted_and_limited() {
    let mut output = Output::default();
    assert!(output.is_empty());
    assert!(output.has_capacity());
    let mut expected = Vec::new();
    let payload = vec![1; 100_000];
    while output.has_capacity() {
        expected.extend(push_publish(&mut output, &payload));
    }
    assert_eq!(output.pending_bytes(), expected.len());
    assert!(output.pending_bytes() < MAX_PENDING_BYTES + 2 * payload.len());
}

#[test]
fn large_payload_is_shared_between_receivers() {
    let payload = vec![1; LARGE_CONTENT_BYTES];
    let message = message(QoS::AtMostOnce, &payload);
    let mut outputs = [Output::default(), Output::default()];
    for output in &mut outputs {
        output.push_message(&publish_head(&message), &message);
        // Only the PUBLISH header was copied, not the payload.
        assert!(output.bytes.len() < 16);
    }
    let [first, second] = &outputs;
    assert!(Arc::ptr_eq(
        &first.shared[0].message,
        &second.shared[0].message
    ));
}

#[test]
fn large_properties_are_shared_and_sent_only_to_mqtt_5_clients() {
    let properties = vec![1; LARGE_CONTENT_BYTES];
    for payload in [vec![2], vec![2; LARGE_CONTENT_BYTES]] {
        let mut message = message(QoS::AtMostOnce, &payload);
        message.properties = &properties;
        for version in [Version::V3_1_1, Version::V5] {
            let head = PublishHead {
                version,
                properties: &properties,
                ..publish_head(&message)
            };
            let mut output = Output::default();
            output.push_message(&head, &message);
            assert!(output.bytes.len() < 16);

            let mut sent = Vec::new();
            output.write_to(&mut sent).unwrap();
            let mut expected = Vec::new();
            head.write(&mut expected);
            expected.extend_from_slice(&payload);
            assert!(sent == expected);
        }
    }
}

/// The client reads as fast as messages arrive, but stays 10,000 bytes behind.
#[test]
fn buffer_stays_bounded_when_never_fully_drained() {
    let mut output = Output::default();
    let mut socket = LimitedSocket::default();
    let mut expected = Vec::new();
    for index in 0..20_000_u32 {
        let mut payload = index.to_be_bytes().to_vec();
        // An occasional large payload is queued by reference instead of being copied into the
        // buffer.
        payload.resize(if index % 50 == 0 { 1500 } else { 100 }, 7);
        expected.extend(push_publish(&mut output, &payload));
        // Once more than 10,000 bytes are queued, let the socket accept all but the last 10,000.
        if index > 100 {
            socket.capacity += expected.len() - socket.bytes.len() - socket.capacity - 10_000;
            assert_eq!(output.write_to(&mut socket).unwrap(), WriteStatus::Blocked);
        }
        let size = output.bytes.len();
        assert!(size < 4 * MAX_POOLED_BYTES, "buffer grew to {size} bytes");
    }
    socket.capacity = usize::MAX;
    assert_eq!(output.write_to(&mut socket).unwrap(), WriteStatus::Complete);
    assert!(socket.bytes == expected);
}

proptest! {
    #[test]
    fn partial_writes_preserve_byte_order(
        payload_sizes in prop::collection::vec(
            prop_oneof![0..40_usize, LARGE_CONTENT_BYTES..3 * LARGE_CONTENT_BYTES], 1..80),
        write_limits in prop::collection::vec(1..6_000_usize, 1..50),
    ) {
        let mut output = Output::default();
        let mut expected = Vec::new();
        for (index, size) in payload_sizes.iter().enumerate() {
            expected.extend(push_publish(&mut output, &vec![index as u8; *size]));
        }
        let mut socket = LimitedSocket::default();
        for limit in write_limits.iter().cycle().take(100_000) {
            socket.capacity = *limit;
            let status = output.write_to(&mut socket).unwrap();
            prop_assert_eq!(output.pending_bytes(), expected.len() - socket.bytes.len());
            if status == WriteStatus::Complete {
                break;
            }
        }
        prop_assert!(output.is_empty());
        prop_assert!(socket.bytes == expected);
    }
}
