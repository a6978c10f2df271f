//! Tests of the index that finds the topic filters matching a topic, and of its match cache,
//! including property tests against a naive implementation.
//!
//! `counts()` returns the trie's numbers of nodes, literal edges, distinct edge labels and values.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

fn index_of(patterns: &[&str]) -> FilterIndex<String> {
    let mut index = FilterIndex::new(7);
    for &pattern in patterns {
        assert_eq!(index.insert(pattern, pattern.to_owned()), None);
    }
    index.validate();
    index
}

fn matches<V: Clone + Ord>(index: &FilterIndex<V>, topic: &str) -> Vec<V> {
    let mut values = Vec::new();
    index.for_each_match(topic, |value| values.push(value.clone()));
    values.sort();
    values
}

#[test]
fn matching_follows_mqtt_rules() {
    let index = index_of(&[
        "#", "+", "+/+", "+/#", "a", "a/#", "a/+", "a/b", "a/+/c", "/", "/#", "//", "a//#",
        "$SYS/#", "$SYS/+", "$SYS", "é/+", "+/é",
    ]);
    let table: [(&str, &[&str]); 14] = [
        ("a", &["#", "+", "+/#", "a", "a/#"]),
        ("a/b", &["#", "+/#", "+/+", "a/#", "a/+", "a/b"]),
        ("a/", &["#", "+/#", "+/+", "a/#", "a/+", "a//#"]),
        ("a/b/c", &["#", "+/#", "a/#", "a/+/c"]),
        ("a//c", &["#", "+/#", "a/#", "a/+/c", "a//#"]),
        ("/", &["#", "+/#", "+/+", "/", "/#"]),
        ("//", &["#", "+/#", "/#", "//"]),
        ("$SYS", &["$SYS", "$SYS/#"]),
        ("$SYS/x", &["$SYS/#", "$SYS/+"]),
        ("$SYS/x/y", &["$SYS/#"]),
        ("$other", &[]),
        ("é/é", &["#", "+/#", "+/+", "é/+", "+/é"]),
        ("é", &["#", "+", "+/#"]),
        ("b/c/d/e/f", &["#", "+/#"]),
    ];
    for (topic, expected) in table {
        let mut expected: Vec<String> = expected.iter().map(|&text| text.to_owned()).collect();
        expected.sort();
        assert_eq!(matches(&index, topic), expected, "{topic}");
    }
}

#[test]
fn lookups_accept_any_string() {
    let mut index = index_of(&["a/+", "a/#", "+", "a/b"]);
    for input in [
        "",
        "+",
        "#",
        "a/+",
        "a/#",
        "a/#/b",
        "a\0",
        "$share/g/a",
        "✓",
    ] {
        let _ = matches(&index, input);
    }
    for input in ["", "a/#/b", "b+", "$share/g/a", "#/#"] {
        assert_eq!(index.get(input), None, "{input}");
        assert_eq!(index.get_mut(input), None, "{input}");
        assert_eq!(index.remove(input), None, "{input}");
    }
    index.validate();
}

#[test]
#[should_panic(expected = "is not a filter pattern")]
fn inserting_invalid_pattern_panics() {
    FilterIndex::new(0).insert("a/#/b", ());
}

#[test]
#[should_panic(expected = "is not a filter pattern")]
fn inserting_shared_filter_panics() {
    FilterIndex::new(0).insert("$share/g/a", ());
}

#[test]
fn values_are_replaced_changed_and_removed() {
    for pattern in ["a/b", "a/+", "a/#", "#", "+"] {
        let mut index = FilterIndex::new(1);
        assert_eq!(index.insert(pattern, 1), None);
        assert_eq!(index.insert(pattern, 2), Some(1));
        *index.get_or_insert_with(pattern, || unreachable!()) += 1;
        *index.get_mut(pattern).unwrap() += 1;
        assert_eq!(index.get(pattern), Some(&4));
        assert_eq!(index.len(), 1);
        assert_eq!(index.remove(pattern), Some(4));
        assert_eq!(index.remove(pattern), None);
        assert!(index.is_empty());
        index.validate();
    }
}

