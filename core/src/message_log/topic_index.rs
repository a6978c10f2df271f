//! An index of which offset ranges of a shard may contain messages for a topic filter, so that a
//! lagging session with few matches can skip the other ranges.
//!
//! Messages are grouped into blocks. Each block has a Bloom filter of *terms*: hashes of its topics
//! and of their individual levels. Lookups can yield false positives, never false negatives.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_model::ids::{Offset, Revision};
use quorate_model::topic::filter::TopicFilter;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const BLOOM_BITS: u64 = 1 << 16;
/// With more distinct terms, the Bloom filter would saturate.
const MAX_BLOCK_TERMS: u32 = 4_096;
pub(super) const MAX_BLOCK_MESSAGES: u32 = 2_048;
/// Limits the size of the range that one lookup returns, and so the work of that lookup.
const MAX_BLOCKS_PER_RANGE: usize = 2;
/// Limits the comparisons of a filter with a block by which one lookup skips blocks.
const MAX_PROBES: usize = 1 << 18;
/// Deeper topic levels are not indexed individually.
const MAX_INDEXED_LEVELS: usize = 8;
/// Hash seed for whole topics. Levels use their position as the seed, so this one is distinct.
const FULL_TOPIC_SEED: u64 = MAX_INDEXED_LEVELS as u64;

#[derive(Debug, Default)]
pub(super) struct TopicIndex {
    /// Consecutive blocks, oldest first.
    blocks: VecDeque<Block>,
}

#[derive(Debug)]
pub(super) struct Block {
    first_offset: Offset,
    bits: Box<[u64]>,
    /// The highest `view_revision` of the block's messages. A session's topic filters that were
    /// read at an earlier revision may lack a newer subscription, so they cannot rule the block
    /// out.
    max_view_revision: Revision,
    messages: u32,
    /// The approximate number of distinct terms in `bits`.
    terms: u32,
}

/// The terms that every topic matching a filter must have.
#[derive(Debug)]
pub(super) struct FilterTerms(Vec<u64>);

impl TopicIndex {
    /// Indexes a message. Must be called in offset order.
    pub(super) fn add(&mut self, offset: Offset, view_revision: Revision, topic: &str) {
        let is_full =
            |block: &Block| block.messages >= MAX_BLOCK_MESSAGES || block.terms >= MAX_BLOCK_TERMS;
        if self.blocks.back().is_none_or(is_full) {
            self.blocks.push_back(Block::new(offset));
        }
        if let Some(block) = self.blocks.back_mut() {
            block.add_message(view_revision, topic);
        }
    }

    /// Drops the blocks that lie entirely before `offset`.
    pub(super) fn trim_before(&mut self, offset: Offset) {
        while let Some(second) = self.blocks.get(1)
            && second.first_offset <= offset
        {
            self.blocks.pop_front();
        }
    }

    /// Returns an offset before which all messages were routed before `revision`, or `None` if
    /// every message was.
    pub(super) fn first_routed_since(&self, revision: Revision) -> Option<Offset> {
        let mut blocks = self.blocks.iter();
        let block = blocks.find(|block| block.has_routed_since(revision));
        block.map(|block| block.first_offset)
    }

    /// Returns the first range at or after `from` that may match one of `filters`, which were read
    /// at `revision`. A range that includes the newest block ends at `Offset::MAX`. Returns `None`
    /// if no block may match.
    pub(super) fn find(
        &self,
        from: Offset,
        revision: Revision,
        filters: &[FilterTerms],
    ) -> Option<Range<Offset>> {
        let index = self
            .blocks
            .partition_point(|block| block.first_offset <= from);
        let mut blocks = self.blocks.range(index.saturating_sub(1)..);
        let may_match = |block: &Block| block.may_match(revision, filters);
        // Once the probes are used up, the next block counts as a false positive.
        let max_skipped = max_skipped_blocks(filters);
        let (_, first) = (blocks.by_ref().enumerate())
            .find(|(skipped, block)| *skipped >= max_skipped || may_match(block))?;
        let start = first.first_offset.max(from);
        // The range ends at the next block that cannot match, or after `MAX_BLOCKS_PER_RANGE`
        // blocks.
        let end = (1..)
            .zip(blocks)
            .find(|(count, block)| *count == MAX_BLOCKS_PER_RANGE || !may_match(block));
        Some(start..end.map_or(Offset::MAX, |(_, end)| end.first_offset))
    }
}

/// How many blocks one lookup may skip.
pub(super) fn max_skipped_blocks(filters: &[FilterTerms]) -> usize {
    MAX_PROBES / filters.len().max(1)
}

impl Block {
    pub(super) fn new(first_offset: Offset) -> Self {
        Self {
            first_offset,
            bits: vec![0; (BLOOM_BITS / 64) as usize].into(),
            max_view_revision: Revision::default(),
            messages: 0,
            terms: 0,
        }
    }

    pub(super) fn add_message(&mut self, view_revision: Revision, topic: &str) {
        self.messages += 1;
        self.max_view_revision = self.max_view_revision.max(view_revision);
        self.add(hash_term(FULL_TOPIC_SEED, topic));
        for (level, text) in (0..).zip(topic.split('/').take(MAX_INDEXED_LEVELS)) {
            self.add(hash_term(level, text));
        }
    }

