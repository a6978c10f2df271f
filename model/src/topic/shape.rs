//! The *shape* of a wildcard filter: its number of levels and the positions of its wildcards.
//!
//! A topic matches at most one pattern of each shape, so the work of matching depends on the number
//! of distinct shapes and not on the number of filters. There are few *simple* shapes, which
//! therefore need no limit. The number of *complex* ones in use is subject to a quota.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::tenant;
use crate::topic::filter::pattern_is_wildcard;

/// A pattern with more levels than this, not counting `#`, is *deep*. All other shapes are simple.
pub const MAX_SHALLOW_LEVELS: usize = 8;
/// Brokers refuse a longer deep wildcard pattern, because a match copies and hashes up to this much
/// of the topic for each deep shape.
pub const MAX_DEEP_BYTES: usize = 2 * 1024;
/// Up to this many levels, a deep shape is simple if its `+` wildcards are adjacent.
const MAX_SINGLE_RUN_LEVELS: usize = 12;

/// Ordered by the number of levels first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// Not counting `#`.
    levels: usize,
    ends_with_hash: bool,
    /// The indexes of the `+` levels, in ascending order.
    plus_levels: Vec<usize>,
    /// The first levels name a tenant. They do not count towards the shape's complexity.
    is_qualified: bool,
}

/// Whether `pattern` has a wildcard and more than [`MAX_SHALLOW_LEVELS`] levels before any `#`.
pub fn is_deep_wildcard(pattern: &str) -> bool {
    if !pattern_is_wildcard(pattern) {
        return false;
    }
    let mut levels = pattern.strip_suffix("/#").unwrap_or(pattern).split('/');
    levels.nth(MAX_SHALLOW_LEVELS).is_some()
}

impl Shape {
    /// The shape of a valid pattern.
    pub fn of(pattern: &str) -> Self {
        let mut shape = Self {
            levels: 0,
            ends_with_hash: pattern.ends_with('#'),
            plus_levels: Vec::new(),
            is_qualified: tenant::is_qualified(pattern),
        };
        for level in pattern.split('/').filter(|level| *level != "#") {
            if level == "+" {
                shape.plus_levels.push(shape.levels);
            }
            shape.levels += 1;
        }
        shape
    }

    /// The shape of a valid pattern, if it is complex.
    pub fn if_complex(pattern: &str) -> Option<Self> {
        let shape = is_deep_wildcard(pattern).then(|| Self::of(pattern));
        shape.filter(Self::is_complex)
    }

    pub fn is_complex(&self) -> bool {
        let prefix_levels = usize::from(self.is_qualified) * tenant::PREFIX_LEVELS;
        let levels = self.levels.saturating_sub(prefix_levels);
        let is_single_run = levels <= MAX_SINGLE_RUN_LEVELS
            && self.plus_levels.windows(2).all(|run| run[0] + 1 == run[1]);
        levels > MAX_SHALLOW_LEVELS && !self.plus_levels.is_empty() && !is_single_run
    }

    /// Replaces `pattern` with the only pattern of this deep shape that matches `topic`. Returns
    /// false if there is none of about `max_bytes` or less. `ends` holds the offset at which each
    /// level of the topic ends, so that the text between two wildcards is copied in one piece.
    fn write_match(
        &self,
        topic: &str,
        ends: &[usize],
        max_bytes: usize,
        pattern: &mut String,
    ) -> bool {
        let has_levels =
            ends.len() == self.levels || self.ends_with_hash && ends.len() > self.levels;
        // A leading wildcard does not match the `$` topics.
        let is_reserved = self.plus_levels.first() == Some(&0) && topic.starts_with('$');
        if !has_levels || is_reserved || self.is_qualified != tenant::is_qualified(topic) {
            return false;
        }
        pattern.clear();
        let mut append = |literal: &str, wildcard: &str| {
            let fits = pattern.len() + literal.len() <= max_bytes;
            if fits {
                pattern.push_str(literal);
                pattern.push_str(wildcard);
            }
            fits
        };
        let mut consumed = 0;
        for &level in &self.plus_levels {
            let start = level.checked_sub(1).map_or(0, |before| ends[before] + 1);
            if !append(&topic[consumed..start], "+") {
                return false;
            }
            consumed = ends[level];
        }
        let suffix = if self.ends_with_hash { "/#" } else { "" };
        append(&topic[consumed..ends[self.levels - 1]], suffix)
    }
}

