//! Finds the retained messages that match a topic filter without visiting every topic.
//!
//! The table is sorted bytewise by topic, so topics that share leading levels are adjacent. From a
//! topic that does not match, the scan computes the next key that could, and seeks to it.

use std::ops::Bound;

use crate::retained::{Retained, RetainedMessages};
use crate::table::Table;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A topic counts as one further visit for each multiple of this length.
const TOPIC_BYTES_PER_VISIT: usize = 256;

/// The result of comparing one topic with the filter, and where the scan continues.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The topic matches; continue with the next one.
    Match,
    /// The topic does not match; continue with the next one.
    Next,
    /// No topic before this key can match; seek to it.
    Seek(String),
    /// No later topic can match.
    End,
}

/// The cost of one scan, and where to resume it.
#[derive(Debug, PartialEq, Eq)]
pub struct ScanResult {
    /// The number of topics visited, whether or not they matched. A long topic counts as several.
    pub visited: usize,
    /// The last topic visited, if the scan stopped early and more matches may follow.
    pub stopped_at: Option<TopicName>,
}

/// Calls `on_match` for each matching topic after `after`, in order, until it returns false or
/// `limit` topics have been visited. The group name of a shared filter is ignored.
pub(crate) fn scan(
    table: &Table<RetainedMessages>,
    filter: &TopicFilter,
    after: Option<&TopicName>,
    limit: usize,
    mut on_match: impl FnMut(&TopicName, &Retained) -> bool,
) -> ScanResult {
    let mut visited = 0;
    let result = |visited, stopped_at| ScanResult {
        visited,
        stopped_at,
    };
    let pattern = filter.pattern();
    // The bounds of the range need not be valid topics, hence `TopicName::unchecked`.
    let mut from = match after {
        Some(after) => Bound::Excluded(after.clone()),
        None => Bound::Included(TopicName::unchecked(first_candidate(pattern))),
    };
    loop {
        let mut range = table.range((from, Bound::Unbounded));
        let seek = loop {
            let Some((topic, retained)) = range.next() else {
                return result(visited, None);
            };
            // The pattern counts too, because it is copied into the key of a seek.
            visited += 1 + topic.as_str().len().max(pattern.len()) / TOPIC_BYTES_PER_VISIT;
            let step = step(pattern, topic.as_str());
            let should_continue = match step {
                Step::Match => on_match(topic, retained),
                Step::Next | Step::Seek(_) => true,
                Step::End => return result(visited, None),
            };
            if !should_continue || visited >= limit {
                return result(visited, Some(topic.clone()));
            }
            if let Step::Seek(key) = step {
                break key;
            }
        };
        from = Bound::Included(TopicName::unchecked(&seek));
    }
}

/// The literal levels before the first wildcard, which are a prefix of every matching topic.
fn first_candidate(pattern: &str) -> &str {
    let wildcard = pattern.find(['+', '#']);
    let literal = wildcard.map_or(pattern, |index| &pattern[..index]);
    // `a/#` matches `a` too.
    literal.strip_suffix('/').unwrap_or(literal)
}

/// Compares `topic` with `pattern` level by level.
fn step(pattern: &str, topic: &str) -> Step {
    if topic.starts_with('$') && pattern.starts_with(['+', '#']) {
        // Leading wildcards do not match `$` topics. Skip them all: `%` is the byte after `$`.
        return Step::Seek("%".to_owned());
    }
    let mut levels = topic.split('/');
    // Byte offset in `topic` of the level being compared.
    let mut level_start = 0;
    for pattern_level in pattern.split('/') {
        match (pattern_level, levels.next()) {
            ("#", _) => return Step::Match,
            (_, None) => return Step::Next,
            ("+", Some(level)) => level_start += level.len() + 1,
            (literal, Some(level)) if literal == level => level_start += level.len() + 1,
            (literal, Some(_)) => {
                return seek_after_mismatch(&topic[..level_start], literal, topic);
            }
        }
    }
    match levels.next() {
        None => Step::Match,
        // The topic has more levels than the pattern, as does everything else under this prefix.
        Some(_) => skip_subtree(&topic[..level_start]),
    }
}

/// Computes where to seek when the level of `topic` after `parent` differs from `literal`, the
/// pattern's level. `parent` is the prefix that has matched, including its trailing slash.
fn seek_after_mismatch(parent: &str, literal: &str, topic: &str) -> Step {
    let exact = format!("{parent}{literal}");
    if topic < exact.as_str() {
        return Step::Seek(exact);
    }
    // Topics such as `a!` sort between `a` and `a/...`, so matches may still lie ahead.
    let children_prefix = format!("{exact}/");
    if topic < children_prefix.as_str() {
        return Step::Seek(children_prefix);
    }
    skip_subtree(parent)
}

