//! Tests of WebSocket frame header encoding, decoding and validation.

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
fn decodes_valid_headers() {
    use Opcode::*;
    // A server's header, with its FIN bit, opcode and payload length.
    let cases: [(&[u8], bool, Opcode, u64); 10] = [
        (b"\x82\x00", true, Binary, 0),
        (b"\x02\x7d", false, Binary, 125),
        (b"\x02\x7e\x00\x7e", false, Binary, 126),
        (b"\x80\x7e\x00\x7e", true, Continuation, 126),
        (b"\x00\x7e\xff\xff", false, Continuation, 65_535),
        (b"\x82\x7f\0\0\0\0\0\x01\0\0", true, Binary, 65_536),
        (
            b"\x82\x7f\x7f\xff\xff\xff\xff\xff\xff\xff",
            true,
            Binary,
            i64::MAX as u64,
        ),
        (b"\x89\x7d", true, Ping, 125),
        (b"\x8a\x7d", true, Pong, 125),
        (b"\x88\x02", true, Close, 2),
    ];
    for (unmasked, fin, opcode, length) in cases {
        let mut masked = [unmasked, MASK_KEY.as_slice()].concat();
        masked[1] |= 0x80;
        for (reader, bytes, key) in [
            (Role::Client, unmasked, None),
            (Role::Server, masked.as_slice(), Some(MASK_KEY)),
        ] {
            let expected = Ok(Some((header(fin, opcode, length, key), bytes.len())));
            assert_eq!(Header::decode(reader, bytes), expected);
            let with_payload = [bytes, b"payload"].concat();
            assert_eq!(Header::decode(reader, &with_payload), expected);
            for end in 0..bytes.len() {
                assert_eq!(Header::decode(reader, &bytes[..end]), Ok(None));
            }
        }
    }
}

/// Each input is the shortest prefix that reveals its error.
#[test]
fn invalid_headers_are_rejected_as_early_as_possible() {
    use FrameError as E;
    use Role::{Client, Server};
    let cases: [(Role, &[u8], FrameError); 19] = [
        (Server, b"\x82\x00", E::Unmasked),
        (Server, b"\x89\x7d", E::Unmasked),
        (Client, b"\x82\x80", E::Masked),
        (Server, b"\xc2\x80", E::ReservedBits),
        (Server, b"\xa2\x80", E::ReservedBits),
        (Server, b"\x92\x80", E::ReservedBits),
        (Server, b"\x81\x80", E::Text),
        (Server, b"\x01\x80", E::Text),
        (Server, b"\x83\x80", E::ReservedOpcode(3)),
        (Server, b"\x87\x80", E::ReservedOpcode(7)),
        (Server, b"\x8b\x80", E::ReservedOpcode(11)),
        (Client, b"\x8f\x00", E::ReservedOpcode(15)),
        (Server, b"\x89\xfe", E::ControlTooLong),
        (Server, b"\x88\xff", E::ControlTooLong),
        (Server, b"\x09\x80", E::ControlFragmented),
        (Server, b"\x82\xfe\x00\x7d", E::LengthNotMinimal),
        (Server, b"\x82\xff\0\0\0\0\0\0\xff\xff", E::LengthNotMinimal),
        (Server, b"\x82\xff\x80\0\0\0\0\0\0\0", E::LengthTooLarge),
        (
            Client,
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
