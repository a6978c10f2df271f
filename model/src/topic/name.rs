//! Validated MQTT topic names, to which messages are published.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::text::{self, Text, TextError};
use crate::validated_text::{tenant_name, validated_text};

/// A valid topic name: non-empty, free of wildcards and accepted by [`text::check`] (at most 65,535
/// bytes, no U+0000). Levels may be empty: `/a` has two levels.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify), derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash))]
pub struct TopicName(#[rkyv(with = Text)] Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TopicNameError {
    #[error("a topic name must not be empty")]
    Empty,
    #[error("a topic name must not contain a wildcard, but has `{wildcard}` at byte {at}")]
    Wildcard { wildcard: char, at: usize },
    #[error(transparent)]
    Text(#[from] TextError),
}

impl TopicName {
    /// Wraps `text` without validation. Only for the bounds of a range scan over retained
    /// messages, which need not be valid topics.
    pub(crate) fn unchecked(text: &str) -> Self {
        Self(text.into())
    }
}

fn check(topic: &str) -> Result<(), TopicNameError> {
    text::check_plain(topic)?;
    check_stored(topic)
}

fn check_stored(topic: &str) -> Result<(), TopicNameError> {
    if topic.is_empty() {
        return Err(TopicNameError::Empty);
    }
    text::check_stored(topic)?;
    let bytes = topic.as_bytes();
    match memchr::memchr2(b'+', b'#', bytes) {
        Some(at) => Err(TopicNameError::Wildcard {
            wildcard: bytes[at].into(),
            at,
        }),
        None => Ok(()),
    }
}

validated_text!(
    TopicName,
    ArchivedTopicName,
    check,
    check_stored,
    TopicNameError
);
tenant_name!(TopicName, check, qualify_topic, TopicNameError);

#[cfg(test)]
mod tests {
    use rkyv::rancor::Error;

    use super::*;

    #[test]
    fn accepts_valid_topic_names() {
        let longest = "x".repeat(65_535);
        let topics = [
            "a",
            "/",
            "//",
            "a/b",
            "/a",
            "a/",
            "a b",
            "$SYS/x",
            "$share/g/a",
        ];
        for topic in topics.into_iter().chain(["é/✓", "\u{10ffff}", &longest]) {
            assert_eq!(TopicName::new(topic).unwrap().as_str(), topic);
        }
    }

    #[test]
    fn invalid_names_report_cause_and_position() {
        let wildcard = |wildcard, at| TopicNameError::Wildcard { wildcard, at };
        assert_eq!(TopicName::new(""), Err(TopicNameError::Empty));
        assert_eq!(TopicName::new("a/+"), Err(wildcard('+', 2)));
        assert_eq!(TopicName::new("é#"), Err(wildcard('#', 2)));
        assert_eq!(TopicName::new("a\0"), Err(TextError::Nul { at: 1 }.into()));
        let bytes = 65_536;
        assert_eq!(
            TopicName::new("x".repeat(bytes)),
            Err(TextError::TooLong { bytes }.into())
        );
        assert_eq!(
            wildcard('+', 2).to_string(),
            "a topic name must not contain a wildcard, but has `+` at byte 2"
        );
    }

    #[test]
    fn decoding_rejects_invalid_names() {
        let good = TopicName::new("a/topic/name").unwrap();
        let bytes = rkyv::to_bytes::<Error>(&good).unwrap();
        assert_eq!(rkyv::from_bytes::<TopicName, Error>(&bytes).unwrap(), good);

        for bad in ["", "a/+/long enough to be stored out of line", "#", "a\0b"] {
            let bytes = rkyv::to_bytes::<Error>(&TopicName(Arc::from(bad))).unwrap();
            assert!(
                rkyv::access::<ArchivedTopicName, Error>(&bytes).is_err(),
                "{bad:?}"
            );
        }
    }
}