    pub(super) fn has_routed_since(&self, revision: Revision) -> bool {
        self.max_view_revision >= revision
    }

    /// Whether a message may match one of `filters`, which were read at `revision`.
    pub(super) fn may_match(&self, revision: Revision, filters: &[FilterTerms]) -> bool {
        self.max_view_revision > revision || filters.iter().any(|terms| self.may_contain(terms))
    }

    fn add(&mut self, term: u64) {
        let mut is_new = false;
        for (index, bit) in bit_positions(term) {
            is_new |= self.bits[index] & bit == 0;
            self.bits[index] |= bit;
        }
        self.terms += u32::from(is_new);
    }

    fn may_contain(&self, terms: &FilterTerms) -> bool {
        let mut positions = terms.0.iter().flat_map(|term| bit_positions(*term));
        positions.all(|(index, bit)| self.bits[index] & bit != 0)
    }
}

impl FilterTerms {
    pub(super) fn new(filter: &TopicFilter) -> Self {
        let pattern = filter.pattern();
        if !pattern.contains(['+', '#']) {
            return Self(vec![hash_term(FULL_TOPIC_SEED, pattern)]);
        }
        let levels = (0..).zip(pattern.split('/').take(MAX_INDEXED_LEVELS));
        let levels = levels.filter(|(_, text)| !matches!(*text, "+" | "#"));
        Self(levels.map(|(level, text)| hash_term(level, text)).collect())
    }
}

fn hash_term(level: u64, text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), level)
}

/// The four Bloom filter bits of a term, each as a word index and a mask.
fn bit_positions(term: u64) -> impl Iterator<Item = (usize, u64)> {
    [term, term >> 16, term >> 32, term >> 48]
        .into_iter()
        .map(|hash| {
            let bit = hash % BLOOM_BITS;
            ((bit / 64) as usize, 1 << (bit % 64))
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_model::topic::name::TopicName;

    use super::*;

    const REVISION: Revision = Revision::new(4);

    fn terms_of(filter: &str) -> [FilterTerms; 1] {
        [FilterTerms::new(&TopicFilter::new(filter).unwrap())]
    }

    #[test]
    fn rare_filter_skips_most_blocks() {
        let mut index = TopicIndex::default();
        let rare = [3, 500_000, 999_999];
        for offset in 0..1_000_000 {
            let topic = if rare.contains(&offset) {
                String::from("rare/x")
            } else {
                format!("meters/{}/power", offset * 7 % 30_000)
            };
            index.add(Offset::new(offset), REVISION, &topic);
        }
        for filter in ["rare/x", "rare/#", "+/x"] {
            let terms = terms_of(filter);
            let mut cursor = 0;
            let mut blocks = 0;
            let mut found: Vec<u64> = Vec::new();
            while let Some(next) = index.find(Offset::new(cursor), REVISION, &terms) {
                let next = next.start.get()..next.end.get().min(1_000_000);
                found.extend(rare.into_iter().filter(|offset| next.contains(offset)));
                blocks += next.clone().count() / MAX_BLOCK_MESSAGES as usize;
                cursor = next.end;
                if cursor == 1_000_000 {
                    break;
                }
            }
            assert_eq!(found, rare, "{filter}");
            assert!(
                blocks < index.blocks.len() / 10,
                "{filter}: {blocks} blocks"
            );
        }
        index.trim_before(Offset::new(900_000));
        assert!(
            index.blocks[0].first_offset.get() <= 900_000
                && index.blocks[1].first_offset.get() > 900_000
        );
        let from = Offset::new(0);
        assert_eq!(index.find(from, REVISION, &[]), None);
        // Filters from an older revision may lack a subscription, so no block is skipped.
        let found = index.find(from, Revision::new(3), &[]);
        assert_eq!(
            found.map(|range| range.start),
            Some(index.blocks[0].first_offset)
        );
    }

    #[test]
    fn lookup_with_many_filters_skips_few_blocks() {
        let mut index = TopicIndex::default();
        let block = u64::from(MAX_BLOCK_MESSAGES);
        for offset in 0..8 * block {
            index.add(Offset::new(offset), REVISION, "t");
        }
        let filters: Vec<_> = (0..MAX_PROBES / 4)
            .flat_map(|_| terms_of("other"))
            .collect();
        let found = index.find(Offset::new(0), REVISION, &filters);
        assert_eq!(found.map(|range| range.start.get()), Some(4 * block));
    }

    proptest! {
        #[test]
        fn lookup_has_no_false_negatives(
            topics in prop::collection::vec("[ab]{0,1}(/[ab]{0,1}){0,9}", 1..20),
            filter in "([ab]|\\+)(/([ab]|\\+)){0,9}(/#)?|#",
        ) {
            let mut index = TopicIndex::default();
            let filter = TopicFilter::new(filter).unwrap();
            let terms = [FilterTerms::new(&filter)];
            for (offset, topic) in (1..).zip(&topics) {
                index.add(Offset::new(offset), REVISION, topic);
                let is_match = TopicName::new(topic.clone()).is_ok_and(|name| filter.matches(&name));
                if is_match {
                    let found = index.find(Offset::new(offset), REVISION, &terms);
                    let found = found.map(|found| found.start);
                    prop_assert_eq!(found, Some(Offset::new(offset)));
                }
            }
        }
    }
}
