//! Sends a load generator client's topic filters in batched SUBSCRIBE packets and counts how many
//! the broker has granted.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{FilterRequest, SubAck, SubscribeRequests, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::version::Version;

use super::handler::CloseCause;

const SUBSCRIBE_HEADER_BYTE: u8 = 0x82;

/// The filters that one client subscribes to, and how many are sent and acknowledged.
#[derive(Clone, Debug)]
pub struct SubscribeQueue {
    filters: Vec<String>,
    qos: QoS,
    filters_per_packet: usize,
    sent: usize,
    acknowledged: usize,
    next_packet_id: PacketId,
}

impl SubscribeQueue {
    pub fn new(filters: Vec<String>, qos: QoS, filters_per_packet: usize) -> Self {
        Self {
            filters,
            qos,
            filters_per_packet: filters_per_packet.max(1),
            sent: 0,
            acknowledged: 0,
            next_packet_id: PacketId::FIRST,
        }
    }

    pub fn filter_count(&self) -> usize {
        self.filters.len()
    }

    pub fn granted(&self) -> usize {
        self.acknowledged
    }

    pub fn is_done(&self) -> bool {
        self.acknowledged >= self.filters.len()
    }

    /// Appends the next SUBSCRIBE to `out`. Returns `false` if all filters have been sent.
    pub fn write_next(&mut self, version: Version, out: &mut Vec<u8>) -> bool {
        let unsent = &self.filters[self.sent..];
        let chunk = &unsent[..unsent.len().min(self.filters_per_packet)];
        if chunk.is_empty() {
            return false;
        }
        self.sent += chunk.len();
        let options = SubscriptionOptions::from_qos(self.qos);
        let requests = chunk.iter().map(|filter| FilterRequest { filter, options });
        write_subscribe(version, self.next_packet_id, requests, out);
        self.next_packet_id = self.next_packet_id.next();
        true
    }

    pub fn on_suback(&mut self, suback: &SubAck<'_>) -> Result<(), CloseCause> {
        for reason in suback.reasons.iter() {
            if reason.is_error() {
                return Err(CloseCause::SubscriptionRefused(reason));
            }
            self.acknowledged += 1;
        }
        Ok(())
    }
}

/// Encodes a SUBSCRIBE by hand, because the codec can only encode one that it has decoded.
fn write_subscribe<'a>(
    version: Version,
    packet_id: PacketId,
    requests: impl Iterator<Item = FilterRequest<'a>>,
    out: &mut Vec<u8>,
) {
    let mut body = packet_id.get().to_be_bytes().to_vec();
    if version.is_v5() {
        let no_properties = 0;
        body.push(no_properties);
    }
    SubscribeRequests::write(requests, version, &mut body);
    out.push(SUBSCRIBE_HEADER_BYTE);
    let mut remaining_length = body.len();
    while remaining_length > 0x7f {
        out.push((remaining_length & 0x7f) as u8 | 0x80);
        remaining_length >>= 7;
    }
    out.push(remaining_length as u8);
    out.extend_from_slice(&body);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_mqtt::codec::decode;
    use quorate_mqtt::codec::frame::{Split, split};
    use quorate_mqtt::packet::{Diagnostics, Packet, ReasonCodes};
    use quorate_mqtt::reason::ReasonCode;

    use super::*;

    fn suback(bytes: &[u8]) -> SubAck<'_> {
        SubAck {
            packet_id: PacketId::FIRST,
            reasons: ReasonCodes::new(bytes).unwrap(),
            diagnostics: Diagnostics::default(),
        }
    }

    /// Drains `queue` and returns the filters of each SUBSCRIBE that it writes.
    fn drain_packets(version: Version, queue: &mut SubscribeQueue) -> Vec<Vec<String>> {
        let mut packets = Vec::new();
        let mut out = Vec::new();
        while queue.write_next(version, &mut out) {
            let Ok(Split::Complete { frame, len }) = split(&out, usize::MAX) else {
                panic!("expected a complete frame");
            };
            assert_eq!(len, out.len());
            let Ok(Packet::Subscribe(packet)) = decode(version, frame) else {
                panic!("expected a SUBSCRIBE");
            };
            let requests = packet.requests.iter();
            packets.push(requests.map(|request| request.filter.to_owned()).collect());
            out.clear();
        }
        packets
    }

    #[test]
    fn filters_are_batched_into_packets() {
        let filters: Vec<_> = (0..50)
            .map(|index| format!("some/filter/{index}"))
            .collect();
        for version in [Version::V3_1_1, Version::V5] {
            let mut queue = SubscribeQueue::new(filters.clone(), QoS::AtLeastOnce, 20);
            let packets = drain_packets(version, &mut queue);
            let sizes: Vec<_> = packets.iter().map(Vec::len).collect();
            assert_eq!(sizes, [20, 20, 10]);
            assert_eq!(packets.concat(), filters);
        }
    }

    #[test]
    fn is_done_when_all_are_granted() {
        let filters = vec!["a".to_owned(), "b".to_owned()];
        let mut queue = SubscribeQueue::new(filters, QoS::AtMostOnce, 1);
        queue.on_suback(&suback(&[0])).unwrap();
        assert!(!queue.is_done());
        queue.on_suback(&suback(&[1])).unwrap();
        assert!(queue.is_done());
    }

    #[test]
    fn refused_subscription_reports_reason_code() {
        let mut queue = SubscribeQueue::new(vec!["a".to_owned()], QoS::AtMostOnce, 1);
        let error = queue.on_suback(&suback(&[0x87])).unwrap_err();
        let reason = ReasonCode::NotAuthorized;
        assert_matches!(error, CloseCause::SubscriptionRefused(code) if code == reason);
        assert!(!queue.is_done());
    }
}
