//! Reads the leading fields of MQTT packets without fully decoding them, for routing packets to
//! QUIC streams.

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::version::Version;

/// The longest CONNECT prefix needed to find the version: the fixed header (up to 5 bytes), the
/// protocol name's length (2), the name (6 for `MQIsdp`) and the protocol level (1).
pub(super) const VERSION_PREFIX_BYTES: usize = 5 + 2 + 6 + 1;

/// The protocol version of a possibly partial CONNECT. `None` if more bytes are needed or the
/// protocol is not supported.
pub(super) fn connect_version(bytes: &[u8]) -> Option<Version> {
    let body = match split(bytes, usize::MAX).ok()? {
        Split::Complete { frame, .. } => frame.body,
        // The fixed header is complete, but the body is not.
        Split::Partial { total: Some(_) } => {
            // Skip the first byte and the variable-length Remaining Length field.
            let last_length_byte = bytes.iter().skip(1).position(|byte| byte & 0x80 == 0)?;
            &bytes[last_length_byte + 2..]
        }
        Split::Partial { total: None } => return None,
    };
    let (name, rest) = split_string(body)?;
    Version::from_protocol(name, *rest.first()?)
}

/// Whether the frame is a CONNACK that accepts the connection.
pub(super) fn is_successful_connack(frame: Frame<'_>) -> bool {
    // Packet type 2 is CONNACK. Its second body byte is the reason code, 0 for success.
    frame.first_byte >> 4 == 2 && frame.body.get(1) == Some(&0)
}

/// The packet ID at the start of the body of an acknowledgement, SUBSCRIBE or UNSUBSCRIBE.
pub(super) fn packet_id(body: &[u8]) -> Option<u16> {
    let (id, _) = body.split_first_chunk()?;
    Some(u16::from_be_bytes(*id))
}

/// Whether the body of an acknowledgement has a failure reason code.
pub(super) fn is_failure_ack(body: &[u8]) -> bool {
    body.get(2).is_some_and(|reason| *reason >= 0x80)
}

/// The topic and packet ID of a PUBLISH.
pub(super) fn publish_topic_and_id(frame: Frame<'_>) -> Option<(&str, Option<u16>)> {
    let (topic, rest) = split_string(frame.body)?;
    let has_packet_id = (frame.first_byte >> 1) & 3 != QoS::AtMostOnce as u8;
    let id = if has_packet_id {
        Some(packet_id(rest)?)
    } else {
        None
    };
    Some((str::from_utf8(topic).ok()?, id))
}

/// Splits off a length-prefixed MQTT string.
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*length).into())
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::codec::encode;
    use quorate_mqtt::packet::{Connect, Packet};

    use super::*;

    #[test]
    fn version_is_detected_from_connect_prefix() {
        for expected in [Version::V3_1, Version::V3_1_1, Version::V5] {
            for id in ["", &"long".repeat(100)] {
                let mut bytes = Vec::new();
                let connect = Packet::Connect(Connect::new(expected, id));
                encode(expected, &connect, &mut bytes);
                let shortest =
                    (0..bytes.len()).find(|end| connect_version(&bytes[..*end]) == Some(expected));
                let shortest = shortest.unwrap();
                // The level follows at least 8 bytes: a fixed header of 2 and the name `MQTT` with
                // its length.
                assert!(
                    shortest <= VERSION_PREFIX_BYTES && shortest > 8,
                    "{shortest}"
                );
                for end in shortest..=bytes.len() {
                    assert_eq!(connect_version(&bytes[..end]), Some(expected));
                }
            }
        }
        // An unknown protocol level, then an unknown protocol name.
        assert_eq!(connect_version(b"\x10\x07\0\x04MQTT\x06"), None);
        assert_eq!(connect_version(b"\x10\x07\0\x04MQIs\x05"), None);
        // Brokers that connect as an MQTT bridge set the high bit of the protocol level.
        let bridge_mode_connect = [0x10, 7, 0, 4, b'M', b'Q', b'T', b'T', 0x84];
        assert_eq!(connect_version(&bridge_mode_connect), Some(Version::V3_1_1));
        // A malformed Remaining Length.
        assert_eq!(connect_version(&[0x10, 0xff, 0xff, 0xff, 0xff]), None);
    }

    #[test]
    fn truncated_packets_yield_no_fields() {
        let frame = |first_byte, body| Frame { first_byte, body };
        // 0x30 is a QoS 0 PUBLISH, 0x32 a QoS 1 PUBLISH and 0x20 a CONNACK.
        let cases: [(u8, &[u8], _); 6] = [
            (0x30, &[], None),
            (0x30, &[0, 2, b'a'], None),
            (0x30, &[0, 1, b'a'], Some(("a", None))),
            (0x32, &[0, 1, b'a', 0], None),
            (0x32, &[0, 1, b'a', 1, 2], Some(("a", Some(258)))),
            (0x30, &[0, 1, 0xff], None),
        ];
        for (first_byte, body, expected) in cases {
            assert_eq!(publish_topic_and_id(frame(first_byte, body)), expected);
        }
        assert_eq!(packet_id(&[1]), None);
        assert!(is_successful_connack(frame(0x20, &[0, 0])));
        assert!(!is_successful_connack(frame(0x20, &[0, 5])));
        assert!(!is_successful_connack(frame(0x30, &[0, 0])));
    }
}
