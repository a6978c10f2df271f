//! Identifies an MQTT listener by kind and name, as in `tcp.default`.

use std::fmt;

use thiserror::Error;

use super::syntax::keywords;

/// A listener's kind and name. Names are unique within a kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerId {
    pub kind: ListenerKind,
    pub name: ListenerName,
}

keywords! {
    /// The transport over which a listener speaks MQTT.
    pub enum ListenerKind {
        Tcp = "tcp",
        Tls = "tls",
        Ws = "ws",
        Wss = "wss",
        Quic = "quic",
    }
}

/// The user-chosen name of a listener. It appears in configuration keys, environment variables and
/// metric labels, so it is limited to characters that are valid in all three.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerName(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a listener name must be at most {} lower-case letters, digits or single inner `_`, starting \
     with a letter",
    ListenerName::MAX_BYTES
)]
pub struct ListenerNameError;

impl ListenerId {
    /// The listener's configuration section, such as `listeners.tcp.default`.
    pub fn section(&self) -> String {
        format!("listeners.{self}")
    }
}

impl Default for ListenerId {
    /// `tcp.default`, the listener that exists even if no source mentions it.
    fn default() -> Self {
        Self {
            kind: ListenerKind::Tcp,
            name: ListenerName(ListenerName::DEFAULT.to_owned()),
        }
    }
}

impl fmt::Display for ListenerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.kind.as_str(), self.name)
    }
}

impl ListenerKind {
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Wss | Self::Quic)
    }

    pub const fn has_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }
}

impl ListenerName {
    pub const MAX_BYTES: usize = 32;
    /// Also stands for any name in examples and hints.
    pub(crate) const DEFAULT: &str = "default";

    pub fn new(text: &str) -> Result<Self, ListenerNameError> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        let is_valid = text.len() <= Self::MAX_BYTES
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && text.bytes().all(is_allowed)
            // `__` separates the path segments in an environment variable.
            && !text.contains("__")
            && !text.ends_with('_');
        is_valid
            .then(|| Self(text.to_owned()))
            .ok_or(ListenerNameError)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ListenerName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_names() {
        for text in ["default", "a", "behind_proxy", "v6", &"a".repeat(32)] {
            assert_eq!(ListenerName::new(text).unwrap().as_str(), text);
        }
        for text in [
            "",
            "Default",
            "6v",
            "_a",
            "a_",
            "a__b",
            "a-b",
            "a.b",
            "é",
            &"a".repeat(33),
        ] {
            assert_eq!(ListenerName::new(text), Err(ListenerNameError), "{text}");
        }
    }
}
