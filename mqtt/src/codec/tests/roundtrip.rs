//! Property tests of the codec: every packet survives a round trip, and random or mutated input
//! never causes a panic.

use proptest::prelude::*;

use super::arbitrary::{any_packet, any_version};
use super::{decode_one, encode_to_vec};
use crate::codec::frame::{Frame, Split, split};
use crate::codec::{decode, decode_connect, encode_within};
use crate::packet::Packet;
use crate::version::Version;

/// If `frame` decodes, asserts that the packet re-encodes and decodes to the same value.
fn check_frame(version: Version, frame: Frame<'_>) {
    let Ok(packet) = decode(version, frame) else {
        return;
    };
    let reencoded = encode_to_vec(version, &packet);
    assert_eq!(decode_one(version, &reencoded).as_ref(), Ok(&packet));
    // Re-encoding must not grow the packet. The fixed header takes at most 5 bytes.
    assert!(reencoded.len() <= 5 + frame.body.len());
}

/// Checks each frame of `stream`, stopping at the first incomplete or invalid fixed header.
fn check_stream(version: Version, mut stream: &[u8]) {
    while let Ok(Split::Complete { frame, len }) = split(stream, stream.len()) {
        check_frame(version, frame);
        let _ = decode_connect(frame);
        stream = &stream[len..];
    }
}

/// A random corruption of a byte buffer.
#[derive(Clone, Debug)]
enum Mutation {
    SetByte(prop::sample::Index, u8),
    FlipBit(prop::sample::Index, u8),
    Insert(prop::sample::Index, u8),
    Remove(prop::sample::Index),
    Truncate(prop::sample::Index),
    /// Appends a copy of the bytes between the two positions.
    AppendCopy(prop::sample::Index, prop::sample::Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let any_index = any::<prop::sample::Index>;
    prop_oneof![
        (any_index(), any::<u8>()).prop_map(|(position, byte)| Mutation::SetByte(position, byte)),
        (any_index(), 0..8_u8).prop_map(|(position, bit)| Mutation::FlipBit(position, bit)),
        (any_index(), any::<u8>()).prop_map(|(position, byte)| Mutation::Insert(position, byte)),
        any_index().prop_map(Mutation::Remove),
        any_index().prop_map(Mutation::Truncate),
        (any_index(), any_index()).prop_map(|(from, to)| Mutation::AppendCopy(from, to)),
    ]
}

fn mutate(bytes: &mut Vec<u8>, mutation: &Mutation) {
    if bytes.is_empty() {
        return;
    }
    let length = bytes.len();
    match mutation {
        Mutation::SetByte(position, byte) => bytes[position.index(length)] = *byte,
        Mutation::FlipBit(position, bit) => bytes[position.index(length)] ^= 1 << bit,
        Mutation::Insert(position, byte) => bytes.insert(position.index(length), *byte),
        Mutation::Remove(position) => drop(bytes.remove(position.index(length))),
        Mutation::Truncate(position) => bytes.truncate(position.index(length)),
        Mutation::AppendCopy(first, second) => {
            let first = first.index(length);
            let second = second.index(length);
            let copy = bytes[first.min(second)..first.max(second)].to_vec();
            bytes.extend(copy);
        }
    }
}

fn versioned_packet() -> impl Strategy<Value = (Version, Packet<'static>)> {
    any_version().prop_flat_map(|version| (Just(version), any_packet(version)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(256, 2_000)))]

    #[test]
    fn decode_inverts_encode((version, packet) in versioned_packet()) {
        let bytes = encode_to_vec(version, &packet);
        let decoded = decode_one(version, &bytes);
        prop_assert_eq!(decoded.as_ref(), Ok(&packet));
        prop_assert_eq!(encode_to_vec(version, &packet.clone()), bytes);
    }

    #[test]
    fn encode_within_fits_the_limit_or_writes_nothing(
        (version, packet) in versioned_packet(),
        limit in 0..400_usize,
    ) {
        let mut out = Vec::new();
        if encode_within(version, &packet, limit, &mut out).is_ok() {
            prop_assert!(out.len() <= limit);
            let decoded = decode_one(version, &out);
            // Only the packet type is compared, because `encode_within` may drop the user
            // properties and the reason string to fit the limit.
            prop_assert_eq!(decoded.as_ref().map(|decoded| decoded.name()), Ok(packet.name()));
        } else {
            prop_assert!(out.is_empty());
            prop_assert!(encode_to_vec(version, &packet).len() > limit);
        }
    }

    #[test]
    fn random_bytes_decode_or_fail_cleanly(
        version in any_version(),
        packet_type in 0..16_u8,
        // Favour the flags that real packets use, so that decoding gets past the fixed header.
        flags in prop::sample::select(vec![0, 0, 2, 2, 3, 10]),
        body in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        check_frame(version, Frame { first_byte: packet_type << 4 | flags, body: &body });
        check_stream(version, &body);
    }

    #[test]
    fn mutated_packets_decode_or_fail_cleanly(
        (version, packet) in versioned_packet(),
        other_version in any_version(),
        mutations in prop::collection::vec(mutation(), 0..4),
    ) {
        let bytes = encode_to_vec(version, &packet);
        let Ok(Split::Complete { frame, .. }) = split(&bytes, usize::MAX) else {
            panic!("{bytes:02x?}");
        };
        let mut body = frame.body.to_vec();
        mutations.iter().for_each(|mutation| mutate(&mut body, mutation));
        let frame = Frame { first_byte: frame.first_byte, body: &body };
        check_frame(version, frame);
        check_frame(other_version, frame);
        let mut stream = bytes;
        mutations.iter().for_each(|mutation| mutate(&mut stream, mutation));
        check_stream(version, &stream);
    }
}
