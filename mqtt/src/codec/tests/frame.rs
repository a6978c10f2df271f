//! Tests of framing: `split` finds packet boundaries in a byte stream using the Remaining Length
//! field, and enforces the maximum packet size.

use proptest::prelude::*;

use super::arbitrary::{any_packet, any_version};
use super::{encode_to_vec, encode_varint, parse_hex};
use crate::codec::frame::{Frame, MAX_VARIABLE_INTEGER, Split, split, variable_integer_bytes};
use crate::codec::{DecodeError, Malformed};
use crate::reason::ReasonCode;
use crate::version::Version;

const NO_LIMIT: usize = usize::MAX;

#[test]
fn splits_off_one_packet_at_a_time() {
    let stream = parse_hex("30 04 0001'a' 00 c0 00");
    for (start, first_byte, body, len) in [(0, 0x30, &stream[2..6], 6), (6, 0xc0, &[][..], 2)] {
        let frame = Frame { first_byte, body };
        let complete = Split::Complete { frame, len };
        assert_eq!(split(&stream[start..], NO_LIMIT), Ok(complete));
    }
}

#[test]
fn partial_packet_reports_total_size_once_known() {
    // The input and the packet's total size: first byte, 1 to 4 length bytes and body.
    let cases = [
        ("", None),
        ("30", None),
        ("30 80", None),
        ("30 ff ff ff", None),
        ("30 04", Some(6)),
        ("30 04 00 00 00", Some(6)),
        ("30 80 01", Some(131)),
        ("30 ff ff ff 7f 00", Some(5 + MAX_VARIABLE_INTEGER)),
    ];
    for (notation, total) in cases {
        let bytes = parse_hex(notation);
        let partial = Split::Partial { total };
        assert_eq!(split(&bytes, NO_LIMIT), Ok(partial), "{notation}");
    }
}

#[test]
fn remaining_length_must_be_minimal_and_at_most_four_bytes() {
    for notation in [
        "30 80 80 80 80",
        "30 ff ff ff ff",
        "30 ff ff ff ff 7f",
        "30 80 80 80 80 00",
        "30 80 00",
        "30 ff 00",
        "30 80 80 00",
        "30 81 80 80 00",
    ] {
        let error = DecodeError::Malformed(Malformed::VariableInteger);
        for limit in [NO_LIMIT, 10] {
            assert_eq!(split(&parse_hex(notation), limit), Err(error), "{notation}");
        }
        assert_eq!(error.reason(), ReasonCode::MalformedPacket);
    }
}

#[test]
fn oversized_packet_is_rejected_from_header_alone() {
    let error = DecodeError::TooLarge {
        bytes: 5 + MAX_VARIABLE_INTEGER,
        limit: 1000,
    };
    assert_eq!(split(&parse_hex("30 ff ff ff 7f"), 1000), Err(error));
    assert_eq!(error.reason(), ReasonCode::PacketTooLarge);

    let header_only = parse_hex("30 7f");
    let partial = Split::Partial { total: Some(129) };
    assert_eq!(split(&header_only, 129), Ok(partial));
    let error = DecodeError::TooLarge {
        bytes: 129,
        limit: 128,
    };
    assert_eq!(split(&header_only, 128), Err(error));
    assert!(split(&parse_hex("c0 00"), 2).is_ok());
    assert!(split(&parse_hex("c0 00"), 1).is_err());
}

#[test]
fn remaining_length_boundaries_match_the_standard() {
    let table = [
        (0, "00"),
        (127, "7f"),
        (128, "80 01"),
        (16_383, "ff 7f"),
        (16_384, "80 80 01"),
        (2_097_151, "ff ff 7f"),
        (2_097_152, "80 80 80 01"),
        (268_435_455, "ff ff ff 7f"),
    ];
    for (value, notation) in table {
        let length = parse_hex(notation);
        assert_eq!(encode_varint(value), length);
        assert_eq!(variable_integer_bytes(value), length.len());
        let total = 1 + length.len() + value;
        let header = [&[0x30][..], &length].concat();
        let result = split(&header, NO_LIMIT).unwrap();
        match value {
            0 => assert!(matches!(result, Split::Complete { len: 2, .. })),
            _ => assert_eq!(result, Split::Partial { total: Some(total) }),
        }
    }
}

/// Feeds `stream` to `split` in chunks, buffering partial packets as a connection would. Returns
/// the first byte and body of each frame.
fn split_in_chunks(stream: &[u8], chunk_sizes: &[usize]) -> Vec<(u8, Vec<u8>)> {
    let mut buffer = Vec::new();
    let mut frames = Vec::new();
    let mut rest = stream;
    let mut chunk_sizes = chunk_sizes.iter().cycle();
    while !rest.is_empty() {
        let chunk_size = *chunk_sizes.next().unwrap();
        let (chunk, remainder) = rest.split_at(chunk_size.min(rest.len()));
        buffer.extend_from_slice(chunk);
        rest = remainder;
        loop {
            match split(&buffer, NO_LIMIT).unwrap() {
                Split::Complete { frame, len } => {
                    frames.push((frame.first_byte, frame.body.to_vec()));
                    buffer.drain(..len);
                }
                Split::Partial { total } => {
                    assert!(total.is_none_or(|total| total > buffer.len()));
                    break;
                }
            }
        }
    }
    assert!(buffer.is_empty(), "unconsumed bytes: {buffer:02x?}");
    frames
}

fn encoded_packets(version: Version) -> impl Strategy<Value = Vec<Vec<u8>>> {
    let packet = any_packet(version).prop_map(move |packet| encode_to_vec(version, &packet));
    prop::collection::vec(packet, 1..6)
}

proptest! {
    #[test]
    fn framing_is_independent_of_chunk_boundaries(
        packets in any_version().prop_flat_map(encoded_packets),
        chunk_sizes in prop::collection::vec(1..40_usize, 1..10),
    ) {
        let stream = packets.concat();
        let single_chunk_frames = split_in_chunks(&stream, &[stream.len()]);
        prop_assert_eq!(single_chunk_frames.len(), packets.len());
        for ((first_byte, body), packet) in single_chunk_frames.iter().zip(&packets) {
            prop_assert_eq!(*first_byte, packet[0]);
            prop_assert!(packet.ends_with(body));
        }
        prop_assert_eq!(&split_in_chunks(&stream, &chunk_sizes), &single_chunk_frames);
        prop_assert_eq!(&split_in_chunks(&stream, &[1]), &single_chunk_frames);
    }
}
