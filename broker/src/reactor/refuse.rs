//! Lets a reactor (event-loop thread) refuse connection attempts, with an error CONNACK where the
//! protocol version allows one.

use quorate_mqtt::codec::DecodeError;
use quorate_mqtt::packet::{ConnAck, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Outbox;
use quorate_mqtt::version::Version;

use super::Reactor;
use crate::connection::{ConnectionKey, ConnectionOutbox};

impl Reactor {
    /// Sends an error CONNACK and closes the connection. An MQTT 3 client gets no CONNACK if
    /// `reason` has no equivalent return code.
    pub(super) fn refuse_connect(
        &mut self,
        key: ConnectionKey,
        version: Version,
        reason: ReasonCode,
    ) {
        if !version.is_v5() && !reason.has_v3_return_code() {
            return self.close_connection(key);
        }
        let Some(connection) = self.connections.get_mut(key.slot) else {
            return;
        };
        let mut outbox = ConnectionOutbox {
            version,
            max_packet_bytes: u32::MAX,
            output: &mut connection.output,
            // Supplies an output buffer if the connection has none.
            pool: &mut self.scratch.outputs,
        };
        outbox.send(&Packet::ConnAck(ConnAck::new(reason)));
        self.close_connection(key);
    }

    /// Closes a connection whose first packet is not a valid CONNECT. A client with an unknown
    /// protocol level first gets an MQTT 3.1.1 CONNACK, because clients rely on that response to
    /// retry with another level.
    pub(super) fn on_connect_decode_error(&mut self, key: ConnectionKey, error: DecodeError) {
        match error {
            DecodeError::UnknownVersion { .. } => {
                self.refuse_connect(key, Version::V3_1_1, error.reason());
            }
            _ => self.close_connection(key),
        }
    }
}
