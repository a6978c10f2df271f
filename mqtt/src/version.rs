//! MQTT protocol versions, and the protocol name and level that select them in CONNECT.

/// Set in the protocol level by MQTT 3 bridges (mosquitto's `try_private`).
pub(crate) const BRIDGE_BIT: u8 = 0x80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// MQTT 3.1, whose protocol name is `MQIsdp`.
    V3_1,
    V3_1_1,
    V5,
}

impl Version {
    /// The version that a CONNECT's protocol name and level select, including bridge levels.
    pub fn from_protocol(name: &[u8], level: u8) -> Option<Self> {
        match (name, level & !BRIDGE_BIT) {
            (b"MQIsdp", 3) => Some(Self::V3_1),
            (b"MQTT", 4) => Some(Self::V3_1_1),
            (b"MQTT", 5) if level & BRIDGE_BIT == 0 => Some(Self::V5),
            _ => None,
        }
    }

    pub const fn protocol_name(self) -> &'static str {
        match self {
            Self::V3_1 => "MQIsdp",
            Self::V3_1_1 | Self::V5 => "MQTT",
        }
    }

    pub const fn level(self) -> u8 {
        match self {
            Self::V3_1 => 3,
            Self::V3_1_1 => 4,
            Self::V5 => 5,
        }
    }

    /// Whether this is MQTT 5, which adds properties, reason codes in all acknowledgements and
    /// server-sent DISCONNECT.
    pub const fn is_v5(self) -> bool {
        matches!(self, Self::V5)
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::V3_1 => "3.1",
            Self::V3_1_1 => "3.1.1",
            Self::V5 => "5.0",
        })
    }
}
