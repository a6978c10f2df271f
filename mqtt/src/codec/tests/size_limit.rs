//! Tests of `encode_within`, which keeps a packet within the receiver's Maximum Packet Size by
//! dropping its optional diagnostics (user properties, then the reason string), and fails if the
//! packet still does not fit.

use super::packets::{filter_ack, id, qos0_publish, user_properties};
use super::{encode_to_vec, parse_hex};
use crate::codec::{TooLarge, encode_within};
use crate::packet::{
    Acknowledgement, Auth, ConnAck, Connect, Diagnostics, Disconnect, Packet, SubAck,
};
use crate::reason::ReasonCode;
use crate::version::Version::{V3_1_1, V5};

/// One packet of each type that can carry `diagnostics`.
fn packets_with<'a>(diagnostics: Diagnostics<'a>) -> Vec<Packet<'a>> {
    let reason = ReasonCode::PacketIdentifierNotFound;
    let pubrel_body = Acknowledgement {
        packet_id: id(1),
        reason,
        diagnostics,
    };
    let puback_body = Acknowledgement {
        reason: ReasonCode::QuotaExceeded,
        ..pubrel_body.clone()
    };
    let suback_body = SubAck {
        diagnostics,
        ..filter_ack(&[0x80])
    };
    vec![
        Packet::ConnAck(ConnAck {
            diagnostics,
            ..ConnAck::new(ReasonCode::NotAuthorized)
        }),
        Packet::PubAck(puback_body.clone()),
        Packet::PubRec(puback_body),
        Packet::PubRel(pubrel_body.clone()),
        Packet::PubComp(pubrel_body),
        Packet::SubAck(suback_body.clone()),
        Packet::UnsubAck(suback_body),
        Packet::Disconnect(Disconnect {
            session_expiry_s: Some(1),
            diagnostics,
            ..Disconnect::new(ReasonCode::ServerMoved)
        }),
        Packet::Auth(Auth {
            reason: ReasonCode::ContinueAuthentication,
            method: Some("m"),
            data: Some(b"d"),
            diagnostics,
        }),
    ]
}

/// Encodes `packet` within `limit` bytes, and asserts that a failure leaves the buffer unchanged.
fn try_encode(packet: &Packet<'_>, limit: usize) -> Result<Vec<u8>, TooLarge> {
    let mut out = b"before".to_vec();
    let result = encode_within(V5, packet, limit, &mut out);
    let written = out.strip_prefix(b"before").unwrap().to_vec();
    assert!(result.is_ok() || written.is_empty(), "{written:02x?}");
    result.map(|()| written)
}

#[test]
fn drops_user_properties_then_reason_string_then_fails() {
    let reason_only = Diagnostics {
        reason_string: Some("example reason"),
        ..Diagnostics::default()
    };
    let everything = Diagnostics {
        user_properties: user_properties(&[("k", "v"), ("l", "w")]),
        ..reason_only
    };
    let variants = [everything, reason_only, Diagnostics::default()].map(packets_with);
    for (index, packet) in variants[0].iter().enumerate() {
        let encodings = variants
            .each_ref()
            .map(|packets| encode_to_vec(V5, &packets[index]));
        assert!(encodings.is_sorted_by(|first, second| first.len() > second.len()));
        let bytes = encodings[2].len();
        for limit in 0..encodings[0].len() + 2 {
            let longest_that_fits = encodings.iter().find(|encoded| encoded.len() <= limit);
            let expected = longest_that_fits.cloned().ok_or(TooLarge { bytes, limit });
            assert_eq!(try_encode(packet, limit), expected, "{packet:?}, {limit}");
        }
    }
}

#[test]
fn drops_user_properties_when_there_is_no_reason_string() {
    let diagnostics = Diagnostics {
        reason_string: None,
        user_properties: user_properties(&[("k", "v")]),
    };
    let bare_packets = packets_with(Diagnostics::default());
    for (packet, bare_packet) in packets_with(diagnostics).into_iter().zip(bare_packets) {
        let bare_bytes = encode_to_vec(V5, &bare_packet);
        assert_eq!(try_encode(&packet, bare_bytes.len()), Ok(bare_bytes));
    }
}

#[test]
fn publish_is_never_shortened() {
    let payload = [7; 100];
    let mut publish = qos0_publish("a", &payload);
    publish.properties.user_properties = user_properties(&[("k", "v")]);
    let packet = Packet::Publish(publish);
    let full_bytes = encode_to_vec(V5, &packet);
    let bytes = full_bytes.len();
    assert_eq!(try_encode(&packet, bytes), Ok(full_bytes));
    let limit = bytes - 1;
    assert_eq!(try_encode(&packet, limit), Err(TooLarge { bytes, limit }));
}

#[test]
fn connect_and_pingresp_are_never_shortened() {
    let packet = Packet::Connect(Connect {
        user_properties: user_properties(&[("k", "v")]),
        ..Connect::new(V5, "c")
    });
    let bytes = encode_to_vec(V5, &packet).len();
    let limit = bytes - 1;
    assert_eq!(try_encode(&packet, limit), Err(TooLarge { bytes, limit }));
    let error = TooLarge { bytes: 2, limit: 1 };
    assert_eq!(try_encode(&Packet::PingResp, 1), Err(error));
}

#[test]
fn v3_diagnostics_do_not_count_towards_the_limit() {
    let mut out = Vec::new();
    let mut ack = Acknowledgement::new(id(1), ReasonCode::Success);
    ack.diagnostics.reason_string = Some("why");
    encode_within(V3_1_1, &Packet::PubAck(ack), 4, &mut out).unwrap();
    assert_eq!(out, parse_hex("40 02 0001"));
}
