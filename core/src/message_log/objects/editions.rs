//! Decides which earlier editions of the sinks' settings no message needs any longer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::Selection;
use quorate_model::object::{CatalogCommand, ObjectSpec, ShardCatalog};

use super::snapshot::ObjectSnapshot;
use crate::message_log::index::IndexError;

/// Longer than a node with a lease can miss an edit, and than a backup waits between fixing the
/// object shard and the catalog.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_secs(20);

/// What one review leaves for the next. A new leader starts anew, which only delays the pruning.
#[derive(Debug, Default)]
pub(super) struct Review(BTreeMap<ObjectId, Findings>);

/// By the number of the edition.
type Findings = BTreeMap<u64, Finding>;

/// The offset is the edition's *horizon*: the end of the shard once all nodes knew of the edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    New,
    Needed(Offset),
    Unneeded(Offset),
}

impl Review {
    pub(super) fn next(
        mut self,
        catalog: &ShardCatalog,
        snapshot: &ObjectSnapshot,
    ) -> Result<(Self, Vec<CatalogCommand>), IndexError> {
        let mut next = Self::default();
        let mut commands = Vec::new();
        for sink in catalog.connectors() {
            let id = sink.id;
            // Until it has moved to its start, a sink that reads a stream seems to need nothing.
            if let Some(input) = sink.spec.input()
                && !snapshot.tables.is_attached(id, input.rewinds)
            {
                continue;
            }
            let holds = |selection, offsets: Range<Offset>| {
                let first = snapshot.first_selected(id, selection, offsets.start)?;
                Ok(first.is_some_and(|first| first < offsets.end))
            };
            let shard_end = snapshot.end(&snapshot.progress(id)).offset;
            let previous = self.0.remove(&id).unwrap_or_default();
            let (findings, numbers) = review(
                (&sink.spec, id.partition_number()),
                &previous,
                shard_end,
                holds,
            )?;
            next.0.insert(id, findings);
            if !numbers.is_empty() {
                commands.push(CatalogCommand::PruneEditions { id, numbers });
            }
        }
        Ok((next, commands))
    }
}

/// Also returns the editions that have been unneeded twice in a row.
fn review(
    (spec, partition): (&ObjectSpec, u8),
    previous: &Findings,
    shard_end: Offset,
    holds: impl Fn(Selection, Range<Offset>) -> Result<bool, IndexError>,
) -> Result<(Findings, Vec<u64>), IndexError> {
    let editions = spec.earlier_editions().iter();
    let editions = editions.filter_map(|edition| Some((edition, edition.end_in(partition)?)));
    let editions = Vec::from_iter(editions);
    let mut findings = Findings::new();
    let mut pruned = Vec::new();
    // The offsets of an unneeded edition fall to its successor.
    let mut start = Offset::default();
    for (index, &(edition, end)) in editions.iter().enumerate() {
        let before = previous.get(&edition.number).copied();
        let horizon = match before {
            Some(Finding::Needed(horizon) | Finding::Unneeded(horizon)) => horizon,
            // A deposed leader may lack some of the edition's messages.
            Some(Finding::New) if shard_end >= end => shard_end,
            Some(Finding::New) | None => {
                findings.insert(edition.number, Finding::New);
                continue;
            }
        };
        let successor = editions.get(index + 1);
        let next_topics = successor.map_or(&spec.topics, |(next, _)| &next.topics);
        let is_covered = |topic| next_topics.iter().any(|next| next.covers(topic));
        // Without topics, a sink selects all of its stream.
        let is_superseded = next_topics.is_empty()
            || (!edition.topics.is_empty() && edition.topics.iter().all(is_covered));
        let is_needed = if is_superseded {
            // The successor serves its dead letters, and whatever was appended late.
            holds(Selection::Waiting, start..end)?
        } else {
            holds(Selection::Waiting, start..horizon)?
                || holds(Selection::DeadLetters, start..horizon)?
        };
        if is_needed {
            findings.insert(edition.number, Finding::Needed(horizon));
            start = end;
            continue;
        }
        findings.insert(edition.number, Finding::Unneeded(horizon));
        if matches!(before, Some(Finding::Unneeded(_))) {
            pruned.push(edition.number);
        }
    }
    Ok((findings, pruned))
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{Edition, ObjectKind};
    use quorate_model::topic::filter::TopicFilter;

    use quorate_model::object::PartitionOffset;

    use super::*;

    /// Editions 0 and 1 are for the topic `a`, and end at 10 and 20. The current one is for `b`.
    fn pruned(shard_end: u64, held: (Selection, u64)) -> Vec<u64> {
        let topics = |topic: &str| vec![TopicFilter::new(topic).unwrap()];
        let mut spec = ObjectSpec::new(ObjectKind::Sink, topics("b"));
        for number in 0..2 {
            spec.sink_mut().unwrap().earlier.push(Edition {
                number,
                ends: vec![PartitionOffset {
                    number: 0,
                    offset: Offset::new(10 * (number + 1)),
                }],
                topics: topics("a"),
                ..Edition::default()
            });
        }
        let holds = |selection, offsets: Range<Offset>| {
            Ok(selection == held.0 && offsets.contains(&Offset::new(held.1)))
        };
        let mut findings = Findings::new();
        let mut pruned = Vec::new();
        for _ in 0..3 {
            assert!(pruned.is_empty(), "an edition was pruned early");
            (findings, pruned) =
                review((&spec, 0), &findings, Offset::new(shard_end), holds).unwrap();
        }
        pruned
    }

    #[test]
    fn edition_is_pruned_only_when_no_message_can_need_it() {
        assert_eq!(pruned(30, (Selection::Waiting, 30)), [0, 1]);
        assert_eq!(pruned(30, (Selection::Waiting, 9)), [1]);
        assert_eq!(pruned(30, (Selection::Waiting, 10)), [0]);
        assert_eq!(pruned(30, (Selection::Waiting, 29)), [0], "a late append");
        assert_eq!(pruned(30, (Selection::DeadLetters, 9)), [0]);
        assert_eq!(
            pruned(19, (Selection::Waiting, 30)),
            [0],
            "a deposed leader"
        );
    }
}
