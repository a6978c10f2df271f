//! A naive topic filter trie, the baseline of the `filter_index` benchmark.

use std::collections::HashMap;

/// A trie with a `HashMap` in each node. It holds all filters, with or without wildcards; `+` and
/// `#` are ordinary keys.
#[derive(Debug)]
pub struct BaselineTrie<V> {
    children: HashMap<Box<str>, BaselineTrie<V>>,
    value: Option<V>,
}

impl<V> Default for BaselineTrie<V> {
    fn default() -> Self {
        Self {
            children: HashMap::new(),
            value: None,
        }
    }
}

impl<V> BaselineTrie<V> {
    pub fn insert(&mut self, filter: &str, value: V) {
        let mut node = self;
        for level in filter.split('/') {
            // Avoid `entry`, which would allocate a key even for a level that exists.
            if !node.children.contains_key(level) {
                node.children.insert(level.into(), Self::default());
            }
            let Some(child) = node.children.get_mut(level) else {
                unreachable!("inserted above");
            };
            node = child;
        }
        node.value = Some(value);
    }

    /// Calls `on_match` for every filter that matches `topic`. The special rule for topics starting
    /// with `$` is not implemented; the benchmark has no such topics.
    pub fn for_each_match(&self, topic: &str, on_match: &mut impl FnMut(&V)) {
        if let Some(value) = self
            .children
            .get("#")
            .and_then(|wildcard| wildcard.value.as_ref())
        {
            on_match(value);
        }
        let (level, rest) = match topic.split_once('/') {
            Some((level, rest)) => (level, Some(rest)),
            None => (topic, None),
        };
        let branches = [self.children.get(level), self.children.get("+")];
        for child in branches.into_iter().flatten() {
            match rest {
                Some(rest) => child.for_each_match(rest, on_match),
                None => child.visit_last_level(on_match),
            }
        }
    }

    /// Visits the matches of a topic that ends at this node: its own value and that of its `#`
    /// child.
    fn visit_last_level(&self, on_match: &mut impl FnMut(&V)) {
        let wildcard = self
            .children
            .get("#")
            .and_then(|wildcard| wildcard.value.as_ref());
        for value in self.value.iter().chain(wildcard) {
            on_match(value);
        }
    }
}