/// An interior trie node does not count as a pattern, and a pattern survives the removal of longer
/// patterns below it.
#[test]
fn removal_prunes_only_unused_nodes() {
    let mut index = index_of(&["a/+", "a/+/b/c/#", "a/+/x", "x/+"]);
    for absent in ["a/+/b/+", "a/+/b", "a/+/b/c/+", "a/+/#", "a/#"] {
        assert_eq!(index.remove(absent), None, "{absent}");
    }
    // The seven nodes are a, a/+, a/+/b, a/+/b/c, a/+/x, x and x/+.
    assert_eq!(index.wildcards.counts(), [7, 5, 4, 4]);
    assert!(index.remove("a/+/b/c/#").is_some());
    index.validate();
    assert_eq!(index.wildcards.counts(), [5, 3, 2, 3]);
    assert!(index.remove("a/+/x").is_some());
    assert_eq!(index.wildcards.counts(), [4, 2, 2, 2]);
    assert_eq!(matches(&index, "a/b"), ["a/+"]);
    assert!(index.remove("a/+").is_some());
    index.validate();
    assert!(index.remove("x/+").is_some());
    assert_eq!(index.wildcards.counts(), [0, 0, 0, 0]);
    index.validate();
}

#[test]
fn handles_maximum_depth_and_wide_branching() {
    // 32,768 levels fill the 65,535 bytes that MQTT allows.
    let deep_plus = "+/".repeat(32_767) + "+";
    let deep_hash = "a/".repeat(32_767) + "#";
    let mut index = index_of(&[&deep_plus, &deep_hash, "#"]);
    let topic = "a/".repeat(32_767) + "a";
    assert_eq!(matches(&index, &topic), ["#", &deep_plus, &deep_hash]);
    assert!(index.remove(&deep_plus).is_some());
    assert!(index.remove(&deep_hash).is_some());
    assert!(index.remove("#").is_some());
    assert_eq!(index.wildcards.counts(), [0, 0, 0, 0]);

    // Every combination of literal and `+` levels, so that the set of trie nodes that a match
    // tracks at once outgrows its inline capacity.
    let mut index = FilterIndex::new(3);
    for bits in 0..256 {
        let levels = (0..8).map(|bit| if bits >> bit & 1 == 0 { "x" } else { "+" });
        index.insert(&levels.collect::<Vec<_>>().join("/"), bits);
    }
    // Add `#` patterns at interior nodes, which would reveal a node being visited twice.
    for bits in 0..32 {
        let levels = (0..5).map(|bit| if bits >> bit & 1 == 0 { "x/" } else { "+/" });
        index.insert(&(levels.collect::<String>() + "#"), 256 + bits);
    }
    assert_eq!(matches(&index, "x/x/x/x/x/x/x/x"), Vec::from_iter(0..288));
    // Only the patterns with `+` at the third level match: half of each kind.
    assert_eq!(matches(&index, "x/x/y/x/x/x/x/x").len(), 128 + 16);
    index.validate();
}

#[test]
fn deep_filters_take_no_trie_nodes_and_one_lookup_per_shape() {
    let mut index = FilterIndex::new(3);
    let tail = "/x".repeat(126);
    for number in 0..1_000 {
        index.insert(&format!("+/{number}{tail}"), number);
    }
    assert_eq!(index.wildcards.counts(), [0, 0, 0, 0]);
    assert_eq!(index.deep_shapes().len(), 1);
    assert_eq!(matches(&index, &format!("a/7{tail}")), [7]);
    for miss in [format!("$a/7{tail}"), format!("a/7{tail}/x")] {
        assert!(matches(&index, &miss).is_empty(), "{miss}");
    }
}

#[test]
fn index_grows_and_shrinks_with_many_filters() {
    let mut index = FilterIndex::new(9);
    let pattern = |number: usize| match number % 3 {
        0 => format!("site/{}/device/{number}", number % 50),
        1 => format!("site/{}/+/{number}", number % 50),
        _ => format!("site/{}/device/{number}/#", number % 50),
    };
    for _ in 0..2 {
        for number in 0..6_000 {
            assert_eq!(index.insert(&pattern(number), number), None);
        }
        index.validate();
        assert_eq!(index.len(), 6_000);
        assert_eq!(matches(&index, "site/11/device/11/x"), [11]);
        // Remove all but a few, so that the tables are validated after shrinking.
        for number in (0..6_000).filter(|number| number % 100 != 0) {
            assert_eq!(index.remove(&pattern(number)), Some(number));
        }
        index.validate();
        for number in (0..6_000).step_by(100) {
            assert_eq!(index.remove(&pattern(number)), Some(number));
        }
        assert!(index.is_empty());
        assert_eq!(index.wildcards.counts(), [0, 0, 0, 0]);
    }
}

