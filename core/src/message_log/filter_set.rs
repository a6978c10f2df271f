//! Matches messages in the log against a set of topic filters.
//! Each filter applies from a given offset.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use quorate_model::ids::Offset;
use quorate_model::message_log::FetchedMessage;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::{FilterIndex, MatchCache};

use crate::message_log::topic_index::FilterTerms;

/// Size of the match cache. Topics tend to repeat within a scan.
const CACHED_TOPICS: usize = 64;

/// Secret, so that clients cannot choose filters that collide. It never affects results.
pub(super) static HASH_SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8));

pub(crate) struct FilterSet {
    /// Search terms for the topic index, one set per distinct filter.
    pub(super) terms: Vec<FilterTerms>,
    /// The filters themselves, which decide whether a topic really matches.
    index: FilterIndex<Offset>,
    cache: MatchCache<Offset>,
}

impl FilterSet {
    /// Builds a set whose filters apply to the whole log.
    pub(crate) fn new<'a>(filters: impl IntoIterator<Item = &'a TopicFilter>) -> Self {
        Self::with_starts(
            filters
                .into_iter()
                .map(|filter| (filter, Offset::default())),
        )
    }

    /// Builds a set in which each filter applies from its offset. `filters` must be in ascending
    /// order of offset, so that a repeated filter gets its lowest one.
    pub(crate) fn from_offsets(filters: &[(TopicFilter, Offset)]) -> Self {
        Self::with_starts(filters.iter().map(|(filter, from)| (filter, *from)))
    }

    /// If a filter is repeated, its first start applies.
    fn with_starts<'a>(filters: impl Iterator<Item = (&'a TopicFilter, Offset)>) -> Self {
        let mut index = FilterIndex::new(*HASH_SEED);
        let mut terms = Vec::new();
        for (filter, start) in filters {
            index.get_or_insert_filter_with(filter, || {
                terms.push(FilterTerms::new(filter));
                start
            });
        }
        Self {
            terms,
            index,
            cache: MatchCache::new(CACHED_TOPICS),
        }
    }

    /// Whether any filter matches the message's topic and starts no later than the message.
    pub(super) fn matches(&mut self, message: &FetchedMessage<'_>) -> bool {
        let mut starts = self.cache.matches(&self.index, message.topic).iter();
        starts.any(|start| *start <= message.offset)
    }
}
