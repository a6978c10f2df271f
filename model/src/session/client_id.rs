//! Validated MQTT client identifiers.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::text;
use crate::text::{Text, TextError};
use crate::topic::filter::TopicFilter;
use crate::validated_text::validated_text;

/// Starts the reserved IDs under which the cluster stores `node_down` events.
const EVENT_PREFIX: &str = "$SYS/events/";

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
    /// The reserved ID under which the cluster stores the state of a shared subscription group: its
    /// whole `$share/` filter. Real clients cannot use such an ID.
    pub fn for_group(filter: &TopicFilter) -> Self {
        Self(Arc::from(filter.as_str()))
    }

    /// The key of a client's `node_down` event, which is stored in the will table. It differs from
    /// the client's own ID, so that the event neither replaces its will nor delays its next claim.
    pub(crate) fn for_event(client_hash: u64) -> Self {
        Self(format!("{EVENT_PREFIX}{client_hash:016x}").into())
    }

    /// Whether the cluster may use this ID for a group or an event, so that clients must not.
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(EVENT_PREFIX) || self.to_group().is_some()
    }

    /// The inverse of `for_group`: the shared filter, if this is a group's ID.
    pub fn to_group(&self) -> Option<TopicFilter> {
        let is_shared = self.0.starts_with("$share/");
        let filter = is_shared.then(|| TopicFilter::new(Arc::clone(&self.0)))?;
        filter.ok()
    }

    /// The smallest valid ID, for use as a range bound. U+0001 is the lowest permitted character.
    pub fn min_value() -> Self {
        Self(Arc::from("\u{1}"))
    }
}

fn check(id: &str) -> Result<(), ClientIdError> {
    if id.is_empty() {
        return Err(ClientIdError::Empty);
    }
    Ok(text::check(id)?)
}

validated_text!(ClientId, ArchivedClientId, check, ClientIdError);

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
