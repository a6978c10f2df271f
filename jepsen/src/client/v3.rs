//! MQTT 3.1.1 on the wire. Translates to and from the MQTT 5 packets that the driver works with.

use std::io;

use bytes::BytesMut;
use rumqttc::mqttbytes::{Error as CodecError, QoS, v4};
use rumqttc::v5::mqttbytes::v5;

use super::driver::to_qos;

pub(super) fn write(packet: &v5::Packet, output: &mut BytesMut) -> io::Result<()> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let packet = match packet {
        v5::Packet::Connect(connect, will, login) => {
            let mut packet = v4::Connect::new(&connect.client_id);
            packet.keep_alive = connect.keep_alive;
            packet.clean_session = connect.clean_start;
            packet.last_will = will.as_ref().map(|will| {
                let qos = to_v3_qos(will.qos as u8);
                v4::LastWill::new(text(&will.topic), will.message.to_vec(), qos, will.retain)
            });
            if let Some(login) = login {
                packet.set_login(&login.username, &login.password);
            }
            v4::Packet::Connect(packet)
        }
        v5::Packet::Publish(publish) => v4::Packet::Publish(v4::Publish {
            dup: publish.dup,
            qos: to_v3_qos(publish.qos as u8),
            retain: publish.retain,
            topic: text(&publish.topic),
            pkid: publish.pkid,
            payload: publish.payload.clone(),
        }),
        v5::Packet::PubAck(ack) => v4::Packet::PubAck(v4::PubAck::new(ack.pkid)),
        v5::Packet::PubRec(ack) => v4::Packet::PubRec(v4::PubRec::new(ack.pkid)),
        v5::Packet::PubRel(ack) => v4::Packet::PubRel(v4::PubRel::new(ack.pkid)),
        v5::Packet::PubComp(ack) => v4::Packet::PubComp(v4::PubComp::new(ack.pkid)),
        v5::Packet::Subscribe(subscribe) => {
            let filters = subscribe.filters.iter().map(|filter| {
                v4::SubscribeFilter::new(filter.path.clone(), to_v3_qos(filter.qos as u8))
            });
            v4::Packet::Subscribe(v4::Subscribe {
                pkid: subscribe.pkid,
                filters: filters.collect(),
            })
        }
        v5::Packet::Unsubscribe(unsubscribe) => v4::Packet::Unsubscribe(v4::Unsubscribe {
            pkid: unsubscribe.pkid,
            topics: unsubscribe.filters.clone(),
        }),
        v5::Packet::PingReq(_) => v4::Packet::PingReq,
        v5::Packet::Disconnect(_) => v4::Packet::Disconnect,
        other => unreachable!("the driver does not send {other:?}"),
    };
    let result = packet.write(output, usize::MAX);
    result.map(drop).map_err(io::Error::other)
}

/// Returns `None` if `input` does not hold a complete packet.
pub(super) fn read(input: &mut BytesMut) -> io::Result<Option<v5::Packet>> {
    let packet = match v4::Packet::read(input, usize::MAX) {
        Ok(packet) => packet,
        Err(CodecError::InsufficientBytes(_)) => return Ok(None),
        Err(error) => return Err(io::Error::other(error)),
    };
    Ok(Some(match packet {
        v4::Packet::ConnAck(ack) if ack.code == v4::ConnectReturnCode::Success => {
            v5::Packet::ConnAck(v5::ConnAck {
                session_present: ack.session_present,
                code: v5::ConnectReturnCode::Success,
                properties: None,
            })
        }
        v4::Packet::ConnAck(ack) => {
            return Err(io::Error::other(format!("refused: {:?}", ack.code)));
        }
        v4::Packet::Publish(publish) => v5::Packet::Publish(v5::Publish {
            dup: publish.dup,
            qos: to_qos(publish.qos as u8),
            retain: publish.retain,
            topic: publish.topic.into(),
            pkid: publish.pkid,
            payload: publish.payload,
            properties: None,
        }),
        v4::Packet::PubAck(ack) => v5::Packet::PubAck(v5::PubAck::new(ack.pkid, None)),
        v4::Packet::PubRec(ack) => v5::Packet::PubRec(v5::PubRec::new(ack.pkid, None)),
        v4::Packet::PubRel(ack) => v5::Packet::PubRel(v5::PubRel::new(ack.pkid, None)),
        v4::Packet::PubComp(ack) => v5::Packet::PubComp(v5::PubComp::new(ack.pkid, None)),
        v4::Packet::SubAck(ack) => {
            let codes = ack.return_codes.iter().map(|code| match code {
                v4::SubscribeReasonCode::Success(qos) => {
                    v5::SubscribeReasonCode::Success(to_qos(*qos as u8))
                }
                v4::SubscribeReasonCode::Failure => v5::SubscribeReasonCode::Failure,
            });
            v5::Packet::SubAck(v5::SubAck {
                pkid: ack.pkid,
                return_codes: codes.collect(),
                properties: None,
            })
        }
        v4::Packet::UnsubAck(ack) => v5::Packet::UnsubAck(v5::UnsubAck {
            pkid: ack.pkid,
            reasons: vec![v5::UnsubAckReason::Success],
            properties: None,
        }),
        v4::Packet::PingResp => v5::Packet::PingResp(v5::PingResp),
        other => return Err(io::Error::other(format!("the node sent {other:?}"))),
    }))
}

const fn to_v3_qos(level: u8) -> QoS {
    match level {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}
