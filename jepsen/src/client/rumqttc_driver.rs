//! Connection driver for clean MQTT 5 sessions, built on rumqttc's event loop so that the broker is
//! tested against an independent MQTT client.

use std::time::Duration;

use rumqttc::v5::mqttbytes::v5::Packet;
use rumqttc::v5::{AsyncClient, Event, EventLoop, MqttOptions};
use rumqttc::{Outgoing, TlsConfiguration, Transport};
use tokio::task::JoinHandle;

use super::driver::{ConnectOptions, PASSWORD, StateReporter, to_last_will};
use super::tracker::PendingRequest;

const REQUEST_QUEUE_CAPACITY: usize = 500;
/// Kept low because rumqttc preallocates a slot for every usable packet ID.
const MAX_IN_FLIGHT: u16 = 1_000;

/// Spawns the driver task. Returns a client for sending requests, and the task's handle.
pub(super) fn start(
    connect: ConnectOptions,
    reporter: StateReporter,
) -> (AsyncClient, JoinHandle<()>) {
    let host = connect.address.ip().to_string();
    let mut options = MqttOptions::new(connect.client_id, host, connect.address.port());
    options
        .set_keep_alive(Duration::from_secs(connect.keep_alive_s.into()))
        .set_outgoing_inflight_upper_limit(MAX_IN_FLIGHT)
        .set_clean_start(true);
    if let Some(config) = connect.tls {
        options.set_transport(Transport::Tls(TlsConfiguration::Rustls(config)));
    }
    if let Some(user) = &connect.user {
        options.set_credentials(user, PASSWORD);
    }
    if let Some(will) = &connect.will {
        options.set_last_will(to_last_will(will));
    }
    let (client, event_loop) = AsyncClient::new(options, REQUEST_QUEUE_CAPACITY);
    let driver = tokio::spawn(drive(event_loop, client.clone(), reporter));
    (client, driver)
}

async fn drive(mut event_loop: EventLoop, client: AsyncClient, reporter: StateReporter) {
    loop {
        match event_loop.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(connack))) => {
                reporter.connected(connack.session_present);
            }
            Ok(Event::Incoming(packet)) => {
                let mut tracker = reporter.tracker.lock();
                for filter in tracker.handle_packet(&packet) {
                    let topic = filter.clone();
                    tracker.enqueue(PendingRequest::ReadCleanup { topic });
                    if client.try_unsubscribe(filter).is_err() {
                        tracker.reject_last();
                    }
                }
            }
            Ok(Event::Outgoing(
                Outgoing::Publish(id) | Outgoing::Subscribe(id) | Outgoing::Unsubscribe(id),
            )) => reporter.tracker.lock().mark_sent(id),
            Ok(Event::Outgoing(_)) => {}
            // Stop here, because polling again would reconnect.
            Err(error) => return reporter.closed(&error.to_string()),
        }
    }
}
