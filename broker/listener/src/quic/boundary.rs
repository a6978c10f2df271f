//! Tracks MQTT packet boundaries in a byte stream without decoding the packets.
//!
//! While a QUIC client uses a single stream, its bytes are relayed unchanged. Once it opens more
//! streams, packets must be routed one by one, and that switch can happen only between two packets.

use quorate_mqtt::codec::frame::{MAX_FIXED_HEADER_BYTES, Split, split};

/// The position within the current packet. Buffers only the fixed header.
#[derive(Debug, Default)]
pub(super) struct BoundaryTracker {
    /// The bytes received so far of an incomplete fixed header.
    header: Vec<u8>,
    /// Bytes of the current packet that are still to come.
    remaining: usize,
    /// A malformed header was seen, so no further boundary can be found.
    is_malformed: bool,
}

impl BoundaryTracker {
    pub(super) fn is_between_packets(&self) -> bool {
        !self.is_malformed && self.remaining == 0 && self.header.is_empty()
    }

    /// Consumes bytes up to the first packet end, or all of them if there is none. Returns how many
    /// were consumed.
    pub(super) fn advance_to_boundary(&mut self, bytes: &[u8]) -> usize {
        if self.is_malformed {
            return bytes.len();
        }
        let mut offset = 0;
        while self.remaining == 0 {
            let Some(byte) = bytes.get(offset) else {
                return offset;
            };
            self.header.push(*byte);
            offset += 1;
            match split(&self.header, usize::MAX) {
                // The packet has no body, so it ends with its header.
                Ok(Split::Complete { .. }) => {
                    self.header.clear();
                    return offset;
                }
                // The fixed header is complete, so the packet's total length is known.
                Ok(Split::Partial { total: Some(total) }) => {
                    self.remaining = total - self.header.len();
                    self.header.clear();
                }
                Ok(Split::Partial { total: None }) => {
                    assert!(self.header.len() < MAX_FIXED_HEADER_BYTES);
                }
                Err(_) => {
                    self.is_malformed = true;
                    return bytes.len();
                }
            }
        }
        let consumed = self.remaining.min(bytes.len() - offset);
        self.remaining -= consumed;
        offset + consumed
    }

    /// Consumes all of `bytes`, across any number of packets.
    pub(super) fn advance(&mut self, bytes: &[u8]) {
        let mut offset = 0;
        while offset < bytes.len() {
            offset += self.advance_to_boundary(&bytes[offset..]);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A PUBLISH header followed by `body_len` bytes of filler.
    fn packet(body_len: usize) -> Vec<u8> {
        let mut packet = vec![0x30];
        let mut remaining = body_len;
        loop {
            let continuation_bit = u8::from(remaining > 0x7f) << 7;
            packet.push((remaining & 0x7f) as u8 | continuation_bit);
            remaining >>= 7;
            if continuation_bit == 0 {
                break;
            }
        }
        packet.resize(packet.len() + body_len, 0xff);
        packet
    }

    proptest! {
        #[test]
        fn boundaries_are_found_at_any_chunk_size(
            body_lens in proptest::collection::vec(prop_oneof![0_usize..5, 100_usize..300], 1..8),
            chunk_sizes in proptest::collection::vec(1_usize..150, 1..40),
        ) {
            let packets: Vec<_> = body_lens.into_iter().map(packet).collect();
            let stream = packets.concat();
            let mut expected_ends = Vec::new();
            for packet in &packets {
                expected_ends.push(expected_ends.last().copied().unwrap_or(0) + packet.len());
            }
            let mut tracker = BoundaryTracker::default();
            let mut chunk_sizes = chunk_sizes.into_iter().cycle();
            let mut found_ends = Vec::new();
            let mut offset = 0;
            while offset < stream.len() {
                let chunk = &stream[offset..stream.len().min(offset + chunk_sizes.next().unwrap())];
                let consumed = tracker.advance_to_boundary(chunk);
                prop_assert!(consumed > 0 && consumed <= chunk.len());
                offset += consumed;
                if tracker.is_between_packets() {
                    found_ends.push(offset);
                } else {
                    prop_assert_eq!(consumed, chunk.len());
                }
            }
            prop_assert_eq!(found_ends, expected_ends);
        }
    }

    #[test]
    fn no_boundary_follows_a_malformed_header() {
        let mut tracker = BoundaryTracker::default();
        tracker.advance(&[0x30, 0xff, 0xff, 0xff, 0xff, 1]);
        assert!(!tracker.is_between_packets());
        assert_eq!(tracker.advance_to_boundary(&[0xc0, 0]), 2);
        assert!(!tracker.is_between_packets());
    }
}
