//! Builders for the packets that many tests send.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, Publish};
use quorate_mqtt::version::Version;
use quorate_test_support::client::{encode_packet, message, to_packet_id};

/// A CONNECT that resumes or creates a session that outlives both the connection and the test.
pub(crate) fn persistent_connect(version: Version, id: &str) -> Connect<'_> {
    Connect {
        clean_start: false,
        session_expiry_s: version.is_v5().then_some(600),
        ..Connect::new(version, id)
    }
}

/// Like `persistent_connect`, but discards any existing session. The new session is persistent only
/// in MQTT 5.
pub(crate) fn clean_start_connect(version: Version, id: &str) -> Connect<'_> {
    Connect {
        clean_start: true,
        ..persistent_connect(version, id)
    }
}

/// A will that is neither retained nor delayed.
pub(crate) fn last_will<'a>(topic: &'a str, qos: QoS, payload: &'a [u8]) -> LastWill<'a> {
    LastWill {
        topic,
        payload,
        qos,
        retain: false,
        delay_s: 0,
        properties: Default::default(),
    }
}

pub(crate) fn retained_message<'a>(topic: &'a str, qos: QoS, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        retain: true,
        ..message(topic, qos, payload)
    }
}

/// Like `message`, with the packet ID `id` instead of 1.
pub(crate) fn numbered_message<'a>(
    id: u16,
    topic: &'a str,
    qos: QoS,
    payload: &'a [u8],
) -> Publish<'a> {
    Publish {
        packet_id: Some(to_packet_id(id)),
        ..message(topic, qos, payload)
    }
}

/// Concatenates the encoded packets, so that a test can send them in one write.
pub(crate) fn encode_all(version: Version, packets: &[Packet<'_>]) -> Vec<u8> {
    let encode = |packet| encode_packet(version, packet);
    packets.iter().flat_map(encode).collect()
}
