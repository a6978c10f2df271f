//! Tests of WebSocket frame header encoding, decoding and validation.
//!
//! In RFC 6455, a header's first byte holds FIN and the opcode, and its second the mask bit and the
//! payload length. An extended length and the masking key may follow. `Header::decode` takes the
//! role of the receiver: frames sent to a server are masked, and frames sent to a client are not.

use proptest::prelude::*;

use super::*;

const MASK_KEY: [u8; 4] = [1, 2, 3, 4];

fn header(fin: bool, opcode: Opcode, payload_bytes: u64, key: Option<[u8; 4]>) -> Header {
    Header {
        fin,
        opcode,
        payload_bytes,
        key,
    }
}

#[test]
fn decodes_valid_client_headers() {
    use Opcode::*;
    let cases: [(&[u8], Header); 8] = [
        (
            b"\x82\x80\x01\x02\x03\x04",
            header(true, Binary, 0, Some(MASK_KEY)),
        ),
        (
            b"\x02\xfd\x01\x02\x03\x04",
            header(false, Binary, 125, Some(MASK_KEY)),
        ),
        (
            b"\x80\xfe\x00\x7e\x01\x02\x03\x04",
            header(true, Continuation, 126, Some(MASK_KEY)),
        ),
        (
            b"\x00\xfe\xff\xff\x01\x02\x03\x04",
            header(false, Continuation, 65_535, Some(MASK_KEY)),
        ),
        (
            b"\x82\xff\x00\x00\x00\x00\x00\x01\x00\x00\x01\x02\x03\x04",
            header(true, Binary, 65_536, Some(MASK_KEY)),
        ),
        (
            b"\x82\xff\x7f\xff\xff\xff\xff\xff\xff\xff\x01\x02\x03\x04",
            header(true, Binary, i64::MAX as u64, Some(MASK_KEY)),
        ),
        (
            b"\x89\xfd\x01\x02\x03\x04",
            header(true, Ping, 125, Some(MASK_KEY)),
        ),
        (
            b"\x88\x82\x01\x02\x03\x04",
            header(true, Close, 2, Some(MASK_KEY)),
        ),
    ];
    for (bytes, expected) in cases {
        let with_payload = [bytes, b"payload"].concat();
        assert_eq!(
            Header::decode(Role::Server, &with_payload),
            Ok(Some((expected, bytes.len())))
        );
        for end in 0..bytes.len() {
            assert_eq!(Header::decode(Role::Server, &bytes[..end]), Ok(None));
        }
    }
}

#[test]
fn decodes_valid_server_headers() {
    let cases: [(&[u8], Header); 3] = [
        (b"\x82\x00", header(true, Opcode::Binary, 0, None)),
        (b"\x8a\x7d", header(true, Opcode::Pong, 125, None)),
        (
            b"\x02\x7e\x00\x7e",
            header(false, Opcode::Binary, 126, None),
        ),
    ];
    for (bytes, expected) in cases {
        assert_eq!(
            Header::decode(Role::Client, bytes),
            Ok(Some((expected, bytes.len())))
        );
    }
}

/// Each input is the shortest prefix that reveals its error.
#[test]
fn invalid_headers_are_rejected_as_early_as_possible() {
    use FrameError as E;
    let cases: [(Role, &[u8], FrameError); 19] = [
        (Role::Server, b"\x82\x00", E::Unmasked),
        (Role::Server, b"\x89\x7d", E::Unmasked),
        (Role::Client, b"\x82\x80", E::Masked),
        (Role::Server, b"\xc2\x80", E::ReservedBits),
        (Role::Server, b"\xa2\x80", E::ReservedBits),
        (Role::Server, b"\x92\x80", E::ReservedBits),
        (Role::Server, b"\x81\x80", E::Text),
        (Role::Server, b"\x01\x80", E::Text),
        (Role::Server, b"\x83\x80", E::ReservedOpcode(3)),
        (Role::Server, b"\x87\x80", E::ReservedOpcode(7)),
        (Role::Server, b"\x8b\x80", E::ReservedOpcode(11)),
        (Role::Client, b"\x8f\x00", E::ReservedOpcode(15)),
        (Role::Server, b"\x89\xfe", E::ControlTooLong),
        (Role::Server, b"\x88\xff", E::ControlTooLong),
        (Role::Server, b"\x09\x80", E::ControlFragmented),
        (Role::Server, b"\x82\xfe\x00\x7d", E::LengthNotMinimal),
        (
            Role::Server,
            b"\x82\xff\x00\x00\x00\x00\x00\x00\xff\xff",
            E::LengthNotMinimal,
        ),
        (
            Role::Server,
            b"\x82\xff\x80\x00\x00\x00\x00\x00\x00\x00",
            E::LengthTooLarge,
        ),
        (
            Role::Client,
            b"\x82\x7f\xff\xff\xff\xff\xff\xff\xff\xff",
            E::LengthTooLarge,
        ),
    ];
    for (role, bytes, error) in cases {
        assert_eq!(Header::decode(role, bytes), Err(error), "{bytes:02x?}");
        for end in 0..bytes.len() {
            assert_eq!(Header::decode(role, &bytes[..end]), Ok(None));
        }
    }
}

#[test]
fn errors_map_to_close_codes() {
    let too_big = FrameError::MessageTooBig { bytes: 2, limit: 1 };
    // In RFC 6455, 1002 is a protocol error, 1003 unsupported data, 1007 invalid data (here a close
    // reason that is not UTF-8) and 1009 a message that is too big. 1005 must never be sent.
    let cases = [
        (FrameError::Text, 1003),
        (too_big, 1009),
        (FrameError::CloseReason, 1007),
        (FrameError::Unmasked, 1002),
        (FrameError::CloseCode(1005), 1002),
    ];
    for (error, number) in cases {
        assert_eq!(error.close_code().number(), number);
    }
}

fn any_opcode() -> impl Strategy<Value = Opcode> {
    prop_oneof![
        Just(Opcode::Continuation),
        Just(Opcode::Binary),
        Just(Opcode::Close),
        Just(Opcode::Ping),
        Just(Opcode::Pong),
    ]
}

proptest! {
    #[test]
    fn encode_then_decode_round_trips(
        opcode in any_opcode(),
        fin: bool,
        bits in 0_u32..64,
        length: u64,
        key: Option<[u8; 4]>,
    ) {
        // Keep `bits` bits of the random length, so that short and long encodings both occur.
        let payload_bytes = length.checked_shr(64 - bits).unwrap_or(0);
        // A control frame is never fragmented and has at most 125 bytes of payload.
        let header = if opcode.is_control() {
            header(true, opcode, payload_bytes % 126, key)
        } else {
            header(fin, opcode, payload_bytes, key)
        };
        let role = if key.is_some() { Role::Server } else { Role::Client };
        let bytes = header.encode();
        let length = bytes.as_slice().len();
        prop_assert_eq!(Header::decode(role, bytes.as_slice()), Ok(Some((header, length))));
    }

    #[test]
    fn decode_then_encode_round_trips(
        bytes in proptest::collection::vec(any::<u8>(), 0..20),
        is_server: bool,
    ) {
        let role = if is_server { Role::Server } else { Role::Client };
        if let Ok(Some((header, length))) = Header::decode(role, &bytes) {
            let encoded = header.encode();
            prop_assert_eq!(encoded.as_slice(), &bytes[..length]);
        }
    }
}
