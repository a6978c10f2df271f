//! Validated MQTT client identifiers.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::text;
use crate::text::{Text, TextError};
use crate::validated_text::{tenant_name, validated_text};

/// An MQTT client ID. It is never empty: if a client sends none, the broker assigns one before
/// registering the client with the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify))]
pub struct ClientId(#[rkyv(with = Text)] Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ClientIdError {
    #[error("a client ID must not be empty")]
    Empty,
    #[error(transparent)]
    Text(#[from] TextError),
}

impl ClientId {
    /// The smallest valid ID, for use as a range bound. U+0001 is the lowest permitted character.
    pub fn min_value() -> Self {
        Self(Arc::from("\u{1}"))
    }
}

fn check(id: &str) -> Result<(), ClientIdError> {
    text::check_plain(id)?;
    check_stored(id)
}

fn check_stored(id: &str) -> Result<(), ClientIdError> {
    if id.is_empty() {
        return Err(ClientIdError::Empty);
    }
    Ok(text::check(id)?)
}

validated_text!(
    ClientId,
    ArchivedClientId,
    check,
    check_stored,
    ClientIdError
);
tenant_name!(ClientId, check, qualify, ClientIdError);

#[cfg(test)]
mod tests {
    use rkyv::rancor::Error;

    use super::*;

    #[test]
    fn accepts_any_non_empty_mqtt_string() {
        for id in ["a", "+/#", "<script>", "é ✓"] {
            assert_eq!(ClientId::new(id).unwrap().as_str(), id);
        }
        assert_eq!(ClientId::new(""), Err(ClientIdError::Empty));
        assert_eq!(ClientId::new("a\0"), Err(TextError::Nul { at: 1 }.into()));
    }

    #[test]
    fn decoding_rejects_invalid_id() {
        let bytes = rkyv::to_bytes::<Error>(&ClientId(Arc::from("a\0b"))).unwrap();
        assert!(rkyv::from_bytes::<ClientId, Error>(&bytes).is_err());
    }
}
