//! The offsets of a source. Version 0.3 reads and writes the same format, but drops `topic_id`.

use quorate_model::stable_hash::stable_hash;
use serde::{Deserialize, Serialize};

use crate::settings::InvalidSetting;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) topic: String,
    /// That of the topic to which the offsets belong, if Kafka has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) topic_id: Option<String>,
    pub(super) partitions: Vec<PartitionPosition>,
}

/// The short names leave room for about 2,000 partitions in a stored position.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct PartitionPosition {
    /// The first offset that is not acknowledged.
    #[serde(rename = "o")]
    pub(super) offset: i64,
    /// That of the record before `offset`, if known.
    #[serde(rename = "c")]
    pub(super) checksum: Option<u32>,
}

impl Position {
    /// Starting anew from an unreadable position could skip records.
    pub(super) fn parse(stored: &str) -> Result<Self, InvalidSetting> {
        if stored.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(stored).map_err(|_| {
            InvalidSetting::new(
                "the stored position is from another kind of source or an earlier build; delete \
                 the source and create it again",
            )
        })
    }

    pub(super) fn encode(&self) -> String {
        // Serialisation cannot fail: the fields are strings and numbers.
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Leaves out the timestamp, which compaction can rewrite.
pub(super) fn checksum(key: Option<&[u8]>, value: Option<&[u8]>) -> u32 {
    let of_key = stable_hash(0, key.unwrap_or_default());
    stable_hash(of_key, value.unwrap_or_default()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_keeps_the_format_of_the_previous_release() {
        let stored = r#"{"topic":"t","partitions":[{"o":7,"c":123},{"o":0,"c":null}]}"#;
        assert_eq!(Position::parse(stored).unwrap().encode(), stored);
    }
}
