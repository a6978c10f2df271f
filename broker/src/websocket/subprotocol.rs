//! The WebSocket subprotocol names that identify MQTT in `Sec-WebSocket-Protocol`.

use std::fmt;

/// The negotiated subprotocol. It does not determine the MQTT version; the CONNECT packet does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subprotocol {
    /// `mqtt`, the name in the MQTT standard (MQTT-6.0.0-3).
    Mqtt,
    /// `mqttv3.1`, used by clients that predate the standard.
    Mqttv31,
}

impl Subprotocol {
    /// In order of preference.
    pub const ALL: [Self; 2] = [Self::Mqtt, Self::Mqttv31];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mqtt => "mqtt",
            Self::Mqttv31 => "mqttv3.1",
        }
    }
}

impl fmt::Display for Subprotocol {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}