/// The distinct shapes of a collection of patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShapeSet {
    /// The number of patterns with each shape.
    patterns: BTreeMap<Shape, usize>,
    complex_count: usize,
}

impl ShapeSet {
    pub fn len(&self) -> usize {
        self.patterns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    pub const fn complex_count(&self) -> usize {
        self.complex_count
    }

    pub fn contains(&self, shape: &Shape) -> bool {
        self.patterns.contains_key(shape)
    }

    /// Counts one more pattern with this shape.
    pub fn add(&mut self, shape: Shape) {
        self.add_many(shape, 1);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (shape, count) in other.patterns {
            self.add_many(shape, count);
        }
    }

    fn add_many(&mut self, shape: Shape, count: usize) {
        let is_complex = shape.is_complex();
        let patterns = self.patterns.entry(shape).or_default();
        self.complex_count += usize::from(is_complex && *patterns == 0);
        *patterns += count;
    }

    /// Undoes one `add`.
    pub fn remove(&mut self, shape: &Shape) {
        let Some(patterns) = self.patterns.get_mut(shape) else {
            panic!("{shape:?} was removed more often than it was added");
        };
        *patterns -= 1;
        if *patterns == 0 {
            self.patterns.remove(shape);
            self.complex_count -= usize::from(shape.is_complex());
        }
    }

    /// The shapes that may match a topic with this many levels.
    fn up_to(&self, levels: usize) -> impl Iterator<Item = &Shape> {
        let shapes = self.patterns.keys();
        shapes.take_while(move |shape| shape.levels <= levels)
    }
}

/// The complex shapes that each principal uses. Principals and shapes are stored as hashes, so that
/// a fleet with a principal for each device takes little memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PrincipalShapes {
    /// The number of patterns, by principal and shape.
    patterns: BTreeMap<(u64, u64), usize>,
    /// The number of distinct shapes, by principal.
    counts: BTreeMap<u64, usize>,
    /// The number of principals, by their value in `counts`.
    histogram: BTreeMap<usize, usize>,
}

impl PrincipalShapes {
    pub fn contains(&self, user: &str, shape: &Shape) -> bool {
        self.patterns.contains_key(&Self::key(user, shape))
    }

    pub fn count(&self, user: &str) -> usize {
        let count = self.counts.get(&Self::principal_key(user));
        count.copied().unwrap_or(0)
    }

    /// The most shapes that one principal uses.
    pub fn largest_count(&self) -> usize {
        let largest = self.histogram.last_key_value();
        largest.map_or(0, |(count, _)| *count)
    }

    /// Counts one more pattern with this shape.
    pub fn add(&mut self, user: &str, shape: &Shape) {
        self.add_many(Self::key(user, shape), 1);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (key, patterns) in other.patterns {
            self.add_many(key, patterns);
        }
    }

    fn add_many(&mut self, key: (u64, u64), added: usize) {
        let patterns = self.patterns.entry(key).or_default();
        *patterns += added;
        if *patterns > added {
            return;
        }
        let count = increment(&mut self.counts, key.0);
        increment(&mut self.histogram, count);
        if count > 1 {
            decrement(&mut self.histogram, count - 1);
        }
    }

    /// Undoes one `add`.
    pub fn remove(&mut self, user: &str, shape: &Shape) {
        let key = Self::key(user, shape);
        if decrement(&mut self.patterns, key) > 0 {
            return;
        }
        let count = decrement(&mut self.counts, key.0);
        decrement(&mut self.histogram, count + 1);
        if count > 0 {
            increment(&mut self.histogram, count);
        }
    }

