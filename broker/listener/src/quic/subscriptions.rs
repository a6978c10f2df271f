//! Maps the topic filters of one connection to the data streams that subscribed to them.

use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::FilterIndex;
use quorate_model::topic::shape::{MAX_DEEP_BYTES, Shape, is_deep_wildcard};

use super::demux::StreamKey;

/// Memory limit per connection. Filters beyond it are not stored, and their messages are sent on
/// the control stream.
const MAX_BYTES: usize = 4 * 1024 * 1024;
/// Limits the distinct shapes of deep wildcard filters, and with them the work of matching a topic.
/// Further filters are not stored either. The broker's own limits do not help, because a filter is
/// recorded here before the broker accepts or refuses the SUBSCRIBE.
const MAX_DEEP_SHAPES: usize = 128;
/// Approximate size of an entry, excluding the filter text.
const ENTRY_OVERHEAD_BYTES: usize = 200;
/// No more filters than this can be stored.
pub(super) const MAX_FILTERS: usize = MAX_BYTES / ENTRY_OVERHEAD_BYTES;

pub(super) struct Subscriptions {
    /// The streams for each pattern, by sequence number. A pattern is a filter without its
    /// `$share/GROUP/` prefix, if it has one, so thousands of filters can have the same.
    index: FilterIndex<BTreeMap<u64, StreamKey>>,
    by_filter: HashMap<TopicFilter, Entry>,
    by_stream: HashMap<StreamKey, HashSet<TopicFilter>>,
    /// Sequence number of the most recently added entry.
    last_seq: u64,
    /// Estimated memory use of all entries, at most `MAX_BYTES`.
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    stream: StreamKey,
    /// If several entries match a message, the one with the lowest sequence number gets it.
    seq: u64,
}

impl Subscriptions {
    pub(super) fn new(hash_seed: u64) -> Self {
        Self {
            index: FilterIndex::new(hash_seed),
            by_filter: HashMap::new(),
            by_stream: HashMap::new(),
            last_seq: 0,
            bytes: 0,
        }
    }

    /// Assigns `filter` to `stream`. Returns false if a limit prevents storing it.
    pub(super) fn add(&mut self, filter: TopicFilter, stream: StreamKey) -> bool {
        self.remove(&filter);
        let bytes = entry_size(&filter);
        if self.bytes + bytes > MAX_BYTES || self.is_too_costly_to_match(filter.pattern()) {
            return false;
        }
        self.bytes += bytes;
        self.last_seq += 1;
        let seq = self.last_seq;
        let streams = self
            .index
            .get_or_insert_with(filter.pattern(), BTreeMap::new);
        streams.insert(seq, stream);
        let filters = self.by_stream.entry(stream).or_default();
        filters.insert(filter.clone());
        self.by_filter.insert(filter, Entry { stream, seq });
        true
    }

    fn is_too_costly_to_match(&self, pattern: &str) -> bool {
        let shapes = self.index.deep_shapes();
        is_deep_wildcard(pattern)
            && (pattern.len() > MAX_DEEP_BYTES
                || shapes.len() >= MAX_DEEP_SHAPES && !shapes.contains(&Shape::of(pattern)))
    }

    pub(super) fn remove(&mut self, filter: &TopicFilter) {
        let Some(Entry { stream, .. }) = self.by_filter.get(filter).copied() else {
            return;
        };
        if let Some(filters) = self.by_stream.get_mut(&stream) {
            filters.remove(filter);
            if filters.is_empty() {
                self.by_stream.remove(&stream);
            }
        }
        self.unindex(filter);
    }

    /// Removes all filters of a stream.
    pub(super) fn remove_stream(&mut self, stream: StreamKey) {
        for filter in self.by_stream.remove(&stream).unwrap_or_default() {
            self.unindex(&filter);
        }
    }

    /// Removes a filter from everything except `by_stream`.
    fn unindex(&mut self, filter: &TopicFilter) {
        let Some(entry) = self.by_filter.remove(filter) else {
            unreachable!("every filter of a stream has an entry");
        };
        self.bytes -= entry_size(filter);
        let pattern = filter.pattern();
        if let Some(streams) = self.index.get_mut(pattern) {
            streams.remove(&entry.seq);
            if streams.is_empty() {
                self.index.remove(pattern);
            }
        }
    }

