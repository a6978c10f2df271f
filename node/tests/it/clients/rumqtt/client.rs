//! A test client on top of rumqttc, for MQTT 3.1.1 and 5.0. Each operation waits for the broker's
//! response. Requests and events use the MQTT 5.0 types in both versions.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use rumqttc::v5::mqttbytes::v5::{
    ConnAckProperties, Filter, LastWillProperties, PublishProperties, SubscribeProperties,
};
use tokio::sync::mpsc::{Receiver, channel};
use tokio::task::JoinHandle;

use super::{v3, v5};
use crate::clients::matrix::{Run, Transport, Version};
use crate::support::wait::WAIT_TIMEOUT;

/// Returns rumqttc's host argument, which must be a full URL for WebSocket transports.
pub(super) fn host(run: &Run, client_id: &str) -> String {
    match run.transport {
        Transport::Tcp | Transport::Tls => "127.0.0.1".to_owned(),
        Transport::Ws | Transport::Wss => {
            let scheme = run.transport.name();
            let port = run.port(client_id);
            format!("{scheme}://127.0.0.1:{port}/mqtt")
        }
    }
}

pub(super) fn transport(run: &Run) -> rumqttc::Transport {
    let tls = || rumqttc::TlsConfiguration::Rustls(run.cluster.ca.client_config());
    match run.transport {
        Transport::Tcp => rumqttc::Transport::Tcp,
        Transport::Tls => rumqttc::Transport::Tls(tls()),
        Transport::Ws => rumqttc::Transport::Ws,
        Transport::Wss => rumqttc::Transport::Wss(tls()),
    }
}

pub(super) async fn connect(run: &Run, name: &str) -> Client {
    connect_with(run, name, ConnectOptions::default()).await
}

/// Connects and subscribes to `filter` at QoS 1.
pub(super) async fn subscribe(run: &Run, name: &str, filter: &str) -> Client {
    let mut client = connect(run, name).await;
    client.subscribe(filter, 1).await;
    client
}

pub(super) async fn disconnect_all<const N: usize>(clients: [Client; N]) {
    for client in clients {
        client.disconnect().await;
    }
}

pub(super) async fn connect_with(run: &Run, name: &str, options: ConnectOptions) -> Client {
    let client_id = run.client_id(name);
    let (sender, events) = channel(EVENT_QUEUE_CAPACITY);
    let (requests, driver) = match run.version {
        Version::V3_1_1 => v3::start(run, &client_id, &options, sender),
        Version::V5 => v5::start(run, &client_id, &options, sender),
    };
    let mut client = Client {
        requests,
        events,
        driver,
        messages: VecDeque::new(),
        pubrel_count: 0,
        session_present: false,
        connack_properties: None,
    };
    let Event::Connected {
        session_present,
        properties,
    } = client.next_response().await
    else {
        panic!("expected a CONNACK");
    };
    client.session_present = session_present;
    client.connack_properties = properties;
    client
}

/// The CONNECT settings that vary between scenarios.
#[derive(Default)]
pub(super) struct ConnectOptions {
    /// The session expiry interval. In MQTT 3.1.1, any value requests a persistent session.
    pub(super) session_expiry_s: Option<u32>,
    pub(super) will: Option<Will>,
    pub(super) topic_alias_maximum: Option<u16>,
}

impl ConnectOptions {
    pub(super) fn persistent() -> Self {
        Self {
            session_expiry_s: Some(600),
            ..Self::default()
        }
    }

    pub(super) fn with_will(
        mut self,
        topic: String,
        retain: bool,
        properties: Option<LastWillProperties>,
    ) -> Self {
        self.will = Some(Will {
            topic,
            retain,
            properties,
        });
        self
    }
}

pub(super) struct Will {
    pub(super) topic: String,
    pub(super) retain: bool,
    pub(super) properties: Option<LastWillProperties>,
}

impl Will {
    pub(super) const PAYLOAD: &str = "gone";
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: Bytes,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) duplicate: bool,
    pub(super) properties: PublishProperties,
}

/// A packet from the broker, or a change in the state of the connection. The `u8` values are reason
/// codes.
#[derive(Debug)]
pub(super) enum Event {
    Connected {
        session_present: bool,
        properties: Option<ConnAckProperties>,
    },
    Message(Message),
    Subscribed(Vec<u8>),
    Unsubscribed(Vec<u8>),
    /// A QoS 0 message has been written to the socket.
    Qos0Written,
    Puback(u8),
    Pubrec(u8),
    Pubcomp,
    Pubrel,
    Closed,
}

