//! MQTT topic filters, including shared subscriptions: validation and the reference implementation
//! of matching.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::text::{self, Text, TextError};
use crate::topic::name::TopicName;
use crate::validated_text::validated_text;

/// A validated topic filter: either a plain one, or a shared subscription (`$share/group/pattern`).
/// The *pattern* is the part that topics are matched against; the error messages call it the
/// filter.
///
/// In a pattern, `+` matches exactly one level. `#` must be the last level and matches zero or more
/// levels.
///
/// The `Text` wrapper makes rkyv encode the `Arc` as a plain string.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify), derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash))]
pub struct TopicFilter(#[rkyv(with = Text)] Arc<str>);

/// Why a string is not a valid topic filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TopicFilterError {
    #[error("a topic filter must not be empty")]
    Empty,
    #[error("`+` must occupy a whole level of a topic filter, but is part of one at byte {at}")]
    PartialPlus { at: usize },
    #[error("`#` must occupy a whole level of a topic filter, but is part of one at byte {at}")]
    PartialHash { at: usize },
    #[error("`#` must be the last level of a topic filter, but the one at byte {at} is not")]
    HashNotLast { at: usize },
    #[error("a shared subscription must be `$share/group/filter`; the group is missing")]
    ShareGroupMissing,
    #[error("the group of a shared subscription must not contain `{wildcard}`")]
    ShareGroupWildcard { wildcard: char },
    #[error("a shared subscription must be `$share/group/filter`; the filter is missing")]
    ShareFilterMissing,
    #[error("the filter of a shared subscription must not be a shared subscription itself")]
    ShareNested,
    #[error(transparent)]
    Text(#[from] TextError),
}

impl TopicFilter {
    /// Validates `filter`. Allocates only if it is valid.
    pub fn new(filter: impl AsRef<str> + Into<Arc<str>>) -> Result<Self, TopicFilterError> {
        check(filter.as_ref())?;
        Ok(Self(filter.into()))
    }

    /// The smallest valid filter, for use as a range bound. U+0001 is the lowest permitted
    /// character.
    pub(crate) fn min_value() -> Self {
        Self(Arc::from("\u{1}"))
    }

    /// A range bound directly before all shared filters. Not a valid filter itself.
    pub(crate) fn shared_lower_bound() -> Self {
        Self(Arc::from("$share/"))
    }

    /// The group name of a shared subscription, or `None` for a plain one.
    pub fn share_group(&self) -> Option<&str> {
        split_share(&self.0).map(|(group, _)| group)
    }

    /// The filter without its `$share/group/` prefix: the part that topics are matched against.
    pub fn pattern(&self) -> &str {
        split_share(&self.0).map_or(&self.0, |(_, pattern)| pattern)
    }

    /// The pattern as an owned string. A plain filter reuses its allocation, whereas a `$share`
    /// filter needs a new one.
    pub(crate) fn owned_pattern(&self) -> Arc<str> {
        match split_share(&self.0) {
            None => Arc::clone(&self.0),
            Some((_, pattern)) => pattern.into(),
        }
    }

    /// The plain filter with the same pattern.
    #[must_use]
    pub fn unshared(&self) -> Self {
        Self(self.owned_pattern())
    }

    /// Whether the pattern contains `+` or `#`.
    pub fn is_wildcard(&self) -> bool {
        pattern_is_wildcard(self.pattern())
    }

    /// Whether `topic` matches this filter. This is the reference against which the faster indexes
    /// are tested.
    pub fn matches(&self, topic: &TopicName) -> bool {
        pattern_matches(self.pattern(), topic.as_str())
    }
}

/// Whether a valid pattern has wildcards.
pub(crate) fn pattern_is_wildcard(pattern: &str) -> bool {
    // In a valid pattern, these characters occur only as wildcards.
    pattern.bytes().any(|byte| matches!(byte, b'+' | b'#'))
}

/// Whether `topic` matches the valid `pattern`.
fn pattern_matches(pattern: &str, topic: &str) -> bool {
    // A leading wildcard does not match the `$` topics, which are reserved for the server.
    if topic.starts_with('$') && pattern.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for pattern_level in pattern.split('/') {
        match (pattern_level, levels.next()) {
            ("#", _) => return true,
            ("+", Some(_)) => {}
            (literal, Some(level)) if literal == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// Validates a pattern: a filter without any `$share/group/` prefix.
pub(crate) fn check_pattern(pattern: &str) -> Result<(), TopicFilterError> {
    if pattern.is_empty() {
        return Err(TopicFilterError::Empty);
    }
    if strip_share_prefix(pattern).is_some() {
        return Err(TopicFilterError::ShareNested);
    }
    // Works on bytes for speed: every node validates every filter in every Raft entry. This is
    // correct for UTF-8, where multi-byte characters contain no ASCII bytes.
    let bytes = pattern.as_bytes();
    for (at, byte) in bytes.iter().enumerate() {
        if !matches!(byte, b'+' | b'#') {
            continue;
        }
        let begins_level = at == 0 || bytes[at - 1] == b'/';
        let next = bytes.get(at + 1);
        match (byte, begins_level, next) {
            (_, true, None) | (b'+', true, Some(b'/')) => {}
            (b'+', ..) => return Err(TopicFilterError::PartialPlus { at }),
            (_, true, Some(b'/')) => return Err(TopicFilterError::HashNotLast { at }),
            _ => return Err(TopicFilterError::PartialHash { at }),
        }
    }
    Ok(())
}

fn check(filter: &str) -> Result<(), TopicFilterError> {
    // The rules for all MQTT strings: at most 65,535 bytes, and no U+0000.
    text::check(filter)?;
    let Some(shared) = strip_share_prefix(filter) else {
        return check_pattern(filter);
    };
    let (group, pattern) = shared.split_once('/').unwrap_or((shared, ""));
    if group.is_empty() {
        return Err(TopicFilterError::ShareGroupMissing);
    }
    if let Some(wildcard) = group.chars().find(|c| matches!(c, '+' | '#')) {
        return Err(TopicFilterError::ShareGroupWildcard { wildcard });
    }
    if pattern.is_empty() {
        return Err(TopicFilterError::ShareFilterMissing);
    }
    check_pattern(pattern)
        .map_err(|error| shift_error_position(error, filter.len() - pattern.len()))
}

/// Returns what follows `$share/`, or an empty string for a bare `$share`, which is also reserved.
/// Returns `None` for plain filters, including `$shared/x`.
fn strip_share_prefix(filter: &str) -> Option<&str> {
    let rest = filter.strip_prefix("$share")?;
    if rest.is_empty() {
        return Some("");
    }
    rest.strip_prefix('/')
}

/// The group and the pattern of a valid shared filter.
fn split_share(filter: &str) -> Option<(&str, &str)> {
    strip_share_prefix(filter)?.split_once('/')
}

/// Makes an error position relative to the whole filter, as the user wrote it.
fn shift_error_position(error: TopicFilterError, offset: usize) -> TopicFilterError {
    match error {
        TopicFilterError::PartialPlus { at } => TopicFilterError::PartialPlus { at: at + offset },
        TopicFilterError::PartialHash { at } => TopicFilterError::PartialHash { at: at + offset },
        TopicFilterError::HashNotLast { at } => TopicFilterError::HashNotLast { at: at + offset },
        other => other,
    }
}

// Implements `as_str`, formatting, and validation with `check` whenever rkyv decodes a filter.
validated_text!(TopicFilter, ArchivedTopicFilter, check);

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
