//! Tests of outgoing WebSocket framing with partial writes, pings and closing.

use super::*;
use crate::fixture::{LimitedSocket, push_publish};
use crate::websocket::frame::{Header, Role};

/// Queues a mix of small (copied) and large (shared) payloads, and returns the unframed bytes.
fn push_publishes(output: &mut Output, count: usize) -> Vec<u8> {
    let mut encoded = Vec::new();
    for index in 0..count {
        let length = if index % 3 == 1 { 3000 } else { 10 + index };
        encoded.extend(push_publish(output, &vec![index as u8; length]));
    }
    encoded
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
    for capacity in [1, 2, 3, 13, 100, 1000, 5000, 1 << 20] {
        let mut writer = FrameWriter::default();
        let mut output = Output::default();
        let expected = push_publishes(&mut output, 40);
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
    let mut expected = push_publish(&mut output, &[1; 2000]);
    let mut socket = LimitedSocket {
        capacity: 700,
        ..LimitedSocket::default()
    };
    let status = writer.write(&mut output, &mut socket).unwrap();
    assert_eq!(status, WriteStatus::Blocked);
    expected.extend(push_publish(&mut output, &[2; 2000]));
    expected.extend(push_publish(&mut output, &[3; 20]));
    socket.capacity = usize::MAX;
    let status = writer.write(&mut output, &mut socket).unwrap();
    assert_eq!(status, WriteStatus::Complete);
    let (payload, opcodes) = unframe(&socket.bytes);
    assert_eq!(opcodes, [Opcode::Binary, Opcode::Binary]);
    assert_eq!(payload, expected);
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