    /// The stream of the oldest subscription that matches `topic`.
    pub(super) fn stream_for_topic(&self, topic: &str) -> Option<StreamKey> {
        let mut oldest = None;
        self.index.for_each_match(topic, |streams| {
            let first = streams
                .first_key_value()
                .map(|(seq, stream)| (*seq, *stream));
            oldest = oldest.into_iter().chain(first).min();
        });
        oldest.map(|(_, stream)| stream)
    }

    #[cfg(test)]
    pub(super) fn validate(&self) {
        let bytes: usize = self.by_filter.keys().map(entry_size).sum();
        assert_eq!(bytes, self.bytes);
        let current: HashSet<u64> = self.by_filter.values().map(|entry| entry.seq).collect();
        for (filter, Entry { stream, seq }) in &self.by_filter {
            let streams = self
                .index
                .get(filter.pattern())
                .expect("every filter is in the index");
            assert_eq!(streams.get(seq), Some(stream));
            assert!(streams.keys().all(|seq| current.contains(seq)));
            assert!(self.by_stream[stream].contains(filter));
        }
        let filter_count: usize = self.by_stream.values().map(HashSet::len).sum();
        assert_eq!(filter_count, self.by_filter.len());
        assert!(self.by_stream.values().all(|filters| !filters.is_empty()));
    }

    #[cfg(test)]
    pub(super) fn streams(&self) -> impl Iterator<Item = StreamKey> {
        self.by_stream.keys().copied()
    }
}

/// Estimated memory use. The text is stored twice: in the filter and in the index.
fn entry_size(filter: &TopicFilter) -> usize {
    2 * filter.as_str().len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::new(text).unwrap()
    }

    #[test]
    fn oldest_matching_subscription_wins() {
        let mut subscriptions = Subscriptions::new(1);
        let [one, two, three] = [1, 2, 3].map(StreamKey);
        assert!(subscriptions.add(filter("a/+"), one));
        assert!(subscriptions.add(filter("a/b"), two));
        assert!(subscriptions.add(filter("$share/g/a/#"), three));
        assert_eq!(subscriptions.stream_for_topic("a/b"), Some(one));
        assert_eq!(subscriptions.stream_for_topic("a/b/c"), Some(three));
        assert_eq!(subscriptions.stream_for_topic("b"), None);
        // Subscribing again moves the filter to the new stream and makes it the newest.
        assert!(subscriptions.add(filter("a/+"), three));
        assert_eq!(subscriptions.stream_for_topic("a/b"), Some(two));
        subscriptions.remove(&filter("a/b"));
        subscriptions.remove(&filter("a/b"));
        assert_eq!(subscriptions.stream_for_topic("a/b"), Some(three));
        subscriptions.remove_stream(three);
        assert_eq!(subscriptions.stream_for_topic("a/b"), None);
        subscriptions.validate();
    }

    #[test]
    fn shared_and_plain_filters_are_independent() {
        let mut subscriptions = Subscriptions::new(1);
        subscriptions.add(filter("$share/g/a"), StreamKey(1));
        subscriptions.add(filter("a"), StreamKey(2));
        subscriptions.remove(&filter("$share/g/a"));
        assert_eq!(subscriptions.stream_for_topic("a"), Some(StreamKey(2)));
        subscriptions.validate();
    }

    /// With a list for each pattern, this made a billion comparisons.
    #[test]
    fn thousands_of_groups_with_one_pattern_are_replaced_in_order() {
        let mut subscriptions = Subscriptions::new(1);
        for stream in [1, 2, 3, 4].map(StreamKey) {
            for group in 0..18_000 {
                assert!(subscriptions.add(filter(&format!("$share/{group}/a")), stream));
            }
            assert_eq!(subscriptions.stream_for_topic("a"), Some(stream));
        }
        subscriptions.remove_stream(StreamKey(4));
        assert_eq!(subscriptions.stream_for_topic("a"), None);
        subscriptions.validate();
    }

    #[test]
    fn stored_filters_are_bounded() {
        let mut subscriptions = Subscriptions::new(1);
        let long = "x".repeat(60_000);
        let mut stored = 0;
        while subscriptions.add(filter(&format!("{stored}/{long}")), StreamKey(1)) {
            stored += 1;
        }
        // Each entry counts about 120 kB against the limit of 4 MiB.
        assert!((30..40).contains(&stored), "{stored}");
        assert!(subscriptions.add(filter("a"), StreamKey(1)));
        subscriptions.validate();
    }
}
