//! Adapts rumqttc's MQTT 5.0 API to the version-independent events of the test client.

use rumqttc::Outgoing;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    ConnectProperties, ConnectReturnCode, LastWill, Packet, PubAckReason, PubRecReason, Publish,
    SubscribeReasonCode, UnsubAckReason,
};
use rumqttc::v5::{AsyncClient, Event as RawEvent, EventLoop, MqttOptions};
use tokio::sync::mpsc::Sender;
use tokio::task::JoinHandle;

use super::client::{
    ConnectOptions, Event, KEEP_ALIVE, MAX_PACKET_BYTES, Message, RequestHandle, Will, host,
    transport,
};
use crate::clients::matrix::Run;
use crate::support::wait::WAIT_TIMEOUT;

pub(super) const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
pub(super) const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;

/// Starts a client and a task that forwards its events to `events`, beginning with the CONNACK.
pub(super) fn start(
    run: &Run,
    client_id: &str,
    connect_options: &ConnectOptions,
    events: Sender<Event>,
) -> (RequestHandle, JoinHandle<()>) {
    let mut properties = ConnectProperties::new();
    properties.session_expiry_interval = connect_options.session_expiry_s;
    properties.topic_alias_max = connect_options.topic_alias_maximum;
    properties.max_packet_size = Some(MAX_PACKET_BYTES);
    let mut options = MqttOptions::new(client_id, host(run, client_id), run.port(client_id));
    options
        .set_transport(transport(run))
        .set_keep_alive(KEEP_ALIVE)
        .set_connection_timeout(WAIT_TIMEOUT.as_secs())
        .set_connect_properties(properties)
        .set_clean_start(connect_options.session_expiry_s.is_none());
    if let Some(will) = &connect_options.will {
        options.set_last_will(LastWill::new(
            will.topic.as_str(),
            Will::PAYLOAD,
            QoS::AtLeastOnce,
            will.retain,
            will.properties.clone(),
        ));
    }
    // 10 is the capacity of rumqttc's request channel.
    let (requests, event_loop) = AsyncClient::new(options, 10);
    let driver = tokio::spawn(forward_events(event_loop, events));
    (RequestHandle::V5(requests), driver)
}

async fn forward_events(mut event_loop: EventLoop, events: Sender<Event>) {
    // Stop at the first error, because polling again would reconnect.
    while let Ok(raw_event) = event_loop.poll().await {
        if let Some(event) = convert_event(raw_event)
            && events.send(event).await.is_err()
        {
            return;
        }
    }
    let _ = events.send(Event::Closed).await;
}

/// Returns `None` for events that the tests do not need.
fn convert_event(raw_event: RawEvent) -> Option<Event> {
    Some(match raw_event {
        RawEvent::Incoming(Packet::ConnAck(connack)) => {
            assert_eq!(connack.code, ConnectReturnCode::Success);
            Event::Connected {
                session_present: connack.session_present,
                properties: connack.properties,
            }
        }
        RawEvent::Incoming(Packet::Publish(publish)) => Event::Message(convert_message(publish)),
        RawEvent::Incoming(Packet::SubAck(suback)) => {
            let codes = suback.return_codes.iter().map(|code| match code {
                SubscribeReasonCode::Success(qos) => *qos as u8,
                other => panic!("unexpected reason code {other:?}"),
            });
            Event::Subscribed(codes.collect())
        }
        RawEvent::Incoming(Packet::UnsubAck(unsuback)) => {
            let codes = unsuback.reasons.iter().map(|reason| match reason {
                UnsubAckReason::Success => 0,
                UnsubAckReason::NoSubscriptionExisted => NO_SUBSCRIPTION_EXISTED,
                other => panic!("unexpected reason code {other:?}"),
            });
            Event::Unsubscribed(codes.collect())
        }
        RawEvent::Incoming(Packet::PubAck(puback)) => Event::Puback(match puback.reason {
            PubAckReason::Success => 0,
            PubAckReason::NoMatchingSubscribers => NO_MATCHING_SUBSCRIBERS,
            other => panic!("unexpected reason code {other:?}"),
        }),
        RawEvent::Incoming(Packet::PubRec(pubrec)) => Event::Pubrec(match pubrec.reason {
            PubRecReason::Success => 0,
            PubRecReason::NoMatchingSubscribers => NO_MATCHING_SUBSCRIBERS,
            other => panic!("unexpected reason code {other:?}"),
        }),
        RawEvent::Incoming(Packet::PubComp(_)) => Event::Pubcomp,
        RawEvent::Incoming(Packet::PubRel(_)) => Event::Pubrel,
        // rumqttc uses packet ID 0 for a QoS 0 message.
        RawEvent::Outgoing(Outgoing::Publish(0)) => Event::Qos0Written,
        RawEvent::Incoming(_) | RawEvent::Outgoing(_) => return None,
    })
}

fn convert_message(publish: Publish) -> Message {
    Message {
        topic: String::from_utf8(publish.topic.to_vec()).unwrap(),
        payload: publish.payload,
        qos: publish.qos as u8,
        retain: publish.retain,
        duplicate: publish.dup,
        properties: publish.properties.unwrap_or_default(),
    }
}

pub(super) fn qos(level: u8) -> QoS {
    rumqttc::v5::mqttbytes::qos(level).unwrap()
}
