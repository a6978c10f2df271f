//! Which parts of the log may have messages that somebody wants, so that who is far behind and
//! wants little does not read all of it.
//!
//! A part knows the topics of its messages, and their levels, by some bits for each (a Bloom
//! filter). It may be named in vain, and is never left out.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_model::ids::{Offset, Revision};
use quorate_model::topic::filter::TopicFilter;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const BITS: u64 = 1 << 15;
/// With more different ones, most bits would be set.
const MOST_WORDS: u32 = 4_096;
const MOST_MESSAGES: u32 = 2_048;
/// Parts that are looked through at a time: there may be little in them, and much before that.
const MOST_TOGETHER: usize = 2;
/// What comes after them tells nothing apart.
const LEVELS: usize = 8;
/// Has a topic differ from a level with the same text.
const WHOLE: u64 = LEVELS as u64;

#[derive(Debug, Default)]
pub(super) struct TopicIndex {
    /// One after the other, without a gap.
    parts: VecDeque<Part>,
}

#[derive(Debug)]
struct Part {
    first: Offset,
    bits: Box<[u64]>,
    /// The latest entry that a publisher's node knew: who has subscribed up to it may want more of
    /// the part than before.
    view: Revision,
    messages: u32,
    words: u32,
}

/// The words that all topics have which a filter matches.
#[derive(Debug)]
pub(super) struct FilterTerms(Vec<u64>);

impl TopicIndex {
    /// Messages come in the order of their numbers.
    pub(super) fn add(&mut self, message: Offset, view: Revision, topic: &str) {
        let is_full = |part: &Part| part.messages >= MOST_MESSAGES || part.words >= MOST_WORDS;
        if self.parts.back().is_none_or(is_full) {
            self.parts.push_back(Part::new(message));
        }
        if let Some(part) = self.parts.back_mut() {
            part.messages += 1;
            part.view = part.view.max(view);
            part.add(word(WHOLE, topic));
            for (level, text) in (0..).zip(topic.split('/').take(LEVELS)) {
                part.add(word(level, text));
            }
        }
    }

    pub(super) fn forget_before(&mut self, message: Offset) {
        while let Some(second) = self.parts.get(1)
            && second.first <= message
        {
            self.parts.pop_front();
        }
    }

    /// The first messages from that one on that may be wanted, as many as may be looked
    /// through together, what is sought being that as of the entry `known`. None if there are none so far.
    pub(super) fn find(
        &self,
        from: Offset,
        known: Revision,
        sought: &[FilterTerms],
    ) -> Option<Range<Offset>> {
        let after = self.parts.partition_point(|part| part.first <= from);
        let mut parts = self.parts.range(after.saturating_sub(1)..);
        let may_have = |part: &Part| part.view > known || sought.iter().any(|it| part.has(it));
        let first = parts.find(|part| may_have(part))?.first.max(from);
        let end = (1..)
            .zip(parts)
            .find(|(count, part)| *count == MOST_TOGETHER || !may_have(part));
        Some(first..end.map_or(Offset::LAST, |(_, end)| end.first))
    }
}

impl Part {
    fn new(first: Offset) -> Self {
        Self {
            first,
            bits: vec![0; (BITS / 64) as usize].into(),
            view: Revision::default(),
            messages: 0,
            words: 0,
        }
    }

    fn add(&mut self, word: u64) {
        let mut is_new = false;
        for (at, bit) in places(word) {
            is_new |= self.bits[at] & bit == 0;
            self.bits[at] |= bit;
        }
        self.words += u32::from(is_new);
    }

    fn has(&self, sought: &FilterTerms) -> bool {
        let mut places = sought.0.iter().flat_map(|word| places(*word));
        places.all(|(at, bit)| self.bits[at] & bit != 0)
    }
}

impl FilterTerms {
    pub(super) fn new(filter: &TopicFilter) -> Self {
        let pattern = filter.pattern();
        if !pattern.contains(['+', '#']) {
            return Self(vec![word(WHOLE, pattern)]);
        }
        let levels = (0..).zip(pattern.split('/').take(LEVELS));
        let levels = levels.filter(|(_, text)| !matches!(*text, "+" | "#"));
        Self(levels.map(|(level, text)| word(level, text)).collect())
    }
}

fn word(level: u64, text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), level)
}

fn places(word: u64) -> impl Iterator<Item = (usize, u64)> {
    [word, word >> 16, word >> 32].into_iter().map(|part| {
        let bit = part % BITS;
        ((bit / 64) as usize, 1 << (bit % 64))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_model::topic::name::TopicName;

    use super::*;

    const KNOWN: Revision = Revision::new(4);

    fn sought(filter: &str) -> [FilterTerms; 1] {
        [FilterTerms::new(&TopicFilter::new(filter).unwrap())]
    }

    #[test]
    fn who_wants_little_is_shown_little() {
        let mut index = TopicIndex::default();
        let rare = [3, 500_000, 999_999];
        for number in 0..1_000_000 {
            let topic = match rare.contains(&number) {
                true => String::from("rare/x"),
                false => format!("meters/{}/power", number * 7 % 30_000),
            };
            index.add(Offset::new(number), KNOWN, &topic);
        }
        for filter in ["rare/x", "rare/#", "+/x"] {
            let (sought, mut at, mut parts) = (sought(filter), 0, 0);
            let mut found: Vec<u64> = Vec::new();
            while let Some(next) = index.find(Offset::new(at), KNOWN, &sought) {
                let next = next.start.get()..next.end.get().min(1_000_000);
                found.extend(rare.into_iter().filter(|it| next.contains(it)));
                parts += next.clone().count() / MOST_MESSAGES as usize;
                at = next.end;
                if at == 1_000_000 {
                    break;
                }
            }
            assert_eq!(found, rare, "{filter}");
            assert!(parts < index.parts.len() / 10, "{filter}: {parts} parts");
        }
        index.forget_before(Offset::new(900_000));
        assert!(index.parts[0].first.get() <= 900_000 && index.parts[1].first.get() > 900_000);
        let from = Offset::new(0);
        assert_eq!(index.find(from, KNOWN, &[]), None);
        // Somebody may have subscribed since.
        let found = index.find(from, Revision::new(3), &[]);
        assert_eq!(found.map(|it| it.start), Some(index.parts[0].first));
    }

    proptest! {
        #[test]
        fn nothing_is_left_out(
            topics in prop::collection::vec("[ab]{0,1}(/[ab]{0,1}){0,9}", 1..20),
            filter in "([ab]|\\+)(/([ab]|\\+)){0,9}(/#)?|#",
        ) {
            let mut index = TopicIndex::default();
            let filter = TopicFilter::new(filter).unwrap();
            let sought = [FilterTerms::new(&filter)];
            for (number, topic) in (1..).zip(&topics) {
                index.add(Offset::new(number), KNOWN, topic);
                let is_wanted = TopicName::new(topic.clone()).is_ok_and(|it| filter.matches(&it));
                if is_wanted {
                    let found = index.find(Offset::new(number), KNOWN, &sought);
                    let found = found.map(|found| found.start);
                    prop_assert_eq!(found, Some(Offset::new(number)));
                }
            }
        }
    }
}
