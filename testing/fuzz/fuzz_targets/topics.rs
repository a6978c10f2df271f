//! Fuzzes topic parsing and the topic filter index. Parsing must never panic, and the index must
//! return exactly the filters that a linear scan matches.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::FilterIndex;
use quorate_model::topic::name::TopicName;

fuzz_target!(|input: (Vec<String>, Vec<String>, Vec<u8>)| {
    // The valid filters are inserted into the index; then each byte of `removals` removes one.
    let (filters, topics, removals) = input;
    let mut valid_filters: Vec<TopicFilter> = filters
        .into_iter()
        .filter_map(|text| TopicFilter::new(text).ok())
        .collect();
    // The index is keyed by pattern: the filter without any `$share/GROUP/` prefix.
    valid_filters.sort_by(|a, b| a.pattern().cmp(b.pattern()));
    valid_filters.dedup_by(|a, b| a.pattern() == b.pattern());

    let mut index = FilterIndex::new(7);
    for filter in &valid_filters {
        index.insert(filter.pattern(), filter.pattern().to_owned());
    }
    for position in removals {
        if !valid_filters.is_empty() {
            let filter = valid_filters.remove(usize::from(position) % valid_filters.len());
            assert!(index.remove(filter.pattern()).is_some());
        }
    }
    index.validate();
    assert_eq!(index.len(), valid_filters.len());

    for topic in topics
        .into_iter()
        .filter_map(|text| TopicName::new(text).ok())
    {
        let mut actual = Vec::new();
        index.for_each_match(topic.as_str(), |pattern| actual.push(pattern.clone()));
        actual.sort();
        let expected: Vec<String> = valid_filters
            .iter()
            .filter(|filter| filter.matches(&topic))
            .map(|filter| filter.pattern().to_owned())
            .collect();
        assert_eq!(actual, expected, "{topic}");
    }
});
