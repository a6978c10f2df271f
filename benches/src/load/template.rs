//! Pre-encoded PUBLISH packets, so that sending a message costs the load generator only a copy.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::version::Version;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use super::payload_header::PayloadHeader;

/// A PUBLISH that is encoded once. Each copy gets its own packet ID and `PayloadHeader`: the first
/// 16 bytes of the payload, which hold the publisher, sequence number and send time.
#[derive(Clone, Debug)]
pub struct PublishTemplate {
    frame: Vec<u8>,
    packet_id_offset: usize,
    header_offset: usize,
    qos: QoS,
}

impl PublishTemplate {
    /// # Panics
    /// If `payload_bytes` is too small for a `PayloadHeader`.
    pub fn new(version: Version, qos: QoS, topic: &str, payload_bytes: usize) -> Self {
        assert!(
            payload_bytes >= PayloadHeader::BYTES,
            "payload of {payload_bytes} bytes is too small for the header"
        );
        let head = PublishHead {
            version,
            duplicate: false,
            qos,
            retain: false,
            topic,
            packet_id: (qos != QoS::AtMostOnce).then_some(PacketId::FIRST),
            topic_alias: None,
            expiry_s: None,
            subscription_ids: &[],
            properties: &[],
            payload_bytes,
        };
        let mut frame = Vec::with_capacity(head.packet_bytes());
        head.write(&mut frame);
        let header_offset = frame.len();
        frame.resize(header_offset + payload_bytes, 0);
        // Random padding, so that a broker which compresses gains nothing across topics.
        let seed = BuildHasherDefault::<DefaultHasher>::new().hash_one(topic);
        SplitMix64::seed_from_u64(seed).fill_bytes(&mut frame[header_offset..]);
        // In MQTT 5, a one-byte property length of 0 lies between the packet ID and the payload.
        let packet_id_offset = header_offset - usize::from(version.is_v5()) - 2;
        Self {
            frame,
            packet_id_offset,
            header_offset,
            qos,
        }
    }

    pub const fn qos(&self) -> QoS {
        self.qos
    }

    /// Appends a copy of the packet to `out`. `packet_id` must be `Some` exactly when the QoS is
    /// above 0.
    pub fn write(&self, packet_id: Option<PacketId>, header: PayloadHeader, out: &mut Vec<u8>) {
        debug_assert_eq!(packet_id.is_some(), self.qos != QoS::AtMostOnce);
        let start = out.len();
        out.extend_from_slice(&self.frame);
        let frame = &mut out[start..];
        if let Some(id) = packet_id {
            frame[self.packet_id_offset..][..2].copy_from_slice(&id.get().to_be_bytes());
        }
        frame[self.header_offset..][..PayloadHeader::BYTES].copy_from_slice(&header.to_bytes());
    }
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::codec::decode;
    use quorate_mqtt::codec::frame::{Split, split};
    use quorate_mqtt::packet::Packet;

    use super::*;

    const HEADER: PayloadHeader = PayloadHeader {
        publisher: 7,
        sequence: 9,
        sent_ns: 11,
    };

    #[test]
    fn copies_decode_to_original_fields() {
        for version in [Version::V3_1_1, Version::V5] {
            for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
                for payload_bytes in [16, 100, 200, 20_000] {
                    round_trip(version, qos, payload_bytes);
                }
            }
        }
    }

    fn round_trip(version: Version, qos: QoS, payload_bytes: usize) {
        let template = PublishTemplate::new(version, qos, "a/b", payload_bytes);
        let id = PacketId::new(0x1234).filter(|_| qos != QoS::AtMostOnce);
        let mut out = b"before".to_vec();
        template.write(id, HEADER, &mut out);
        let Ok(Split::Complete { frame, len }) = split(&out[6..], usize::MAX) else {
            panic!("expected a complete frame");
        };
        assert_eq!(len, out.len() - 6);
        let Ok(Packet::Publish(publish)) = decode(version, frame) else {
            panic!("expected a PUBLISH");
        };
        assert_eq!((publish.topic, publish.qos), ("a/b", qos));
        assert_eq!(publish.packet_id, id);
        assert_eq!(publish.payload.len(), payload_bytes);
        assert_eq!(PayloadHeader::from_payload(publish.payload), Some(HEADER));
        assert!(template.frame.ends_with(&publish.payload[16..]));
    }
}
