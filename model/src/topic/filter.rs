//! MQTT topic filters, including shared subscriptions: validation and the reference implementation
//! of matching.

use std::borrow::Cow;
use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::ids::TenantId;
use crate::tenant;
use crate::text::{self, Text, TextError};
use crate::topic::name::TopicName;
use crate::topic::reserved::object_topic;
use crate::validated_text::validated_text;

/// A validated topic filter: either a plain one, or a shared subscription (`$share/group/pattern`).
/// The *pattern* is the part that topics are matched against; the error messages call it the
/// filter.
///
/// In a pattern, `+` matches exactly one level. `#` must be the last level and matches zero or more
/// levels.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify), derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash))]
pub struct TopicFilter(#[rkyv(with = Text)] Arc<str>);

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
    /// The smallest valid filter, for use as a range bound. U+0001 is the lowest permitted
    /// character.
    pub(crate) fn min_value() -> Self {
        Self(Arc::from("\u{1}"))
    }

    /// Validates the filter that `tenant` knows as `plain`, and qualifies its pattern.
    pub fn in_tenant(tenant: TenantId, plain: &str) -> Result<Self, TopicFilterError> {
        check(plain)?;
        if tenant.is_default() {
            return Ok(Self(plain.into()));
        }
        let (group, pattern) = split_before_pattern(plain);
        Self::stored([group, &tenant.qualify_topic(pattern)].concat())
    }

    /// The stored text at which the tenant's filters that begin with the plain `start` begin.
    pub fn qualify_start(tenant: TenantId, start: &str) -> String {
        let (group, pattern) = split_before_pattern(start);
        let ends_in_group = group.is_empty() && start.starts_with("$share/");
        if pattern.is_empty() || ends_in_group {
            return start.to_owned();
        }
        [group, &tenant.qualify_topic(pattern)].concat()
    }

    /// The filter that matches what this plain one does, in all tenants but the default one.
    pub fn for_all_tenants(&self) -> Result<Self, TopicFilterError> {
        Self::stored(tenant::pattern_for_all(self.pattern()))
    }

    pub fn tenant(&self) -> TenantId {
        TenantId::of(self.pattern())
    }

    /// The filter as its tenant knows it.
    pub fn plain(&self) -> Cow<'_, str> {
        let (group, pattern) = split_before_pattern(&self.0);
        match (group, tenant::split(pattern)) {
            (_, ("", _)) => Cow::Borrowed(&self.0),
            ("", (_, pattern)) => Cow::Borrowed(pattern),
            (_, (_, pattern)) => Cow::Owned([group, pattern].concat()),
        }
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

    /// Whether this subscribes to a stream or queue.
    pub fn is_for_object(&self) -> bool {
        object_topic(&self.0).is_some()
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

    /// Whether this filter matches, level by level, all topics that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        if self.pattern().starts_with(['+', '#']) && other.pattern().starts_with('$') {
            return false;
        }
        let mut ours = self.pattern().split('/');
        let mut theirs = other.pattern().split('/');
        loop {
            match (ours.next(), theirs.next()) {
                (Some("#"), _) | (None, None) => return true,
                (Some(a), Some(b)) if a == b || (a == "+" && b != "#") => {}
                _ => return false,
            }
        }
    }

    /// Whether some topic matches both this filter and `other`, a pattern or a topic name.
    pub fn overlaps(&self, other: &str) -> bool {
        let excludes = |a: &str, b: &str| a.starts_with(['+', '#']) && b.starts_with('$');
        let pattern = self.pattern();
        if excludes(pattern, other) || excludes(other, pattern) {
            return false;
        }
        let mut ours = pattern.split('/');
        let mut theirs = other.split('/');
        loop {
            match (ours.next(), theirs.next()) {
                (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
                (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
                _ => return false,
            }
        }
    }
}

/// Whether a valid pattern has wildcards.
pub(crate) fn pattern_is_wildcard(pattern: &str) -> bool {
    // In a valid pattern, these characters occur only as wildcards.
    // The search does not short-circuit, so that the compiler can vectorise it.
    pattern
        .bytes()
        .fold(false, |found, byte| found | matches!(byte, b'+' | b'#'))
}

/// Whether `topic` matches the valid `pattern`.
pub fn pattern_matches(pattern: &str, topic: &str) -> bool {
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
    for at in memchr::memchr2_iter(b'+', b'#', bytes) {
        let begins_level = at == 0 || bytes[at - 1] == b'/';
        let next = bytes.get(at + 1);
        match (bytes[at], begins_level, next) {
            (_, true, None) | (b'+', true, Some(b'/')) => {}
            (b'+', ..) => return Err(TopicFilterError::PartialPlus { at }),
            (_, true, Some(b'/')) => return Err(TopicFilterError::HashNotLast { at }),
            _ => return Err(TopicFilterError::PartialHash { at }),
        }
    }
    Ok(())
}

fn check(filter: &str) -> Result<(), TopicFilterError> {
    check_stored(filter)?;
    let (_, pattern) = split_before_pattern(filter);
    Ok(text::check_plain(pattern)?)
}

fn check_stored(filter: &str) -> Result<(), TopicFilterError> {
    // The name of a group is encoded with a 16-bit length, so there the tenant's prefix counts.
    text::check_stored(filter)?;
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

/// The `$share/group/` of a valid filter, which may be empty, and its pattern.
fn split_before_pattern(filter: &str) -> (&str, &str) {
    let pattern = split_share(filter).map_or(filter, |(_, pattern)| pattern);
    filter.split_at(filter.len() - pattern.len())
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

validated_text!(
    TopicFilter,
    ArchivedTopicFilter,
    check,
    check_stored,
    TopicFilterError
);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rkyv::rancor::Error;

    use super::*;
    use crate::samples::{filter, topic};

    #[test]
    fn accepts_valid_plain_filters() {
        let longest = "x".repeat(65_535);
        let plain = [
            "a", "/", "+", "#", "/#", "+/#", "+/+", "a/+/b", "a//#", "+/", "$SYS/#",
        ];
        let unusual = [
            "$shared",
            "$shared/a",
            "$SHARE",
            "$SHARE//a",
            "$",
            "é/+",
            "✓/#",
            "share/+",
        ];
        for text in plain.into_iter().chain(unusual).chain([longest.as_str()]) {
            let accepted = filter(text);
            assert_eq!(accepted.as_str(), text);
            assert_eq!(accepted.pattern(), text);
            assert_eq!(accepted.share_group(), None);
        }
    }

    #[test]
    fn splits_shared_filters() {
        let table = [
            ("$share/g/a", "g", "a"),
            ("$share/g/#", "g", "#"),
            ("$share/g//", "g", "/"),
            ("$share/g//a", "g", "/a"),
            ("$share/é ✓/+/b", "é ✓", "+/b"),
            ("$share/$share/a", "$share", "a"),
            ("$share/g/$shared", "g", "$shared"),
        ];
        for (text, group, pattern) in table {
            assert_eq!(filter(text).share_group(), Some(group), "{text}");
            assert_eq!(filter(text).pattern(), pattern, "{text}");
        }
    }

    #[test]
    fn invalid_filters_report_cause_and_position() {
        use TopicFilterError as E;
        let table = [
            ("", E::Empty),
            ("a+", E::PartialPlus { at: 1 }),
            ("a+/b", E::PartialPlus { at: 1 }),
            ("a/+b", E::PartialPlus { at: 2 }),
            ("++", E::PartialPlus { at: 0 }),
            ("é+", E::PartialPlus { at: 2 }),
            ("a#", E::PartialHash { at: 1 }),
            ("a/b#", E::PartialHash { at: 3 }),
            ("##", E::PartialHash { at: 0 }),
            ("#/", E::HashNotLast { at: 0 }),
            ("a/#/b", E::HashNotLast { at: 2 }),
            ("#/#", E::HashNotLast { at: 0 }),
            ("$share", E::ShareGroupMissing),
            ("$share/", E::ShareGroupMissing),
            ("$share//f", E::ShareGroupMissing),
            ("$share//", E::ShareGroupMissing),
            ("$share/g", E::ShareFilterMissing),
            ("$share/g/", E::ShareFilterMissing),
            ("$share/+/a", E::ShareGroupWildcard { wildcard: '+' }),
            ("$share/a#/a", E::ShareGroupWildcard { wildcard: '#' }),
            ("$share/#", E::ShareGroupWildcard { wildcard: '#' }),
            ("$share/g/a/b+", E::PartialPlus { at: 12 }),
            ("$share/g/#/b", E::HashNotLast { at: 9 }),
            ("$share/g/$share/h/a", E::ShareNested),
            ("$share/g/$share", E::ShareNested),
            ("a/\0", E::Text(TextError::Nul { at: 2 })),
        ];
        for (text, error) in table {
            assert_eq!(TopicFilter::new(text), Err(error), "{text:?}");
        }
        let bytes = 65_536;
        assert_eq!(
            TopicFilter::new("x".repeat(bytes)),
            Err(TextError::TooLong { bytes }.into())
        );
    }

    #[test]
    fn detects_wildcards() {
        for (text, wildcard) in [
            ("a/b", false),
            ("+", true),
            ("a/#", true),
            ("$share/g/a", false),
        ] {
            assert_eq!(filter(text).is_wildcard(), wildcard, "{text}");
        }
        assert!(filter("$share/g/a/+").is_wildcard());
    }

    #[test]
    fn matching_follows_mqtt_rules() {
        // A filter, topics that it matches, and topics that it does not match.
        let table: [(&str, &[&str], &[&str]); 18] = [
            (
                "a/b",
                &["a/b"],
                &["a", "a/b/", "a/b/c", "/a/b", "A/b", "a/bb", "a/"],
            ),
            ("+", &["a", "é", "✓✓"], &["/", "a/", "/a", "a/b", "$a", "$"]),
            ("#", &["a", "/", "a/b/c", "é/✓"], &["$SYS", "$SYS/a", "$"]),
            ("/+", &["/", "/a"], &["a", "//", "/a/"]),
            ("+/+", &["/", "a/", "/a", "a/b"], &["a", "a/b/c", "$SYS/a"]),
            ("+/#", &["a", "/", "a/b", "/a/b"], &["$SYS/a", "$SYS"]),
            (
                "a/#",
                &["a", "a/", "a/b", "a//b/c"],
                &["ab", "b", "/a", "aa/b"],
            ),
            ("a/+", &["a/", "a/b"], &["a", "a/b/c", "a//"]),
            ("a/+/#", &["a/", "a/b", "a/b/c"], &["a"]),
            ("a//b", &["a//b"], &["a/b", "a/x/b"]),
            ("a/+/b", &["a//b", "a/é/b"], &["a/b", "a/b/b/b"]),
            ("//#", &["/", "//", "///", "//a"], &["/a", "a", "a//"]),
            ("/", &["/"], &["//", "a"]),
            (
                "$SYS/#",
                &["$SYS", "$SYS/", "$SYS/a/b"],
                &["$SYSa", "$sys", "a/$SYS"],
            ),
            ("$SYS/+", &["$SYS/a", "$SYS/"], &["$SYS", "$SYS/a/b"]),
            ("a/$b/+", &["a/$b/c"], &["a/b/c"]),
            ("$share/g/#", &["a", "a/b"], &["$SYS/a", "$share/g/a"]),
            ("$share/g/$SYS/#", &["$SYS/a"], &["a", "SYS/a"]),
        ];
        for (pattern, hits, misses) in table {
            for hit in hits {
                assert!(filter(pattern).matches(&topic(hit)), "{pattern} {hit}");
            }
            for miss in misses {
                assert!(!filter(pattern).matches(&topic(miss)), "{pattern} {miss}");
            }
        }
    }

    #[test]
    fn filters_overlap_exactly_if_a_topic_matches_both() {
        // The topics include a witness for every pair of these filters that has one.
        let filters = "# + +/# +/+ +/a a a/# a/+ a/b a/+/# /+ $a/# $a/+ $share/g/a/+";
        let topics = "a b $a a/a a/b b/a /a /b $a/a a/a/a";
        let topics: Vec<_> = topics.split(' ').map(topic).collect();
        for ours in filters.split(' ').map(filter) {
            for name in &topics {
                let overlaps = ours.overlaps(name.as_str());
                assert_eq!(overlaps, ours.matches(name), "{ours} {name}");
            }
            for theirs in filters.split(' ').map(filter) {
                let mut names = topics.iter();
                let expected = names.any(|name| ours.matches(name) && theirs.matches(name));
                assert_eq!(ours.overlaps(theirs.pattern()), expected, "{ours} {theirs}");
            }
        }
    }

    #[test]
    fn filter_covers_another_if_it_matches_all_its_topics() {
        let filters = "# + +/+ a a/# a/+ a/b a/+/# $a/#";
        let topics: Vec<_> = "a b $a a/a a/b b/a a/a/a".split(' ').map(topic).collect();
        for ours in filters.split(' ').map(filter) {
            for theirs in filters.split(' ').map(filter) {
                let mut names = topics.iter();
                let expected = names.all(|name| ours.matches(name) || !theirs.matches(name));
                assert_eq!(ours.covers(&theirs), expected, "{ours} {theirs}");
            }
        }
    }

    #[test]
    fn decoding_rejects_invalid_filters() {
        for good in ["a", "$share/group/with/+/a/long/pattern/#"].map(filter) {
            let bytes = rkyv::to_bytes::<Error>(&good).unwrap();
            assert_eq!(
                rkyv::from_bytes::<TopicFilter, Error>(&bytes).unwrap(),
                good
            );
        }
        for bad in [
            "",
            "a+",
            "#/a",
            "$share//f",
            "$share/g/",
            "a\0b",
            "a/long/filter/#/out/of/line",
        ] {
            let bytes = rkyv::to_bytes::<Error>(&TopicFilter(Arc::from(bad))).unwrap();
            assert!(
                rkyv::access::<ArchivedTopicFilter, Error>(&bytes).is_err(),
                "{bad:?}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(256, 2_000)))]

        /// Uses both arbitrary strings and strings made mostly of special characters.
        #[test]
        fn parsing_is_consistent_and_never_panics(arbitrary in ".*", special in "(\\$share|[a$+#/é✓\\x00]){0,12}") {
            for text in [arbitrary, special] {
                let name = TopicName::new(text.as_str());
                let filter = TopicFilter::new(text.as_str());
                if let (Ok(name), Ok(filter)) = (&name, &filter) {
                    // A string that is also a valid topic name has no wildcards. As a plain filter
                    // it matches itself; as a shared one it does not, because the prefix is
                    // stripped.
                    prop_assert_eq!(filter.matches(name), filter.share_group().is_none());
                }
                if let Ok(filter) = filter {
                    prop_assert!(check_pattern(filter.pattern()).is_ok());
                    let reassembled = match filter.share_group() {
                        Some(group) => format!("$share/{group}/{}", filter.pattern()),
                        None => filter.pattern().to_owned(),
                    };
                    prop_assert_eq!(reassembled.as_str(), filter.as_str());
                }
                if let Ok(name) = name {
                    let match_all = TopicFilter::new("#").unwrap();
                    prop_assert_eq!(match_all.matches(&name), !text.starts_with('$'));
                }
            }
        }
    }
}