/// Seeks past all topics that start with `parent`, which is empty or ends in a slash.
fn skip_subtree(parent: &str) -> Step {
    match parent.strip_suffix('/') {
        // `0` is the byte after `/`.
        Some(parent) => Step::Seek(format!("{parent}0")),
        None => Step::End,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::Revision;
    use crate::retained::RetainedOwner;
    use crate::samples::message;

    fn table(topics: &[&str]) -> Table<RetainedMessages> {
        let mut table = Table::default();
        for topic in topics {
            let retained = Retained {
                revision: Revision::new(1),
                message: message("x"),
                owner: RetainedOwner::default(),
            };
            table.insert(TopicName::new(*topic).unwrap(), retained);
        }
        table
    }

    fn matches(table: &Table<RetainedMessages>, filter: &str) -> Vec<String> {
        matches_paged(table, filter, usize::MAX)
    }

    /// Resumes the scan after every `limit` topics.
    fn matches_paged(table: &Table<RetainedMessages>, filter: &str, limit: usize) -> Vec<String> {
        let mut matched = Vec::new();
        let filter = TopicFilter::new(filter).unwrap();
        let mut after = None;
        loop {
            let result = scan(table, &filter, after.as_ref(), limit, |topic, _| {
                matched.push(topic.as_str().to_owned());
                true
            });
            assert!(result.visited <= limit);
            assert!(result.stopped_at.is_none() || result.visited == limit);
            after = result.stopped_at;
            if after.is_none() {
                return matched;
            }
        }
    }

    #[test]
    fn finds_exactly_the_matching_topics() {
        let table = table(&[
            "$SYS/a", "a", "a!", "a!/x", "a/", "a/b", "a/b/c", "a/x", "a0", "b/x", "b/x/y", "é/x",
        ]);
        for (filter, expected) in [
            ("a", &["a"][..]),
            ("a/#", &["a", "a/", "a/b", "a/b/c", "a/x"]),
            ("+/x", &["a!/x", "a/x", "b/x", "é/x"]),
            ("+", &["a", "a!", "a0"]),
            ("a/+", &["a/", "a/b", "a/x"]),
            ("+/x/#", &["a!/x", "a/x", "b/x", "b/x/y", "é/x"]),
            ("$SYS/#", &["$SYS/a"]),
            ("$share/g/b/+", &["b/x"]),
            ("c/#", &[]),
        ] {
            assert_eq!(matches(&table, filter), expected, "{filter}");
        }
        assert_eq!(matches(&table, "#").len(), 11);
    }

    #[test]
    fn resumes_after_topic_and_stops_on_request() {
        let table = table(&["a/1", "a/2", "a/3", "b/1"]);
        let filter = TopicFilter::new("a/+").unwrap();
        let after = TopicName::new("a/1").unwrap();
        let mut matched = Vec::new();
        let result = scan(&table, &filter, Some(&after), usize::MAX, |topic, _| {
            matched.push(topic.as_str().to_owned());
            false
        });
        assert_eq!(matched, ["a/2"]);
        let stopped_at = Some(TopicName::new("a/2").unwrap());
        let expected = ScanResult {
            visited: 1,
            stopped_at,
        };
        assert_eq!(result, expected);
    }

    #[test]
    fn long_topics_use_up_the_limit_sooner() {
        let topics = ["a", "b"].map(|letter| letter.repeat(60_000));
        let table = table(&topics.each_ref().map(String::as_str));
        let result = scan(&table, &TopicFilter::new("#").unwrap(), None, 64, |_, _| {
            true
        });
        assert_eq!(result.stopped_at.unwrap().as_str(), topics[0]);
    }

    #[test]
    fn skips_most_non_matching_topics() {
        let topics: Vec<String> = (0..100)
            .flat_map(|site| (0..100).map(move |item| format!("site{site:02}/{item:02}")))
            .collect();
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        let table = table(&topics);
        let mut steps = 0;
        let filter = TopicFilter::new("+/50").unwrap();
        let mut from = Bound::Included(TopicName::unchecked(""));
        while let Some((topic, _)) = table.range((from.clone(), Bound::Unbounded)).next() {
            steps += 1;
            from = match step(filter.pattern(), topic.as_str()) {
                Step::Seek(key) => Bound::Included(TopicName::unchecked(&key)),
                Step::Match | Step::Next => Bound::Excluded(topic.clone()),
                Step::End => break,
            };
        }
        assert!(steps <= 400, "{steps} of {}", topics.len());
    }

    fn level() -> impl Strategy<Value = &'static str> {
        prop::sample::select(vec!["", "a", "b", "a!", "a0", "$x", "é"])
    }

    proptest! {
        #[test]
        fn agrees_with_full_scan(
            topics in prop::collection::vec(prop::collection::vec(level(), 1..4), 0..40),
            filter in prop::collection::vec(
                prop_oneof![3 => level(), 2 => Just("+")], 1..4),
            with_hash in any::<bool>(),
            limit in 1_usize..5,
        ) {
            let topics: Vec<String> = topics.iter().map(|levels| levels.join("/")).collect();
            let topics: Vec<&str> = topics.iter().map(String::as_str)
                .filter(|topic| !topic.is_empty()).collect();
            let mut filter = filter.join("/");
            if with_hash {
                filter.push_str("/#");
            }
            prop_assume!(!filter.is_empty());
            let table = table(&topics);
            let parsed = TopicFilter::new(filter.as_str()).unwrap();
            let expected: Vec<String> = table.iter()
                .filter(|(topic, _)| parsed.matches(topic))
                .map(|(topic, _)| topic.as_str().to_owned())
                .collect();
            prop_assert_eq!(matches_paged(&table, &filter, limit), &expected[..], "{}", filter);
            prop_assert_eq!(matches(&table, &filter), expected, "{}", filter);
        }
    }
}
