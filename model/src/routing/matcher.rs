//! Matches one topic against the keys of the route table's trie section, in ascending order.
//!
//! Neighbouring keys share their first levels, which are compared only once. A run of matching keys
//! is thus read without a seek. After a key that does not match, the reader seeks the next prefix
//! that can. These prefixes only ascend, so their number bounds the keys that are read in vain.

use smallvec::SmallVec;

use crate::packed::encoding::Writer;
use crate::topic::shape::MAX_SHALLOW_LEVELS;

/// Precedes the group in a key. No filter contains it, and it sorts before all that they do.
pub(super) const GROUP_SEPARATOR: u8 = 0;
/// No pattern in the trie has this many levels before its `#`, so further ones do not matter.
const MAX_LEVELS: usize = MAX_SHALLOW_LEVELS + 1;

pub(super) struct Matcher<'a> {
    /// The first levels of the topic, each with a slash at its end.
    levels: SmallVec<&'a [u8], MAX_LEVELS>,
    /// The key that was last checked or sought, up to `max_key_len` bytes.
    key: Writer,
    /// Exceeds the length of any matching pattern. An unrelated key can be far longer.
    max_key_len: usize,
    /// For each leading level of `key` that matches, the offset after its slash.
    matched_ends: SmallVec<usize, MAX_LEVELS>,
}

impl<'a> Matcher<'a> {
    /// `topic` must have a slash appended.
    pub(super) fn new(topic: &'a [u8]) -> Self {
        assert_eq!(topic.last(), Some(&b'/'));
        let levels = topic.split_inclusive(|byte| *byte == b'/');
        Self {
            levels: levels.take(MAX_LEVELS).collect(),
            key: Writer::default(),
            // Each level may be empty and matched by `+`, and `#` may follow.
            max_key_len: topic.len() + MAX_LEVELS + 2,
            matched_ends: SmallVec::new(),
        }
    }

    /// Checks the key that consists of `shared` bytes of the one last checked or sought, followed
    /// by `suffix`.
    pub(super) fn matches(&mut self, shared: usize, suffix: &[u8]) -> bool {
        let kept = shared.min(self.max_key_len);
        let added = suffix.len().min(self.max_key_len - kept);
        self.key.truncate(kept);
        self.key.raw(&suffix[..added]);
        while self.matched_len() > kept {
            self.matched_ends.pop();
        }
        loop {
            let depth = self.matched_ends.len();
            let start = self.matched_len();
            let rest = &self.key[start..];
            let label_len = match (rest.first(), self.levels.get(depth)) {
                (Some(b'#'), _) => return self.allows_wildcards(),
                (Some(b'+'), Some(_)) if self.allows_wildcards() => 1,
                (_, Some([text @ .., _])) if rest.starts_with(text) => text.len(),
                _ => return false,
            };
            match rest.get(label_len).copied() {
                Some(b'/') => self.matched_ends.push(start + label_len + 1),
                None | Some(GROUP_SEPARATOR) => return depth + 1 == self.levels.len(),
                Some(_) => return false,
            }
        }
    }

    /// After a key that does not match, returns a higher one to seek. No key between them matches.
    /// Returns `None` if no higher key matches.
    pub(super) fn next_candidate(&mut self) -> Option<&[u8]> {
        loop {
            let start = self.matched_len();
            let rest = &self.key[start..];
            let continuations = self.continuations().into_iter().flatten();
            if let Some(next) = continuations.filter(|next| *next > rest).min() {
                self.key.truncate(start);
                self.key.raw(next);
                return Some(&self.key);
            }
            self.matched_ends.pop()?;
        }
    }

    /// After a key that matches, returns the one to seek to pass the groups of its pattern. Returns
    /// `None` unless it is the key of a group.
    pub(super) fn pass_groups(&mut self) -> Option<&[u8]> {
        let pattern_len = self.key.iter().position(|byte| *byte == GROUP_SEPARATOR)?;
        self.key.truncate(pattern_len);
        self.key.byte(GROUP_SEPARATOR + 1);
        Some(&self.key)
    }

    /// Every matching key that starts with the matched levels continues with one of these.
    fn continuations(&self) -> [Option<&'a [u8]>; 5] {
        let depth = self.matched_ends.len();
        let level = self.levels.get(depth).copied();
        let is_last = depth + 1 == self.levels.len();
        let last_level = level.filter(|_| is_last);
        let wildcard = |text: &'a [u8]| self.allows_wildcards().then_some(text);
        [
            wildcard(b"#"),
            last_level.and(wildcard(b"+")),
            level.and(wildcard(b"+/")),
            last_level.and_then(|level| level.strip_suffix(b"/")),
            level,
        ]
    }

    fn matched_len(&self) -> usize {
        self.matched_ends.last().copied().unwrap_or(0)
    }

    /// Whether the next level may be a wildcard. A leading one does not match the `$` topics.
    fn allows_wildcards(&self) -> bool {
        !self.matched_ends.is_empty() || !self.levels[0].starts_with(b"$")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_skips_to_the_next_prefix_that_can_match() {
        let long_key = format!("a/b{}/#", "b".repeat(1_000));
        for (key, expected) in [
            ("!/#", Some("#")),
            ("+", Some("+/")),
            ("+/a/#", Some("+/b")),
            ("+/b!/#", Some("+/b/")),
            ("+/b/+", Some("a/")),
            ("+/c/#", Some("a/")),
            (long_key.as_str(), None),
        ] {
            let mut matcher = Matcher::new(b"a/b/");
            assert!(!matcher.matches(0, key.as_bytes()), "{key}");
            assert_eq!(matcher.next_candidate(), expected.map(str::as_bytes));
        }
    }
}
