//! Bans, which stop an MQTT client ID, user name or IP address from connecting.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Timestamp;
use crate::limits::MAX_BAN_TEXT_BYTES;
use crate::session::client_id::{ClientId, ClientIdError};

/// What a ban applies to. Parsed from and displayed as `client:ID`, `user:NAME` or `address:IP`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum BanSubject {
    Client(ClientId),
    User(String),
    Address(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ban {
    pub reason: String,
    /// When the ban expires. `None` means that it lasts until it is lifted.
    pub until: Option<Timestamp>,
}

impl Ban {
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BanSubjectError {
    #[error("expected client:ID, user:NAME or address:IP")]
    UnknownKind,
    #[error(transparent)]
    Client(#[from] ClientIdError),
    #[error("the user name must not be empty")]
    EmptyUser,
    #[error("{text:?} is not a valid IP address")]
    InvalidAddress { text: String },
}

impl fmt::Display for BanSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self::Client(_) => "client",
            Self::User(_) => "user",
            Self::Address(_) => "address",
        };
        write!(f, "{kind}:{}", self.text())
    }
}

impl FromStr for BanSubject {
    type Err = BanSubjectError;

    fn from_str(text: &str) -> Result<Self, BanSubjectError> {
        match text.split_once(':') {
            Some(("client", id)) => Ok(Self::Client(ClientId::new(id)?)),
            Some(("user", "")) => Err(BanSubjectError::EmptyUser),
            Some(("user", name)) => Ok(Self::User(name.to_owned())),
            Some(("address", text)) => {
                let address = text.parse::<IpAddr>();
                let text = text.to_owned();
                let address = address.map_err(|_| BanSubjectError::InvalidAddress { text })?;
                // Canonicalise, so that any spelling matches the address that connections report.
                Ok(Self::Address(address.to_canonical().to_string()))
            }
            _ => Err(BanSubjectError::UnknownKind),
        }
    }
}

impl BanSubject {
    /// The client ID, user name or address, without the `kind:` prefix.
    pub fn text(&self) -> &str {
        match self {
            Self::Client(client) => client.as_str(),
            Self::User(text) | Self::Address(text) => text,
        }
    }

    /// A stable number for the variant, used in the hash with which nodes compare their state.
    pub(crate) fn tag(&self) -> u64 {
        match self {
            Self::Client(_) => 0,
            Self::User(_) => 1,
            Self::Address(_) => 2,
        }
    }

    /// Whether the text is short enough to store. Client IDs are exempt, because they have their
    /// own limit of 65,535 bytes.
    pub(crate) fn is_within_limits(&self) -> bool {
        matches!(self, Self::Client(_)) || self.text().len() <= MAX_BAN_TEXT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_parses_and_displays() {
        for text in [
            "client:a:b",
            "user:bob",
            "address:10.0.0.7",
            "address:2001:db8::1",
        ] {
            assert_eq!(text.parse::<BanSubject>().unwrap().to_string(), text);
        }
        let mapped: BanSubject = "address:::ffff:10.0.0.7".parse().unwrap();
        assert_eq!(mapped.to_string(), "address:10.0.0.7");
        for (text, error) in [
            ("bob", BanSubjectError::UnknownKind),
            ("name:bob", BanSubjectError::UnknownKind),
            ("client:", ClientIdError::Empty.into()),
            ("user:", BanSubjectError::EmptyUser),
        ] {
            assert_eq!(text.parse::<BanSubject>(), Err(error), "{text}");
        }
        assert!("address:here".parse::<BanSubject>().is_err());
    }
}
