//! Fuzzes the MQTT codec with a stream of packets. Every packet that decodes must survive an
//! encode/decode round trip. The first input byte selects the protocol version.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::lenient::{decode_from_server, salvage_publish};
use quorate_mqtt::codec::{decode, decode_connect, encode, parse_properties};
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

/// Parses `bytes`, which must be exactly one complete packet.
fn single_frame(bytes: &[u8]) -> Frame<'_> {
    match split(bytes, bytes.len()) {
        Ok(Split::Complete {
            frame,
            len: frame_len,
        }) => {
            assert_eq!(frame_len, bytes.len());
            frame
        }
        other => panic!("encoded packet {bytes:02x?} is not a complete frame: {other:?}"),
    }
}

fn assert_round_trip(version: Version, packet: &Packet<'_>) {
    let mut encoded = Vec::new();
    encode(version, packet, &mut encoded);
    let decoded = decode(version, single_frame(&encoded));
    assert_eq!(decoded.as_ref(), Ok(packet));
}

fuzz_target!(|input: &[u8]| {
    let Some((version_byte, mut stream)) = input.split_first() else {
        return;
    };
    let version = match version_byte % 3 {
        0 => Version::V3_1,
        1 => Version::V3_1_1,
        _ => Version::V5,
    };
    while let Ok(Split::Complete { frame, len }) = split(stream, stream.len()) {
        if let Ok(packet) = decode(version, frame) {
            assert_round_trip(version, &packet);
        }
        // Also try the frame as a connection's first packet, a CONNECT that states its own version.
        if let Ok(connect) = decode_connect(frame) {
            assert_round_trip(connect.version, &Packet::Connect(connect));
        }
        // A source stores what it salvages, and a retry publishes that.
        let _ = decode_from_server(version, frame);
        if let Some(publish) = salvage_publish(version, frame) {
            assert!(parse_properties(&publish.properties, &mut Vec::new()).is_ok());
        }
        stream = &stream[len..];
    }
});
