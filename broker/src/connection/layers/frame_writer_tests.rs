//! Tests of outgoing WebSocket framing with partial writes, pings and closing.
//!
//! `FrameWriter` drains an `Output`, a connection's queue of encoded MQTT packets, into a socket as
//! binary frames.

use std::io::IoSlice;
use std::num::NonZeroU32;

use quorate_model::retained::QoS;
use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::session::Outbox;
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use super::*;
use crate::connection::{ConnectionOutbox, OutputPool};
use crate::websocket::frame::{Header, Role};

/// A fake socket that accepts `capacity` bytes and then returns `WouldBlock`.
#[derive(Default)]
struct LimitedSocket {
    bytes: Vec<u8>,
    capacity: usize,
}

impl Write for LimitedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.capacity);
        if count == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.bytes.extend_from_slice(&bytes[..count]);
        self.capacity -= count;
        Ok(count)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut total = 0;
        for slice in slices {
            match self.write(slice) {
                Ok(count) => total += count,
                Err(error) if total == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(total)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues a QoS 0 PUBLISH on topic `a`, encoded as the broker would for a client.
fn push_publish(output: &mut Output, payload: &[u8]) {
    let meta = MessageMeta {
        qos: QoS::AtMostOnce,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: None,
    };
    let head = PublishHead {
        version: Version::V5,
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: "a",
        packet_id: None,
        topic_alias: None,
        expiry_s: None,
        subscription_ids: &[NonZeroU32::MIN],
        properties: &[],
        payload_bytes: payload.len(),
    };
    let mut boxed = Some(Box::new(std::mem::take(output)));
    let mut outbox = ConnectionOutbox {
        version: Version::V5,
        max_packet_bytes: u32::MAX,
        output: &mut boxed,
        pool: &mut OutputPool::default(),
    };
    outbox.send_message(&head, &MessageRef::new(meta, "a", &[], payload));
    *output = *boxed.unwrap();
}

/// Queues a mix of small (copied) and large (shared) payloads.
fn push_publishes(output: &mut Output, count: usize) {
    for index in 0..count {
        let length = if index % 3 == 1 { 3000 } else { 10 + index };
        push_publish(output, &vec![index as u8; length]);
    }
}

/// The bytes of `push_publishes` without WebSocket framing.
fn unframed_bytes(count: usize) -> Vec<u8> {
    let mut output = Output::default();
    push_publishes(&mut output, count);
    let mut bytes = Vec::new();
    assert_eq!(output.write_to(&mut bytes).unwrap(), WriteStatus::Complete);
    bytes
}

/// Returns the concatenated payload of the binary frames, and the opcodes of all frames in order.
fn unframe(mut bytes: &[u8]) -> (Vec<u8>, Vec<Opcode>) {
    let mut payload = Vec::new();
    let mut opcodes = Vec::new();
    while let Some((header, payload_start)) = Header::decode(Role::Client, bytes).unwrap() {
        let end = payload_start + header.payload_bytes as usize;
        if header.opcode == Opcode::Binary {
            payload.extend_from_slice(&bytes[payload_start..end]);
        }
        assert!(header.fin);
        opcodes.push(header.opcode);
        bytes = &bytes[end..];
    }
    assert_eq!(bytes, b"");
    (payload, opcodes)
}

#[test]
fn frames_stay_intact_across_partial_writes() {
    let expected = unframed_bytes(40);
    for capacity in [1, 2, 3, 13, 100, 1000, 5000, 1 << 20] {
        let mut writer = FrameWriter::default();
        let mut output = Output::default();
        push_publishes(&mut output, 40);
        let mut socket = LimitedSocket::default();
        let mut writes = 0;
        loop {
            if writes == 1 {
                // Control frames wait for the frame in progress, and only the last ping is
                // answered.
                writer.queue_pong(b"first");
                writer.queue_pong(b"second");
                writer.close();
            }
            writes += 1;
            socket.capacity = capacity;
            let status = writer.write(&mut output, &mut socket).unwrap();
            if status == WriteStatus::Complete && writes > 1 {
                break;
            }
        }
        let (payload, opcodes) = unframe(&socket.bytes);
        assert!(payload == expected, "{capacity}");
        assert_eq!(opcodes, [Opcode::Binary, Opcode::Pong, Opcode::Close]);
        assert!(output.is_empty() && !writer.wants_write());
    }
}

#[test]
fn output_queued_mid_frame_goes_into_next_frame() {
    let mut writer = FrameWriter::default();
    let mut output = Output::default();
    push_publish(&mut output, &[1; 2000]);
    let mut socket = LimitedSocket {
        capacity: 700,
        ..LimitedSocket::default()
    };
    assert_eq!(
        writer.write(&mut output, &mut socket).unwrap(),
        WriteStatus::Blocked
    );
    push_publish(&mut output, &[2; 2000]);
    push_publish(&mut output, &[3; 20]);
    socket.capacity = usize::MAX;
    assert_eq!(
        writer.write(&mut output, &mut socket).unwrap(),
        WriteStatus::Complete
    );
    let (payload, opcodes) = unframe(&socket.bytes);
    assert_eq!(opcodes, [Opcode::Binary, Opcode::Binary]);
    // Each PUBLISH has 8 header bytes; the two large ones need one more length byte each.
    assert_eq!(payload.len(), 4020 + 3 * 8 + 2);
}

#[test]
fn first_close_code_wins_and_is_sent_only_after_close() {
    let mut writer = FrameWriter::default();
    writer.set_close_code(Some(CloseCode::TOO_BIG));
    // On its own, `None` would choose a close frame without a code.
    writer.set_close_code(None);
    assert!(!writer.wants_write());
    writer.close();
    writer.close();
    let mut bytes = Vec::new();
    for _ in 0..2 {
        let status = writer.write(&mut Output::default(), &mut bytes).unwrap();
        assert_eq!(status, WriteStatus::Complete);
    }
    // A close frame with code 1009, message too big.
    assert_eq!(bytes, [0x88, 2, 0x03, 0xf1]);
}