/// The rumqttc handle through which requests are sent, for either protocol version.
pub(super) enum RequestHandle {
    V3(rumqttc::AsyncClient),
    V5(rumqttc::v5::AsyncClient),
}

pub(super) struct Client {
    requests: RequestHandle,
    events: Receiver<Event>,
    /// The task that polls rumqttc's event loop and sends to `events`.
    driver: JoinHandle<()>,
    /// Messages that arrived while waiting for a response, not yet returned by `receive`.
    messages: VecDeque<Message>,
    /// The number of PUBREL packets received.
    pubrel_count: usize,
    pub(super) session_present: bool,
    pub(super) connack_properties: Option<ConnAckProperties>,
}

impl Client {
    /// Returns the next event other than PUBREL, which is only counted.
    async fn next_event(&mut self) -> Event {
        loop {
            match self.next_raw_event().await {
                Event::Pubrel => self.pubrel_count += 1,
                event => return event,
            }
        }
    }

    /// Returns the next event of any kind, including PUBREL.
    async fn next_raw_event(&mut self) -> Event {
        let result = tokio::time::timeout(WAIT_TIMEOUT, self.events.recv()).await;
        result
            .expect("timed out waiting for the broker")
            .expect("connection is already closed")
    }

    /// Waits until `count` incoming QoS 2 messages have been released since connecting. Call this
    /// before reconnecting: a new rumqttc instance fails on a PUBREL whose PUBLISH it has not seen.
    pub(super) async fn wait_for_pubrels(&mut self, count: usize) {
        while self.pubrel_count < count {
            match self.next_raw_event().await {
                Event::Pubrel => self.pubrel_count += 1,
                Event::Message(message) => self.messages.push_back(message),
                other => panic!("expected a PUBREL, got {other:?}"),
            }
        }
    }

    /// Returns the next event that is not a message, queueing any messages before it.
    async fn next_response(&mut self) -> Event {
        loop {
            match self.next_event().await {
                Event::Message(message) => self.messages.push_back(message),
                response => return response,
            }
        }
    }

    pub(super) async fn receive(&mut self) -> Message {
        if let Some(message) = self.messages.pop_front() {
            return message;
        }
        match self.next_event().await {
            Event::Message(message) => message,
            other => panic!("expected a message, got {other:?}"),
        }
    }

    /// Receives until a message with `payload` arrives, and returns the payloads before it.
    pub(super) async fn receive_until(&mut self, payload: &str) -> Vec<String> {
        let mut preceding = Vec::new();
        loop {
            let message = self.receive().await;
            if message.payload == payload {
                return preceding;
            }
            preceding.push(String::from_utf8(message.payload.to_vec()).unwrap());
        }
    }

