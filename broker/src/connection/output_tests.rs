//! Tests of `Output`, a connection's outgoing buffer: size accounting, payload sharing and partial
//! writes.
//!
//! The buffer copies packets into `bytes`, except for large payloads, which it holds by reference
//! in `payloads`, as pairs of an offset in `bytes` and the message whose payload belongs there.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use proptest::prelude::*;
use quorate_model::retained::QoS;
use quorate_mqtt::message::MessageMeta;
use quorate_mqtt::time::MonotonicTime;

use super::*;

/// A fake socket. Each write pops its size limit from `write_limits`, and returns `WouldBlock` if
/// there is none.
struct FakeSocket {
    received: Vec<u8>,
    write_limits: Vec<usize>,
}

impl Write for FakeSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(limit) = self.write_limits.pop() else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        let start_len = self.received.len();
        for slice in slices {
            let space = limit - (self.received.len() - start_len);
            self.received
                .extend_from_slice(&slice[..slice.len().min(space)]);
        }
        Ok(self.received.len() - start_len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues a PUBLISH and appends its encoding to `expected`.
fn push_publish(output: &mut Output, expected: &mut Vec<u8>, payload: &[u8]) {
    let meta = MessageMeta {
        qos: QoS::AtMostOnce,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
    // The empty slice holds the MQTT 5 properties.
    let message = MessageRef::new(meta, "topic", &[], payload);
    let head = PublishHead {
        version: Version::V3_1_1,
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: "topic",
        packet_id: None,
        topic_alias: None,
        expiry_s: None,
        subscription_ids: &[],
        properties: &[],
        payload_bytes: payload.len(),
    };
    output.push_message(&head, &message);
    head.write(expected);
    expected.extend_from_slice(payload);
}

#[test]
fn pending_bytes_are_counted_and_limited() {
    let mut output = Output::default();
    assert!(output.is_empty());
    // `has_capacity` says whether more messages may be queued. `None` stands for a connection that
    // has no buffer yet.
    assert!(has_capacity(None));
    let mut expected = Vec::new();
    let payload = vec![1; 100_000];
    while has_capacity(Some(&output)) {
        push_publish(&mut output, &mut expected, &payload);
    }
    assert_eq!(output.pending_bytes(), expected.len());
    assert!(output.pending_bytes() < MAX_PENDING_BYTES + 2 * payload.len());
}

#[test]
fn large_payload_is_shared_between_receivers() {
    let meta = MessageMeta {
        qos: QoS::AtMostOnce,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
    let payload = vec![1; LARGE_PAYLOAD_BYTES];
    let message = MessageRef::new(meta, "t", &[], &payload);
    let mut outputs = [Output::default(), Output::default()];
    for output in &mut outputs {
        let head = PublishHead {
            version: Version::V5,
            duplicate: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: "t",
            packet_id: None,
            topic_alias: None,
            expiry_s: None,
            subscription_ids: &[],
            properties: &[],
            payload_bytes: payload.len(),
        };
        output.push_message(&head, &message);
        // Only the PUBLISH header was copied, not the payload.
        assert!(output.bytes.len() < 16);
    }
    let [first, second] = &outputs;
    assert!(Arc::ptr_eq(&first.payloads[0].1, &second.payloads[0].1));
}

proptest! {
    #[test]
    fn partial_writes_preserve_byte_order(
        payload_sizes in prop::collection::vec(
            prop_oneof![0..40_usize, LARGE_PAYLOAD_BYTES..3 * LARGE_PAYLOAD_BYTES], 1..80),
        write_limits in prop::collection::vec(1..6_000_usize, 1..50),
    ) {
        let mut output = Output::default();
        let mut expected = Vec::new();
        for (index, size) in payload_sizes.iter().enumerate() {
            push_publish(&mut output, &mut expected, &vec![index as u8; *size]);
        }
        let mut socket = FakeSocket { received: Vec::new(), write_limits: Vec::new() };
        for limit in write_limits.iter().cycle().take(100_000) {
            socket.write_limits.push(*limit);
            let status = output.write_to(&mut socket).unwrap();
            prop_assert_eq!(output.pending_bytes(), expected.len() - socket.received.len());
            if status == WriteStatus::Complete {
                break;
            }
        }
        prop_assert!(output.is_empty());
        prop_assert!(socket.received == expected);
    }
}
