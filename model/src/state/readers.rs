//! Finds the persistent sessions or logged groups that read a topic from the message log.
//!
//! Retention matches messages against a point-in-time copy of the subscriptions, so that it never
//! holds the state's lock. The filters are therefore kept in a persistent ordered map, not in the
//! mutable topic index, and a topic is matched by seeking to each prefix that could match it.

use std::iter;

use imbl::OrdMap;

use crate::ids::Revision;
use crate::topic::filter::TopicFilter;

/// The subscriptions that are served from the log, by filter. `K` is the key of the subscriber's
/// row. Cloning takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Readers<K: Ord + Clone>(OrdMap<TopicFilter, Subscribers<K>>);

/// The subscribers of one filter, each with the revision at which it subscribed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Subscribers<K: Ord + Clone> {
    One(K, Revision),
    /// At least two.
    Many(Box<OrdMap<K, Revision>>),
}

impl<K: Ord + Clone> Default for Readers<K> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Clone + Send + Sync> Readers<K> {
    /// Adds or replaces a subscription.
    pub(super) fn set(&mut self, key: &K, filter: &TopicFilter, since: Revision) {
        let key = key.clone();
        let Some(subscribers) = self.0.get_mut(filter) else {
            self.0.insert(filter.clone(), Subscribers::One(key, since));
            return;
        };
        match subscribers {
            Subscribers::One(only, only_since) if *only == key => *only_since = since,
            Subscribers::One(first, first_since) => {
                let both = OrdMap::from_iter([(first.clone(), *first_since), (key, since)]);
                *subscribers = Subscribers::Many(Box::new(both));
            }
            Subscribers::Many(all) => _ = all.insert(key, since),
        }
    }

    pub(super) fn remove(&mut self, key: &K, filter: &TopicFilter) {
        let Some(subscribers) = self.0.get_mut(filter) else {
            return;
        };
        match subscribers {
            Subscribers::One(only, _) if only == key => _ = self.0.remove(filter),
            Subscribers::One(..) => {}
            Subscribers::Many(all) => {
                all.remove(key);
                if let Some((only, since)) = all.get_min().filter(|_| all.len() == 1) {
                    *subscribers = Subscribers::One(only.clone(), *since);
                }
            }
        }
    }

    pub(super) fn subscribers<'a>(
        &'a self,
        filter: &TopicFilter,
    ) -> Box<dyn Iterator<Item = (&'a K, &'a Revision)> + Send + 'a> {
        match self.0.get(filter) {
            None => Box::new(iter::empty()),
            Some(Subscribers::One(key, since)) => Box::new(iter::once((key, since))),
            Some(Subscribers::Many(all)) => Box::new(all.iter()),
        }
    }

    /// The filters that match `topic`.
    pub(super) fn matching(&self, topic: &str) -> Vec<&TopicFilter> {
        let mut matches = Vec::new();
        // Each item is the start of a filter, which is empty or ends with a separator, and the
        // levels of the topic that the rest of the filter must match.
        let mut pending = vec![(String::new(), Some(topic))];
        while let Some((prefix, remaining)) = pending.pop() {
            let Some(first) = self.first_with_prefix(&prefix) else {
                continue;
            };
            // Wildcards sort before letters and digits, so the first filter usually rules them out.
            let has_wildcards = first.as_str().as_bytes().get(prefix.len()) <= Some(&b'+')
                && !(prefix.is_empty() && topic.starts_with('$'));
            if has_wildcards {
                matches.extend(self.get(&[&prefix, "#"].concat()));
            }
            let Some(remaining) = remaining else {
                continue;
            };
            let mut levels = remaining.splitn(2, '/');
            let level = levels.next().unwrap_or_default();
            let rest = levels.next();
            for level in iter::once(level).chain(has_wildcards.then_some("+")) {
                let mut extended = [&prefix, level].concat();
                if rest.is_none() {
                    matches.extend(self.get(&extended));
                }
                extended.push('/');
                pending.push((extended, rest));
            }
        }
        matches
    }

    fn get(&self, filter: &str) -> Option<&TopicFilter> {
        self.0.get_key_value(filter).map(|(filter, _)| filter)
    }

    fn first_with_prefix(&self, prefix: &str) -> Option<&TopicFilter> {
        let (filter, _) = self.0.get_next(prefix)?;
        filter.as_str().starts_with(prefix).then_some(filter)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::topic::name::TopicName;

    fn path(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
        vec(select(levels), 1..4).prop_map(|levels| levels.join("/"))
    }

    proptest! {
        #[test]
        fn matching_agrees_with_the_reference_implementation(
            filters in btree_set(path(&["a", "ab", "!", "$s", "", "+", "#"]), 0..40),
            topic in path(&["a", "ab", "!", "$s", ""]),
        ) {
            let Ok(name) = TopicName::new(topic.as_str()) else { return Ok(()) };
            let filters = filters.into_iter().filter_map(|text| TopicFilter::new(text).ok());
            let one = Subscribers::One((), Revision::default());
            let readers = Readers(filters.map(|filter| (filter, one.clone())).collect());
            let mut found = readers.matching(&topic);
            found.sort();
            let expected: Vec<_> = readers.0.keys().filter(|key| key.matches(&name)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
