//! Who may not connect.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Timestamp;
use crate::limits::MAX_BAN_TEXT_BYTES;
use crate::session::client_id::{ClientId, ClientIdError};

/// In words: `client:ID`, `user:NAME` or `address:IP`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum BanSubject {
    Client(ClientId),
    User(String),
    Address(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ban {
    pub reason: String,
    /// None: until it is lifted.
    pub until: Option<Timestamp>,
}

impl Ban {
    pub fn is_over(&self, now: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BanSubjectError {
    #[error("write client:ID, user:NAME or address:IP")]
    Kind,
    #[error(transparent)]
    Client(#[from] ClientIdError),
    #[error("a user has a name")]
    NoUser,
    #[error("{text:?} is no IP address")]
    Address { text: String },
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
            Some(("user", "")) => Err(BanSubjectError::NoUser),
            Some(("user", name)) => Ok(Self::User(name.to_owned())),
            Some(("address", text)) => {
                let address = text.parse::<IpAddr>();
                let text = text.to_owned();
                let address = address.map_err(|_| BanSubjectError::Address { text })?;
                // As connections show it, whichever way it was written.
                Ok(Self::Address(address.to_canonical().to_string()))
            }
            _ => Err(BanSubjectError::Kind),
        }
    }
}

impl BanSubject {
    pub fn text(&self) -> &str {
        match self {
            Self::Client(client) => client.as_str(),
            Self::User(text) | Self::Address(text) => text,
        }
    }

    pub(crate) fn tag(&self) -> u64 {
        match self {
            Self::Client(_) => 0,
            Self::User(_) => 1,
            Self::Address(_) => 2,
        }
    }

    /// A client id has its own bound of 65,535 bytes.
    pub(crate) fn is_within_limits(&self) -> bool {
        matches!(self, Self::Client(_)) || self.text().len() <= MAX_BAN_TEXT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_words_and_back() {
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
            ("bob", BanSubjectError::Kind),
            ("name:bob", BanSubjectError::Kind),
            ("client:", ClientIdError::Empty.into()),
            ("user:", BanSubjectError::NoUser),
        ] {
            assert_eq!(text.parse::<BanSubject>(), Err(error), "{text}");
        }
        assert!("address:here".parse::<BanSubject>().is_err());
    }
}
