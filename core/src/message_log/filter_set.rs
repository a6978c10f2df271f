use quorate_model::ids::{MessageNumber, Revision};
use quorate_model::message_log::Found;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::{FilterIndex, MatchCache};

use crate::message_log::topic_index::Sought;

/// Topics come again and again.
const CACHED_TOPICS: usize = 64;

/// The topic filters that a search of the log matches messages against.
pub(crate) struct Wanted {
    pub(super) sought: Vec<Sought>,
    index: FilterIndex<Start>,
    cache: MatchCache<Start>,
}

/// The point from which a filter applies.
#[derive(Clone, Copy, Debug, Default)]
struct Start {
    /// The revision at which the subscription was made.
    revision: Revision,
    offset: MessageNumber,
}

impl Wanted {
    pub(crate) fn new<'a>(filters: impl IntoIterator<Item = &'a TopicFilter>) -> Self {
        Self::of(filters.into_iter().map(|filter| (filter, Start::default())))
    }

    /// Filters with the revisions at which they were subscribed.
    pub(crate) fn since(filters: &[(TopicFilter, Revision)]) -> Self {
        let start = |revision| Start {
            revision,
            ..Start::default()
        };
        Self::of(
            filters
                .iter()
                .map(|(filter, since)| (filter, start(*since))),
        )
    }

    /// Filters that each apply from an offset on, in ascending order of offset.
    pub(crate) fn from_offsets(filters: &[(TopicFilter, MessageNumber)]) -> Self {
        let start = |offset| Start {
            offset,
            ..Start::default()
        };
        Self::of(filters.iter().map(|(filter, from)| (filter, start(*from))))
    }

    /// If a filter is repeated, its first start applies.
    fn of<'a>(filters: impl Iterator<Item = (&'a TopicFilter, Start)>) -> Self {
        let mut index = FilterIndex::new(0);
        let mut sought = Vec::new();
        for (filter, start) in filters {
            index.get_or_insert_filter_with(filter, || {
                sought.push(Sought::new(filter));
                start
            });
        }
        Self {
            sought,
            index,
            cache: MatchCache::new(CACHED_TOPICS),
        }
    }

    /// Whether a filter matches the message and had started when the message was published.
    pub(super) fn has_message(&mut self, found: &Found<'_>) -> bool {
        let mut starts = self.cache.matches(&self.index, found.topic).iter();
        starts.any(|start| start.revision <= found.view && start.offset <= found.number)
    }
}
