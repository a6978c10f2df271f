//! Adapts rumqttc's MQTT 3.1.1 API to the version-independent events of the test client.

use rumqttc::{
    AsyncClient, ConnectReturnCode, Event as RawEvent, EventLoop, LastWill, MqttOptions,
    NetworkOptions, Outgoing, Packet, Publish, QoS, SubscribeReasonCode,
};
use tokio::sync::mpsc::Sender;
use tokio::task::JoinHandle;

use super::client::{
    ConnectOptions, Event, KEEP_ALIVE, MAX_PACKET_BYTES, Message, RequestHandle, Will, host,
    transport,
};
use crate::clients::matrix::Run;
use crate::support::wait::WAIT_TIMEOUT;

/// Starts a client and a task that forwards its events to `events`.
pub(super) fn start(
    run: &Run,
    client_id: &str,
    connect_options: &ConnectOptions,
    events: Sender<Event>,
) -> (RequestHandle, JoinHandle<()>) {
    let mut options = MqttOptions::new(client_id, host(run, client_id), run.port(client_id));
    options
        .set_transport(transport(run))
        .set_keep_alive(KEEP_ALIVE)
        .set_max_packet_size(MAX_PACKET_BYTES as usize, MAX_PACKET_BYTES as usize)
        .set_clean_session(connect_options.session_expiry_s.is_none());
    if let Some(will) = &connect_options.will {
        let topic = will.topic.as_str();
        let will = LastWill::new(topic, Will::PAYLOAD, QoS::AtLeastOnce, will.retain);
        options.set_last_will(will);
    }
    // 10 is the capacity of rumqttc's request channel.
    let (requests, mut event_loop) = AsyncClient::new(options, 10);
    let mut network_options = NetworkOptions::new();
    network_options.set_connection_timeout(WAIT_TIMEOUT.as_secs());
    event_loop.set_network_options(network_options);
    let driver = tokio::spawn(forward_events(event_loop, events));
    (RequestHandle::V3(requests), driver)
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
                properties: None,
            }
        }
        RawEvent::Incoming(Packet::Publish(publish)) => Event::Message(convert_message(publish)),
        RawEvent::Incoming(Packet::SubAck(suback)) => {
            let codes = suback.return_codes.iter().map(|code| match code {
                SubscribeReasonCode::Success(qos) => *qos as u8,
                SubscribeReasonCode::Failure => 0x80,
            });
            Event::Subscribed(codes.collect())
        }
        // MQTT 3.1.1 has no reason codes in these packets. Report an empty list for UNSUBACK, and
        // Success (0) for PUBACK and PUBREC.
        RawEvent::Incoming(Packet::UnsubAck(_)) => Event::Unsubscribed(Vec::new()),
        RawEvent::Incoming(Packet::PubAck(_)) => Event::Puback(0),
        RawEvent::Incoming(Packet::PubRec(_)) => Event::Pubrec(0),
        RawEvent::Incoming(Packet::PubComp(_)) => Event::Pubcomp,
        RawEvent::Incoming(Packet::PubRel(_)) => Event::Pubrel,
        // rumqttc uses packet ID 0 for a QoS 0 message.
        RawEvent::Outgoing(Outgoing::Publish(0)) => Event::Qos0Written,
        RawEvent::Incoming(_) | RawEvent::Outgoing(_) => return None,
    })
}

fn convert_message(publish: Publish) -> Message {
    Message {
        topic: publish.topic,
        payload: publish.payload,
        qos: publish.qos as u8,
        retain: publish.retain,
        duplicate: publish.dup,
        properties: rumqttc::v5::mqttbytes::v5::PublishProperties::default(),
    }
}

pub(super) fn qos(level: u8) -> QoS {
    rumqttc::qos(level).unwrap()
}
