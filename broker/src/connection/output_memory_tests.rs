//! Checks that the memory of `Output`, a connection's buffer of unsent bytes, stays bounded for a
//! client that always lags slightly.
//!
//! `MAX_POOLED_BYTES` (64 KiB) is the capacity of the largest buffer that the broker keeps for
//! reuse.

use quorate_model::retained::QoS;
use quorate_mqtt::message::MessageMeta;
use quorate_mqtt::time::MonotonicTime;

use super::*;

/// A fake socket that accepts `capacity` bytes and then returns `WouldBlock`.
struct LimitedSocket {
    bytes: Vec<u8>,
    capacity: usize,
}

impl Write for LimitedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.capacity);
        self.bytes.extend_from_slice(&bytes[..count]);
        self.capacity -= count;
        match count {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        // Like a real socket, write less than everything only when full.
        let joined: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        self.write(&joined)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn push_publish(output: &mut Output, payload: &[u8]) {
    let meta = MessageMeta {
        qos: QoS::AtMostOnce,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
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
        payload_bytes: payload.len(),
    };
    output.push_message(&head, &MessageRef::new(meta, "a", &[], payload));
}

/// The client reads as fast as messages arrive, but stays 10,000 bytes behind.
#[test]
fn buffer_stays_bounded_when_never_fully_drained() {
    let mut output = Output::default();
    let mut socket = LimitedSocket {
        bytes: Vec::new(),
        capacity: 0,
    };
    let mut expected = Vec::new();
    for index in 0..20_000_u32 {
        let mut payload = index.to_be_bytes().to_vec();
        // An occasional large payload is queued by reference instead of being copied into the
        // buffer.
        payload.resize(if index % 50 == 0 { 1500 } else { 100 }, 7);
        let length = payload.len();
        push_publish(&mut output, &payload);
        // Encode the expected PUBLISH by hand. The topic "a" takes 3 bytes with its length.
        let remaining_length = length + 3;
        match length {
            100 => expected.extend([0x30, remaining_length as u8]),
            _ => expected.extend([
                0x30,
                remaining_length as u8 | 0x80,
                (remaining_length >> 7) as u8,
            ]),
        }
        expected.extend([0, 1, b'a']);
        expected.extend(payload);
        // Once more than 10,000 bytes are queued, let the socket accept all but the last 10,000.
        if index > 100 {
            socket.capacity += expected.len() - socket.bytes.len() - socket.capacity - 10_000;
            assert_eq!(output.write_to(&mut socket).unwrap(), WriteStatus::Blocked);
        }
        assert!(
            output.bytes.len() < 4 * MAX_POOLED_BYTES,
            "buffer grew to {} bytes",
            output.bytes.len()
        );
    }
    socket.capacity = usize::MAX;
    assert_eq!(output.write_to(&mut socket).unwrap(), WriteStatus::Complete);
    assert!(socket.bytes == expected);
}
