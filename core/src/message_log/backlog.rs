//! Measures the backlogs of many sessions and groups with one scan of a shard.

use std::time::Duration;

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{BacklogSpan, FetchedMessage, ShardBacklogs};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::SessionsSnapshot;
use quorate_model::topic::index::FilterIndex;
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use crate::message_log::filter_set::HASH_SEED;
use crate::message_log::shard::{Flow, Provenance};
use crate::message_log::{FilterSet, Shard};

/// How many sessions one scan should cover.
pub(crate) const READERS_PER_SCAN: usize = 1_024;
/// The number of filters, messages and matches to handle before other tasks may run.
const WORK_PER_YIELD: usize = 32_768;

/// One session's messages, in spans of equal length. The spans grow as needed to limit their
/// number, so a short backlog is exact and a long one is approximate.
#[derive(Clone, Debug)]
struct Spans {
    spans: Vec<BacklogSpan>,
    messages_per_span: u64,
}

impl Spans {
    const EMPTY: Self = Self {
        spans: Vec::new(),
        messages_per_span: 1,
    };

    /// Adds a message to the backlog. It counts once even if several filters match it.
    fn push(&mut self, message: BacklogSpan, max_spans: usize) {
        match self.spans.last_mut() {
            Some(last) if last.end == message.end => {}
            Some(last) if last.messages < self.messages_per_span => {
                *last = last.followed_by(message);
            }
            _ => {
                if self.spans.len() >= max_spans {
                    self.spans = self.spans.chunks(2).map(BacklogSpan::total).collect();
                    self.messages_per_span = self.messages_per_span.saturating_mul(2);
                }
                self.spans.push(message);
            }
        }
    }
}

/// The span that consists of `message` alone.
pub(super) fn span_of(provenance: Provenance, message: &FetchedMessage<'_>) -> BacklogSpan {
    BacklogSpan {
        end: message.offset.next(),
        time: message.time,
        messages: 1,
        bytes: (message.topic.len() + message.body.len()) as u64,
        stored_bytes: provenance.stored_bytes,
    }
}

/// Lists the unconsumed messages of `readers`. `revision` is that at which `sessions` was copied.
pub(crate) async fn measure(
    shard: &Shard,
    (sessions, revision): (&SessionsSnapshot, Revision),
    readers: &[ReaderId],
    max_spans: usize,
    time_limit: Option<Duration>,
) -> Result<ShardBacklogs, StoreError> {
    let deadline = time_limit.map(|limit| Instant::now() + limit);
    let stored = shard.retained();
    let mut index = FilterIndex::new(*HASH_SEED);
    let mut filters = Vec::new();
    let mut from = stored.end;
    for (reader_index, reader) in readers.iter().enumerate() {
        for (filter, position) in sessions.positions(reader, shard.number) {
            index
                .get_or_insert_filter_with(&filter, Vec::new)
                .push((reader_index, position));
            filters.push(filter);
            from = from.min(position.next);
            if filters.len() % WORK_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
    // The topic index cannot rule out any part of the shard for very many filters.
    let filters = (filters.len() < WORK_PER_YIELD).then(|| FilterSet::new(&filters));
    let mut backlogs = vec![Spans::EMPTY; readers.len()];
    let mut work = 0;
    let visit = |provenance, message: FetchedMessage<'_>| {
        if work >= WORK_PER_YIELD {
            work = 0;
            return if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                Flow::Stop
            } else {
                Flow::Retry
            };
        }
        work += 1 + message.body.len() / 1_024;
        let span = span_of(provenance, &message);
        index.for_each_match(message.topic, |positions| {
            work += positions.len();
            for (reader_index, position) in positions {
                if position.needs(message.offset, message.view_revision) {
                    backlogs[*reader_index].push(span, max_spans.max(2));
                }
            }
        });
        Flow::Continue
    };
    let reached: Offset = shard
        .walk(from..stored.end, revision, filters.as_ref(), visit)
        .await?;
    Ok(ShardBacklogs {
        start: stored.start,
        end: stored.end,
        sessions: backlogs.into_iter().map(|backlog| backlog.spans).collect(),
        is_complete: reached >= stored.end,
        largest: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_bounded_and_lose_no_message() {
        let mut spans = Spans::EMPTY;
        for offset in (1..=1_000).flat_map(|offset| [offset, offset]) {
            let end = Offset::new(offset);
            spans.push(
                BacklogSpan {
                    end,
                    messages: 1,
                    ..BacklogSpan::default()
                },
                8,
            );
            assert!(spans.spans.len() <= 8);
            assert_eq!(BacklogSpan::total(&spans.spans).messages, offset);
        }
        assert!(spans.spans.iter().all(|span| span.messages <= 128));
    }
}