    /// Subscribes and returns the SUBACK reason code: the granted QoS, or an error code.
    pub(super) async fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        self.subscribe_with(Filter::new(filter, v5::qos(qos)), None)
            .await
    }

    pub(super) async fn subscribe_with(
        &mut self,
        filter: Filter,
        subscription_id: Option<usize>,
    ) -> u8 {
        match &self.requests {
            RequestHandle::V3(requests) => {
                let qos = v3::qos(filter.qos as u8);
                requests.subscribe(filter.path, qos).await.unwrap();
            }
            RequestHandle::V5(requests) => {
                let properties = SubscribeProperties {
                    id: subscription_id,
                    user_properties: Vec::new(),
                };
                let enqueued = requests.subscribe_many_with_properties([filter], properties);
                enqueued.await.unwrap();
            }
        }
        match self.next_response().await {
            Event::Subscribed(codes) => codes[0],
            other => panic!("expected a SUBACK, got {other:?}"),
        }
    }

    /// Returns the UNSUBACK reason codes. The list is empty in MQTT 3.1.1, which has none.
    pub(super) async fn unsubscribe(&mut self, filter: &str) -> Vec<u8> {
        match &self.requests {
            RequestHandle::V3(requests) => requests.unsubscribe(filter).await.unwrap(),
            RequestHandle::V5(requests) => requests.unsubscribe(filter).await.unwrap(),
        }
        match self.next_response().await {
            Event::Unsubscribed(codes) => codes,
            other => panic!("expected an UNSUBACK, got {other:?}"),
        }
    }

    /// Publishes at QoS 1 and returns the PUBACK reason code.
    pub(super) async fn publish(&mut self, topic: &str, payload: &str) -> u8 {
        let payload = Bytes::copy_from_slice(payload.as_bytes());
        self.publish_with(topic, 1, false, payload, None).await
    }

    /// Publishes a retained message at QoS 1.
    pub(super) async fn publish_retained(&mut self, topic: &str, payload: &str) {
        let payload = Bytes::copy_from_slice(payload.as_bytes());
        self.publish_with(topic, 1, true, payload, None).await;
    }

    /// Publishes, waits for the exchange to complete, and returns the reason code of the PUBACK or
    /// PUBREC (0 for QoS 0).
    pub(super) async fn publish_with(
        &mut self,
        topic: &str,
        qos: u8,
        retain: bool,
        payload: Bytes,
        properties: Option<PublishProperties>,
    ) -> u8 {
        self.enqueue_publish(topic, qos, retain, payload, properties)
            .await;
        match (qos, self.next_response().await) {
            (0, Event::Qos0Written) => 0,
            (1, Event::Puback(code)) => code,
            (2, Event::Pubrec(code)) => {
                let final_ack = self.next_response().await;
                assert!(
                    matches!(final_ack, Event::Pubcomp),
                    "expected a PUBCOMP, got {final_ack:?}"
                );
                code
            }
            (_, other) => panic!("unexpected {other:?} after a PUBLISH at QoS {qos}"),
        }
    }

    async fn enqueue_publish(
        &self,
        topic: &str,
        qos: u8,
        retain: bool,
        payload: Bytes,
        properties: Option<PublishProperties>,
    ) {
        match &self.requests {
            RequestHandle::V3(requests) => {
                let enqueued = requests.publish(topic, v3::qos(qos), retain, payload);
                enqueued.await.unwrap();
            }
            RequestHandle::V5(requests) => {
                let properties = properties.unwrap_or_default();
                let qos = v5::qos(qos);
                let enqueued =
                    requests.publish_with_properties(topic, qos, retain, payload, properties);
                enqueued.await.unwrap();
            }
        }
    }

    /// Publishes all `payloads` back to back, then waits for all acknowledgements.
    pub(super) async fn publish_all(&mut self, topic: &str, payloads: &[String], qos: u8) {
        for payload in payloads {
            let payload = Bytes::copy_from_slice(payload.as_bytes());
            self.enqueue_publish(topic, qos, false, payload, None).await;
        }
        let mut completed = 0;
        while completed < payloads.len() {
            let response = self.next_response().await;
            let is_final_ack = match (qos, &response) {
                (0, Event::Qos0Written) | (1, Event::Puback(0)) | (2, Event::Pubcomp) => true,
                (2, Event::Pubrec(0)) => false,
                _ => panic!("unexpected {response:?} after a PUBLISH at QoS {qos}"),
            };
            completed += usize::from(is_final_ack);
        }
    }

    /// Waits for the broker to close the connection.
    ///
    /// The reason code is unavailable: rumqttc treats a DISCONNECT that ends after its reason code
    /// as an incomplete packet.
    pub(super) async fn wait_closed(mut self) {
        let response = self.next_response().await;
        assert!(
            matches!(response, Event::Closed),
            "expected a close, got {response:?}"
        );
    }

    pub(super) async fn disconnect(self) {
        match &self.requests {
            RequestHandle::V3(requests) => requests.disconnect().await.unwrap(),
            RequestHandle::V5(requests) => requests.disconnect().await.unwrap(),
        }
        // The broker closes the connection after a DISCONNECT.
        self.wait_closed().await;
    }

    /// Drops the connection without a DISCONNECT or a TLS or WebSocket close.
    pub(super) async fn kill(self) {
        self.driver.abort();
        assert!(self.driver.await.unwrap_err().is_cancelled());
    }
}

pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// Larger than the number of events that any scenario leaves unread.
const EVENT_QUEUE_CAPACITY: usize = 2_000;
/// Raises rumqttc's default limit of 10 KB.
pub(super) const MAX_PACKET_BYTES: u32 = 1_000_000;
