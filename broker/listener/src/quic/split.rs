//! Splits the bytes of one QUIC stream into complete MQTT packets.

use quorate_mqtt::codec::DecodeError;
use quorate_mqtt::codec::frame::{Frame, Split, split};

/// Why splitting stopped before the end of the complete packets.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SplitError<E> {
    /// The next packet has an invalid header or exceeds the size limit.
    Malformed(DecodeError),
    /// The callback rejected the next packet.
    Refused(E),
}

/// Calls `on_packet` with the frame (first byte and body) and the raw bytes of each complete
/// packet. Returns the total length of the accepted packets, and the error that stopped the
/// iteration, if any. A trailing partial packet is not an error.
pub(super) fn split_packets<'a, E>(
    bytes: &'a [u8],
    max_packet_bytes: usize,
    mut on_packet: impl FnMut(Frame<'a>, &'a [u8]) -> Result<(), E>,
) -> (usize, Option<SplitError<E>>) {
    let mut offset = 0;
    while offset < bytes.len() {
        match split(&bytes[offset..], max_packet_bytes) {
            Ok(Split::Complete { frame, len: length }) => {
                if let Err(error) = on_packet(frame, &bytes[offset..offset + length]) {
                    return (offset, Some(SplitError::Refused(error)));
                }
                offset += length;
            }
            Ok(Split::Partial { .. }) => break,
            Err(error) => return (offset, Some(SplitError::Malformed(error))),
        }
    }
    (offset, None)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn stops_at_partial_refused_or_oversized_packet() {
        // A PINGREQ (2 bytes), a PUBACK (4 bytes) and the start of another PUBACK.
        let two_and_a_half = [0xc0, 0, 0x40, 2, 0, 7, 0x40, 2, 0];
        let mut visited = Vec::new();
        let mut visit = |frame: Frame<'_>, packet: &[u8]| {
            visited.push((frame.first_byte, packet.len()));
            if frame.body == [9, 9] {
                Err(())
            } else {
                Ok(())
            }
        };
        assert_eq!(split_packets(&two_and_a_half, 100, &mut visit), (6, None));
        let third_is_refused = [0xc0, 0, 0x40, 2, 0, 7, 0x40, 2, 9, 9, 0xc0, 0];
        let error = Some(SplitError::Refused(()));
        assert_eq!(
            split_packets(&third_is_refused, 100, &mut visit),
            (6, error)
        );
        // A PINGREQ, then the header of a PUBLISH with 128 more bytes, which exceeds the limit of
        // 100.
        let (offset, error) = split_packets(&[0xc0, 0, 0x30, 0x80, 1], 100, &mut visit);
        assert_eq!(offset, 2);
        assert_matches!(
            error,
            Some(SplitError::Malformed(DecodeError::TooLarge { .. }))
        );
        // The first byte and length of each packet visited in the three calls above.
        let ping = (0xc0, 2);
        let ack = (0x40, 4);
        assert_eq!(visited, [ping, ack, ping, ack, ack, ping]);
    }
}
