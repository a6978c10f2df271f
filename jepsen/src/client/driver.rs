//! What a connection exchanges with its *driver*, the task that does its I/O.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_checkers::history::{Message, Response};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::LastWill;
use rustls::ClientConfig;
use tokio::sync::watch;

use super::payload;
use super::tracker::RequestTracker;

/// The password of every user.
pub(crate) const PASSWORD: &str = "password-of-the-harness";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionState {
    Connecting,
    Connected { session_present: bool },
    Closed,
}

/// The node to connect to and the contents of the CONNECT packet.
pub(super) struct ConnectOptions {
    pub(super) client_id: String,
    /// `None` for an anonymous client.
    pub(super) user: Option<String>,
    pub(super) node: String,
    pub(super) address: SocketAddr,
    /// `None` for plain TCP.
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) is_mqtt3: bool,
    /// Whether the client subscribes to a stream or queue. rumqttc cannot reject a message.
    pub(super) uses_object: bool,
    pub(super) keep_alive_s: u16,
    pub(super) is_persistent: bool,
    pub(super) will: Option<Message>,
    /// How long to wait for CONNACK. A node that is cut off from the cluster accepts no clients, so
    /// the client gives up and tries another.
    pub(super) connect_timeout: Duration,
}

/// A request from the client to its driver task.
pub(super) enum Request {
    /// `operation` is the ID of the publish in the history.
    Publish {
        operation: u64,
        message: Message,
    },
    Subscribe {
        filter: String,
        qos: u8,
    },
    Unsubscribe {
        filter: String,
    },
    Disconnect,
}

/// Reports a connection's state changes to the history and to the client.
pub(super) struct StateReporter {
    /// The ID of the connect operation in the history.
    pub(super) connect_operation: u64,
    pub(super) tracker: Arc<Mutex<RequestTracker>>,
    pub(super) state: watch::Sender<ConnectionState>,
}

impl StateReporter {
    pub(super) fn connected(&self, session_present: bool) {
        let tracker = self.tracker.lock();
        let response = Response::Connected { session_present };
        tracker.recorder.ok(self.connect_operation, response);
        self.state
            .send_replace(ConnectionState::Connected { session_present });
    }

    pub(super) fn closed(&self, reason: &str) {
        let mut tracker = self.tracker.lock();
        // Closed before the CONNACK, so the outcome of the connect is unknown. Setting `is_closed`
        // stops `close` from also recording a lost connection.
        if *self.state.borrow() == ConnectionState::Connecting && !tracker.is_closed {
            tracker.is_closed = true;
            tracker.recorder.info(self.connect_operation, reason);
        }
        tracker.close(reason);
        self.state.send_replace(ConnectionState::Closed);
    }
}

pub(super) fn to_qos(level: u8) -> QoS {
    match level {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

pub(super) fn to_last_will(will: &Message) -> LastWill {
    let payload = payload::encode(&will.id, will.padding);
    let qos = to_qos(will.qos);
    LastWill::new(will.topic.as_str(), payload, qos, will.retain, None)
}