#[test]
fn cache_recomputes_only_after_relevant_change() {
    let mut index = index_of(&["a/b", "a/+"]);
    let mut cache = MatchCache::new(16);
    let mut misses = 0;
    // Returns the matches and the number of cache misses so far.
    let mut lookup = |index: &FilterIndex<String>, topic: &str| {
        let results = cache.get_or_compute(index, topic, |results| {
            misses += 1;
            index.for_each_match(topic, |value| results.push(value.clone()));
            results.sort();
        });
        (results.to_vec(), misses)
    };
    let both = vec!["a/+".to_owned(), "a/b".to_owned()];
    assert_eq!(lookup(&index, "a/b"), (both.clone(), 1));
    assert_eq!(lookup(&index, "a/b"), (both.clone(), 1));
    // Failed removals and lookups do not invalidate the cache.
    assert_eq!(index.remove("a/#"), None);
    assert_eq!(index.get_mut("b"), None);
    assert_eq!(lookup(&index, "a/b"), (both, 1));
    index.insert("#", "#".to_owned());
    assert_eq!(lookup(&index, "a/b").1, 2);
    index.get_mut("a/b").unwrap().push('!');
    assert_eq!(lookup(&index, "a/b").0, ["#", "a/+", "a/b!"]);
    index.remove("a/b");
    assert_eq!(lookup(&index, "a/b").0, ["#", "a/+"]);
    // A different index invalidates the cache even if its change count is the same.
    let first = index_of(&["a/+"]);
    let second = index_of(&["+/b"]);
    assert_eq!(lookup(&first, "a/b").0, ["a/+"]);
    assert_eq!(lookup(&second, "a/b").0, ["+/b"]);
    assert_eq!(lookup(&first, "a/b").0, ["a/+"]);
}

#[test]
fn changing_one_exact_filter_keeps_most_cache_entries() {
    let mut index = FilterIndex::new(5);
    let mut cache = MatchCache::<u32>::new(1 << 16);
    let topics: Vec<String> = (0..1_000).map(|number| format!("t/{number}")).collect();
    let count_misses = |index: &FilterIndex<u32>, cache: &mut MatchCache<u32>| {
        let mut misses = 0;
        for topic in &topics {
            cache.get_or_compute(index, topic, |_| misses += 1);
        }
        misses
    };
    assert_eq!(count_misses(&index, &mut cache), 1_000);
    // With the index unchanged, a topic misses only if another topic has taken its cache slot.
    let collisions = count_misses(&index, &mut cache);
    assert!(
        collisions < 50,
        "{collisions} of 1000 topics share a cache slot"
    );
    index.insert("t/1", 1);
    assert!(count_misses(&index, &mut cache) < collisions + 100);
}

#[test]
fn cache_handles_oversized_topics_and_results() {
    let mut index = FilterIndex::new(5);
    for number in 0..8 {
        for other in 0..16 {
            let pattern = format!("{}#", "x/".repeat(number * 16 + other));
            index.insert(&pattern, number);
        }
    }
    let mut cache = MatchCache::new(4);
    for topic in ["x/".repeat(127) + "x", "x/".repeat(200)] {
        for _ in 0..2 {
            assert_eq!(cache.matches(&index, &topic).len(), 128);
        }
    }
    assert_eq!(cache.matches(&index, "x").len(), 2);
    assert_eq!(cache.matches(&index, "").len(), 1);
}

/// A small set of levels, so that filters overlap. Includes multi-byte, empty and `$` levels.
fn level() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec!["", "a", "b", "é", "✓x", "$", "$SYS", "aa"])
}

/// Joins the levels. If `is_padded`, inserts enough further ones that some filters become deep.
fn join(mut levels: Vec<&str>, is_padded: bool) -> String {
    if is_padded && !levels.is_empty() {
        levels.insert(1, "p/p/p/p/p/p/p");
    }
    levels.join("/")
}

fn topic() -> impl Strategy<Value = String> {
    let levels = prop::collection::vec(level(), 1..6);
    let topics = (levels, any::<bool>()).prop_map(|(levels, is_padded)| join(levels, is_padded));
    topics.prop_filter("a topic name", |text| TopicName::new(text.as_str()).is_ok())
}

