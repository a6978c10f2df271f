//! Tests of topic filter validation, shared subscription parsing and wildcard matching.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use proptest::prelude::*;
use rkyv::rancor::Error;

use super::*;

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).unwrap()
}

fn topic(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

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
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Uses both arbitrary strings and strings made mostly of special characters.
    #[test]
    fn parsing_is_consistent_and_never_panics(arbitrary in ".*", special in "(\\$share|[a$+#/é✓\\x00]){0,12}") {
        for text in [arbitrary, special] {
            let name = TopicName::new(text.as_str());
            let filter = TopicFilter::new(text.as_str());
            if let (Ok(name), Ok(filter)) = (&name, &filter) {
                // A string that is also a valid topic name has no wildcards. As a plain filter it
                // matches itself; as a shared one it does not, because the prefix is stripped.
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
