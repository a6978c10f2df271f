//! Tests of `encode_within`, which keeps a packet within the receiver's Maximum Packet Size by
//! dropping its optional diagnostics (user properties, then the reason string), and fails if the
//! packet still does not fit.

use super::{encode_to_vec, id, parse_hex};
use crate::codec::{TooLarge, UserProperties, encode_within};
use crate::packet::{
    Acknowledgement, Auth, ConnAck, Connect, Diagnostics, Disconnect, Packet, ReasonCodes, SubAck,
    UnsubAck,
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
    let reasons = ReasonCodes::new(&[0x80]).unwrap();
    vec![
        Packet::ConnAck(ConnAck {
            diagnostics,
            ..ConnAck::new(ReasonCode::NotAuthorized)
        }),
        Packet::PubAck(puback_body.clone()),
        Packet::PubRec(puback_body),
        Packet::PubRel(pubrel_body.clone()),
        Packet::PubComp(pubrel_body),
        Packet::SubAck(SubAck {
            packet_id: id(1),
            reasons,
            diagnostics,
        }),
        Packet::UnsubAck(UnsubAck {
            packet_id: id(1),
            reasons,
            diagnostics,
        }),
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
    match result {
        Ok(()) => Ok(written),
        Err(error) => {
            assert!(
                written.is_empty(),
                "failed encode left bytes in the buffer: {written:02x?}"
            );
            Err(error)
        }
    }
}

#[test]
fn drops_user_properties_then_reason_string_then_fails() {
    let mut property_buf = Vec::new();
    let reason_only = Diagnostics {
        reason_string: Some("example reason"),
        user_properties: UserProperties::default(),
    };
    let full_diagnostics = Diagnostics {
        user_properties: UserProperties::build([("k", "v"), ("l", "w")], &mut property_buf),
        ..reason_only
    };
    let variants = packets_with(full_diagnostics)
        .into_iter()
        .zip(packets_with(reason_only));
    let variants = variants.zip(packets_with(Diagnostics::default()));
    for ((full_packet, reason_only_packet), bare_packet) in variants {
        let name = full_packet.name();
        let [full_bytes, reason_only_bytes, bare_bytes] =
            [&full_packet, &reason_only_packet, &bare_packet]
                .map(|packet| encode_to_vec(V5, packet));
        assert!(
            full_bytes.len() > reason_only_bytes.len()
                && reason_only_bytes.len() > bare_bytes.len()
        );
        for limit in full_bytes.len()..full_bytes.len() + 2 {
            assert_eq!(
                try_encode(&full_packet, limit).as_ref(),
                Ok(&full_bytes),
                "{name}"
            );
        }
        for limit in reason_only_bytes.len()..full_bytes.len() {
            assert_eq!(
                try_encode(&full_packet, limit).as_ref(),
                Ok(&reason_only_bytes),
                "{name}"
            );
        }
        for limit in bare_bytes.len()..reason_only_bytes.len() {
            assert_eq!(
                try_encode(&full_packet, limit).as_ref(),
                Ok(&bare_bytes),
                "{name}"
            );
        }
        for limit in 0..bare_bytes.len() {
            let bytes = bare_bytes.len();
            let error = Err(TooLarge { bytes, limit });
            assert_eq!(try_encode(&full_packet, limit), error, "{name}");
        }
    }
}

#[test]
fn drops_user_properties_when_there_is_no_reason_string() {
    let mut property_buf = Vec::new();
    let diagnostics = Diagnostics {
        reason_string: None,
        user_properties: UserProperties::build([("k", "v")], &mut property_buf),
    };
    let bare_packets = packets_with(Diagnostics::default());
    for (packet, bare_packet) in packets_with(diagnostics).into_iter().zip(bare_packets) {
        let bare_bytes = encode_to_vec(V5, &bare_packet);
        assert_eq!(
            try_encode(&packet, bare_bytes.len()).as_ref(),
            Ok(&bare_bytes)
        );
    }
}

#[test]
fn publish_is_never_shortened() {
    let (mut property_buf, payload) = (Vec::new(), [7; 100]);
    let mut publish = super::publish::qos0_publish("a", &payload);
    publish.properties.user_properties = UserProperties::build([("k", "v")], &mut property_buf);
    let packet = Packet::Publish(publish);
    let full_bytes = encode_to_vec(V5, &packet);
    let bytes = full_bytes.len();
    assert_eq!(try_encode(&packet, bytes), Ok(full_bytes));
    let limit = bytes - 1;
    assert_eq!(try_encode(&packet, limit), Err(TooLarge { bytes, limit }));
}

#[test]
fn connect_and_pingresp_are_never_shortened() {
    let mut property_buf = Vec::new();
    let packet = Packet::Connect(Connect {
        user_properties: UserProperties::build([("k", "v")], &mut property_buf),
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
