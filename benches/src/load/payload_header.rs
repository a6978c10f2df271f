//! The header that the load generator puts at the start of each message payload.

/// Lets a subscriber detect loss, duplicates and reordering, and measure latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadHeader {
    pub publisher: u32,
    /// Counts the publisher's messages from 0, without gaps.
    pub sequence: u32,
    /// Send time on the load generator's clock.
    pub sent_ns: u64,
}

impl PayloadHeader {
    pub const BYTES: usize = 16;

    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let packed = u128::from(self.publisher) << 96
            | u128::from(self.sequence) << 64
            | u128::from(self.sent_ns);
        packed.to_be_bytes()
    }

    /// Returns `None` if the payload is too short to hold a header.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        let packed = u128::from_be_bytes(*payload.first_chunk::<{ Self::BYTES }>()?);
        Some(Self {
            publisher: (packed >> 96) as u32,
            sequence: (packed >> 64) as u32,
            sent_ns: packed as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_through_payload() {
        let header = PayloadHeader {
            publisher: u32::MAX - 1,
            sequence: 0x0102_0304,
            sent_ns: u64::MAX - 7,
        };
        let mut payload = header.to_bytes().to_vec();
        payload.extend_from_slice(b"padding");
        assert_eq!(PayloadHeader::from_payload(&payload), Some(header));
        assert_eq!(PayloadHeader::from_payload(&payload[..15]), None);
    }
}