    fn principal_key(user: &str) -> u64 {
        xxh3_64(user.as_bytes())
    }

    fn key(user: &str, shape: &Shape) -> (u64, u64) {
        let principal = Self::principal_key(user);
        let mut levels = vec![b'x'; shape.levels];
        for &level in &shape.plus_levels {
            levels[level] = b'+';
        }
        levels.push(u8::from(shape.ends_with_hash));
        (principal, xxh3_64_with_seed(&levels, principal))
    }
}

/// Returns the new count.
fn increment<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) -> usize {
    let count = counts.entry(key).or_default();
    *count += 1;
    *count
}

/// Returns the new count, and removes it if it is zero.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) -> usize {
    let Entry::Occupied(mut entry) = counts.entry(key) else {
        panic!("a principal's shape was removed more often than it was added");
    };
    *entry.get_mut() -= 1;
    let count = *entry.get();
    if count == 0 {
        entry.remove();
    }
    count
}

/// Summarises the deep wildcard patterns of a table, so that a topic finds them by exact lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeepPatterns {
    shapes: ShapeSet,
    /// An upper bound on their length.
    max_bytes: usize,
}

impl DeepPatterns {
    pub(crate) const fn shapes(&self) -> &ShapeSet {
        &self.shapes
    }

    /// Ignores any other pattern, as does `remove`.
    pub(crate) fn add(&mut self, pattern: &str) {
        if is_deep_wildcard(pattern) {
            self.shapes.add(Shape::of(pattern));
            self.max_bytes = self.max_bytes.max(pattern.len());
        }
    }

    pub(crate) fn remove(&mut self, pattern: &str) {
        if is_deep_wildcard(pattern) {
            self.shapes.remove(&Shape::of(pattern));
        }
    }

    /// Visits the patterns that match `topic` and may be in the table: at most one per shape.
    pub(crate) fn for_each_candidate(&self, topic: &str, mut visit: impl FnMut(&str)) {
        if self.shapes.is_empty() {
            return;
        }
        let separators = (0..topic.len()).filter(|&offset| topic.as_bytes()[offset] == b'/');
        let ends: SmallVec<usize, { 2 * MAX_SHALLOW_LEVELS }> =
            separators.chain([topic.len()]).collect();
        let mut pattern = String::new();
        for shape in self.shapes.up_to(ends.len()) {
            if shape.write_match(topic, &ends, self.max_bytes, &mut pattern) {
                visit(&pattern);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deep_filters_with_scattered_or_late_wildcards_are_complex() {
        let simple = [
            "#".to_owned(),
            "a/+/b/+/c/+/#".to_owned(),
            "+/a/+/b/+/c/+/d/#".to_owned(),
            format!("a/{}b/#", "+/".repeat(10)),
            "a/".repeat(127) + "#",
            "a/".repeat(127) + "a",
        ];
        for pattern in simple {
            assert_eq!(Shape::if_complex(&pattern), None, "{pattern}");
        }
        for pattern in ["+/a/+/b/+/c/+/d/e".to_owned(), "a/".repeat(12) + "+"] {
            assert!(Shape::if_complex(&pattern).is_some(), "{pattern}");
        }
    }

    #[test]
    fn set_keeps_a_shape_until_its_last_pattern_is_removed() {
        let [first, second] = ["a/", "b/"].map(|level| Shape::of(&(level.repeat(20) + "+")));
        let mut set = ShapeSet::default();
        for shape in [first.clone(), second.clone(), Shape::of("a/+")] {
            set.add(shape);
        }
        set.remove(&first);
        assert_eq!((set.len(), set.complex_count()), (2, 1));
        set.remove(&second);
        assert_eq!((set.len(), set.complex_count()), (1, 0));
    }
}