fn filter() -> impl Strategy<Value = TopicFilter> {
    let levels = prop::collection::vec(prop_oneof![3 => level(), 2 => Just("+")], 0..5);
    let shared = prop_oneof![4 => Just(""), 1 => Just("$share/g/")];
    let filters = (shared, levels, any::<[bool; 2]>()).prop_map(
        |(shared, mut levels, [has_hash, is_padded])| {
            levels.extend(has_hash.then_some("#"));
            format!("{shared}{}", join(levels, is_padded))
        },
    );
    filters.prop_filter_map("a topic filter", |text| TopicFilter::new(text).ok())
}

#[derive(Debug, Clone)]
enum Operation {
    Insert(TopicFilter),
    Change(prop::sample::Index),
    Remove(prop::sample::Index),
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        4 => filter().prop_map(Operation::Insert),
        1 => any::<prop::sample::Index>().prop_map(Operation::Change),
        3 => any::<prop::sample::Index>().prop_map(Operation::Remove),
    ]
}

/// The naive reference index, which matches a topic against every filter.
type Model = BTreeMap<String, (TopicFilter, usize)>;

fn apply_operation(
    operation: Operation,
    step: usize,
    model: &mut Model,
    index: &mut FilterIndex<usize>,
) {
    let existing = |choice: prop::sample::Index| {
        let keys: Vec<&String> = model.keys().collect();
        (!keys.is_empty()).then(|| keys[choice.index(keys.len())].clone())
    };
    match operation {
        Operation::Insert(filter) => {
            let pattern = filter.pattern().to_owned();
            let previous = index.insert(&pattern, step);
            let expected = model.insert(pattern, (filter, step));
            assert_eq!(previous, expected.map(|(_, value)| value));
        }
        Operation::Change(choice) => {
            if let Some(pattern) = existing(choice) {
                *index.get_mut(&pattern).unwrap() = step;
                model.get_mut(&pattern).unwrap().1 = step;
            }
        }
        Operation::Remove(choice) => {
            if let Some(pattern) = existing(choice) {
                let expected = model.remove(&pattern).map(|(_, value)| value);
                assert_eq!(index.remove(&pattern), expected);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(128, 1_000)))]

    #[test]
    fn agrees_with_naive_index(
        hashing in prop_oneof![
            any::<u64>().prop_map(Hashing::new),
            any::<u64>().prop_map(Hashing::colliding),
        ],
        operations in prop::collection::vec(operation(), 0..60),
        topics in prop::collection::vec(topic(), 1..12),
    ) {
        let mut model = Model::new();
        let mut index = FilterIndex::with_hashing(hashing);
        // Small enough that topics evict each other.
        let mut cache = MatchCache::new(4);
        for (step, operation) in operations.into_iter().enumerate() {
            apply_operation(operation, step, &mut model, &mut index);
            index.validate();
            prop_assert_eq!(index.len(), model.len());
            for topic in &topics {
                let name = TopicName::new(topic.as_str()).unwrap();
                let mut expected: Vec<usize> = model
                    .values()
                    .filter(|(filter, _)| filter.matches(&name))
                    .map(|(_, value)| *value)
                    .collect();
                expected.sort_unstable();
                prop_assert_eq!(matches(&index, topic), expected.clone(), "{}", topic);
                let mut cached = cache.matches(&index, topic).to_vec();
                cached.sort_unstable();
                prop_assert_eq!(cached, expected, "{} from the cache", topic);
            }
        }
        for (pattern, (_, value)) in &model {
            prop_assert_eq!(index.get(pattern), Some(value));
        }
        for pattern in model.keys() {
            prop_assert!(index.remove(pattern).is_some());
        }
        index.validate();
        prop_assert!(index.is_empty() && index.deep_shapes().is_empty());
        prop_assert_eq!(index.wildcards.counts(), [0, 0, 0, 0]);
    }

    /// Match results, including their order, are the same for every seed.
    #[test]
    fn results_are_independent_of_hash_seed(
        seeds: [u64; 2],
        filters in prop::collection::vec(filter(), 0..40),
        topics in prop::collection::vec(topic(), 1..12),
    ) {
        let mut indexes = seeds.map(FilterIndex::new);
        for index in &mut indexes {
            for (number, filter) in filters.iter().enumerate() {
                index.insert(filter.pattern(), number);
            }
        }
        for topic in &topics {
            let [first, second] = indexes.each_ref().map(|index| {
                let mut values = Vec::new();
                index.for_each_match(topic, |value| values.push(*value));
                values
            });
            prop_assert_eq!(first, second);
        }
    }
}
