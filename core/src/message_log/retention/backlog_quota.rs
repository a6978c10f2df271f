//! Drops the oldest messages of sessions that exceed a quota, by advancing their cursors.
//!
//! A session or group may fill at most half of a shard, so that it cannot block the publishers of
//! all others. An offline session is also subject to `sessions.max_backlog_messages` and
//! `sessions.max_backlog_bytes`, which count all shards. These two are enforced by the leader of
//! the shard that holds the largest part of the backlog.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_conf::{ByteSize, SessionsConfig};
use quorate_model::ids::Offset;
use quorate_model::message_log::{BacklogQuery, BacklogSpan, ShardBacklogs};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::SessionsSnapshot;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;

use crate::message_log::Shard;
use crate::message_log::backlog::{self, READERS_PER_SCAN};
use crate::message_log::retention::error::RetentionError;
use crate::message_log::server::LogServer;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// No further scan starts after this time. The next round continues with the remaining sessions.
const ROUND_TIME_LIMIT: Duration = Duration::from_secs(2);
const REMOTE_SCAN_TIME_LIMIT_MS: u64 = 10_000;
/// The spans of all sessions in one scan. A backlog with more messages than its part of these stays
/// above its quota by less than one span.
const SPANS_PER_SCAN: usize = 1 << 17;
/// Limits the size of a query and of a command, because names can be long.
const MAX_NAME_BYTES: usize = 256 * 1024;
const SUBSCRIBERS_PER_YIELD: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quota {
    messages: u64,
    bytes: u64,
    stored_bytes: u64,
}

impl Quota {
    const NONE: Self = Self {
        messages: u64::MAX,
        bytes: u64::MAX,
        stored_bytes: u64::MAX,
    };

    /// The quota of offline sessions, if one is configured.
    pub(super) fn offline(config: &SessionsConfig) -> Option<Self> {
        let quota = Self {
            messages: config.max_backlog_messages.map_or(u64::MAX, u64::from),
            bytes: config.max_backlog_bytes.map_or(u64::MAX, ByteSize::bytes),
            ..Self::NONE
        };
        (quota != Self::NONE).then_some(quota)
    }

    /// One shard's equal part of the quota. A backlog that exceeds the whole quota exceeds this
    /// part in at least one shard.
    fn divided_by(self, shards: u8) -> Self {
        let messages = self.messages / u64::from(shards);
        let bytes = self.bytes / u64::from(shards);
        Self {
            messages,
            bytes,
            ..self
        }
    }

    const fn is_exceeded_by(self, backlog: BacklogSpan) -> bool {
        backlog.messages > self.messages
            || backlog.bytes > self.bytes
            || backlog.stored_bytes > self.stored_bytes
    }

    /// Chooses the oldest spans to drop from `backlog`, which is indexed by shard. Returns their
    /// sum for each shard. Never drops a message that the quota has room for.
    fn excess(self, backlog: &[&[BacklogSpan]]) -> Vec<BacklogSpan> {
        let mut remaining = BacklogSpan::total(backlog.iter().copied().flatten());
        let mut heads = backlog.to_vec();
        let mut dropped = vec![BacklogSpan::default(); backlog.len()];
        while self.is_exceeded_by(remaining) {
            let firsts = heads.iter().enumerate();
            let firsts = firsts.filter_map(|(shard, spans)| Some((shard, *spans.first()?)));
            let Some((shard, span)) = firsts.min_by_key(|(_, span)| span.time) else {
                break;
            };
            remaining.messages -= span.messages;
            remaining.bytes -= span.bytes;
            remaining.stored_bytes -= span.stored_bytes;
            if span.messages > 1 && !self.is_exceeded_by(remaining) {
                break;
            }
            dropped[shard] = dropped[shard].followed_by(span);
            heads[shard] = &heads[shard][1..];
        }
        dropped
    }

    /// The shard with the largest part of whatever exceeds the quota.
    fn enforcing_shard(self, backlog: &[&[BacklogSpan]]) -> Option<usize> {
        let totals: Vec<_> = backlog.iter().copied().map(BacklogSpan::total).collect();
        let has_too_many = BacklogSpan::total(&totals).messages > self.messages;
        let size = |total: &BacklogSpan| {
            if has_too_many {
                total.messages
            } else {
                total.bytes
            }
        };
        (0..totals.len()).max_by_key(|shard| size(&totals[*shard]))
    }
}

/// The messages that one round has dropped.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    pub(super) messages: u64,
    pub(super) sessions: usize,
    pub(super) example: Option<ReaderId>,
}

/// Finds the sessions that exceed a backlog quota in one shard, and drops their oldest messages.
pub(super) struct Enforcer<'a> {
    pub(super) log: &'a LogServer,
    pub(super) shard: &'a Shard,
    pub(super) shard_count: u8,
    /// The shard's part of `sessions.max_log_bytes`.
    pub(super) capacity: u64,
    pub(super) sessions: &'a SessionsSnapshot,
}

impl Enforcer<'_> {
    /// `live` is the total of the shard's needed messages, and `filters` is that of each filter.
    /// `resume_at` carries the next reader to examine over to the next round.
    pub(super) async fn run(
        &self,
        live: BacklogSpan,
        filters: &[(&TopicFilter, BacklogSpan)],
        resume_at: &mut Option<ReaderId>,
        dropped: &mut Dropped,
    ) -> Result<(), RetentionError> {
        let per_shard = Quota {
            stored_bytes: self.capacity / 2,
            ..Quota::NONE
        };
        let offline = Quota::offline(&self.log.peers.core().config().sessions());
        let offline_part = offline.unwrap_or(Quota::NONE).divided_by(self.shard_count);
        if !per_shard.is_exceeded_by(live) && !offline_part.is_exceeded_by(live) {
            return Ok(());
        }
        let previous = resume_at.take();
        let mut bounds = self.upper_bounds(filters).await;
        if let Some(previous) = &previous {
            bounds = bounds.split_off(previous);
        }
        let mut bounds = bounds.into_iter();
        let deadline = Instant::now() + ROUND_TIME_LIMIT;
        while bounds.len() > 0 {
            let mut readers = Vec::new();
            let mut bytes = 0;
            while readers.len() < READERS_PER_SCAN
                && bytes < MAX_NAME_BYTES
                && let Some((reader, bound)) = bounds.next()
            {
                let may_exceed_offline_quota =
                    offline_part.is_exceeded_by(bound) && self.sessions.is_offline(&reader);
                if per_shard.is_exceeded_by(bound) || may_exceed_offline_quota {
                    bytes += reader.name().len();
                    readers.push(reader);
                }
            }
            if !readers.is_empty() {
                self.enforce(&readers, per_shard, offline, dropped).await?;
            }
            if Instant::now() >= deadline {
                *resume_at = bounds.next().map(|(reader, _)| reader);
                break;
            }
        }
        Ok(())
    }

    /// For each session that may have a backlog, the sum of the backlogs of its filters.
    async fn upper_bounds(
        &self,
        filters: &[(&TopicFilter, BacklogSpan)],
    ) -> BTreeMap<ReaderId, BacklogSpan> {
        let mut bounds = BTreeMap::<_, BacklogSpan>::new();
        let mut visited = 0;
        for (filter, backlog) in filters {
            for (reader, position) in self.sessions.readers(filter, self.shard.number) {
                if position.next < backlog.end {
                    let bound = bounds.entry(reader).or_default();
                    *bound = bound.followed_by(*backlog);
                }
                visited += 1;
                if visited % SUBSCRIBERS_PER_YIELD == 0 {
                    tokio::task::yield_now().await;
                }
            }
        }
        bounds
    }

    async fn enforce(
        &self,
        readers: &[ReaderId],
        per_shard: Quota,
        offline: Option<Quota>,
        dropped: &mut Dropped,
    ) -> Result<(), RetentionError> {
        // Another shard on this core could otherwise drop, and count, the same messages.
        let _turn = self.log.shards.quota_lock.lock().await;
        let own = usize::from(self.shard.number);
        let measurements = (0..self.shard_count).map(|shard| self.measure(shard, readers, offline));
        let shards = try_join_all(measurements).await?;
        let mut advances = BTreeMap::<u8, (Vec<(ReaderId, Offset)>, u64)>::new();
        for (index, reader) in readers.iter().enumerate() {
            let backlog = shards.iter().map(|shard| shard.sessions.get(index));
            let backlog: Vec<&[BacklogSpan]> = backlog
                .map(|spans| spans.map_or(&[][..], Vec::as_slice))
                .collect();
            let quota = offline.filter(|quota| {
                self.sessions.is_offline(reader) && quota.enforcing_shard(&backlog) == Some(own)
            });
            let mut excess = quota.unwrap_or(Quota::NONE).excess(&backlog);
            let over_half = per_shard.excess(&backlog[own..=own])[0];
            if over_half.end > excess[own].end {
                excess[own] = over_half;
            }
            for (shard, span) in (0..).zip(&excess).filter(|(_, span)| span.messages > 0) {
                let (cursors, messages) = advances.entry(shard).or_default();
                cursors.push((reader.clone(), span.end));
                *messages += span.messages;
            }
            if excess.iter().any(|span| span.messages > 0) {
                dropped.sessions += 1;
                dropped.example.get_or_insert_with(|| reader.clone());
            }
        }
        // Leadership may have moved during the scans. The new leader drops the same messages, so
        // continuing here would count them twice.
        if self.shard.replica.leader_term().is_none() {
            return Err(RetentionError::NotLeader);
        }
        for (shard, (cursors, messages)) in advances {
            let command = Command::AdvanceCursors {
                shard,
                readers: cursors,
                drops_messages: true,
            };
            let commit = self.log.peers.core().propose_many(vec![command]);
            tokio::time::timeout(COMMIT_TIMEOUT, commit).await??;
            dropped.messages += messages;
        }
        Ok(())
    }

    /// The other shards matter only to the quota of offline sessions. One that cannot be reached
    /// counts as empty, so that the limit in this shard is still enforced.
    async fn measure(
        &self,
        shard: u8,
        readers: &[ReaderId],
        offline: Option<Quota>,
    ) -> Result<ShardBacklogs, RetentionError> {
        let max_spans = SPANS_PER_SCAN / readers.len();
        let latest = self
            .log
            .peers
            .core()
            .read_stale(|state| state.sessions_snapshot());
        if shard == self.shard.number {
            let sessions = (&latest.value, latest.revision);
            let scan = backlog::measure(self.shard, sessions, readers, max_spans, None);
            return Ok(scan.await?);
        }
        if offline.is_none() {
            return Ok(ShardBacklogs::default());
        }
        let query = BacklogQuery {
            shard,
            min_revision: latest.revision,
            readers: readers.to_vec(),
            max_spans: max_spans as u32,
            time_limit_ms: REMOTE_SCAN_TIME_LIMIT_MS,
        };
        Ok(self.log.backlogs(query).await.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Timestamp;

    use super::*;

    /// Consecutive spans, each given by its time and its number of ten-byte messages.
    fn spans(spans: &[(u64, u64)]) -> Vec<BacklogSpan> {
        let mut end = 0;
        let span = |&(time, messages): &(u64, u64)| {
            end += messages;
            let end = Offset::new(end);
            let time = Timestamp::new(time);
            let bytes = 10 * messages;
            BacklogSpan {
                end,
                time,
                messages,
                bytes,
                stored_bytes: bytes,
            }
        };
        spans.iter().map(span).collect()
    }

    fn dropped(quota: Quota, backlog: &[&[BacklogSpan]]) -> Vec<u64> {
        quota
            .excess(backlog)
            .iter()
            .map(|span| span.end.get())
            .collect()
    }

    #[test]
    fn the_oldest_messages_of_all_shards_are_dropped() {
        let first = spans(&[(1, 1), (4, 1), (5, 1)]);
        let second = spans(&[(2, 1), (3, 1)]);
        let backlog = [&first[..], &second];
        let messages = |messages| Quota {
            messages,
            ..Quota::NONE
        };
        assert_eq!(dropped(messages(5), &backlog), [0, 0]);
        assert_eq!(dropped(messages(3), &backlog), [1, 1]);
        assert_eq!(dropped(messages(1), &backlog), [2, 2]);
        assert_eq!(
            dropped(
                Quota {
                    bytes: 25,
                    ..Quota::NONE
                },
                &backlog
            ),
            [1, 2]
        );
        assert_eq!(messages(1).enforcing_shard(&backlog), Some(0));
    }

    #[test]
    fn a_span_that_partly_fits_the_quota_is_kept() {
        let backlog = spans(&[(1, 4), (2, 4), (3, 4)]);
        assert_eq!(
            dropped(
                Quota {
                    messages: 6,
                    ..Quota::NONE
                },
                &[&backlog]
            ),
            [4]
        );
    }
}
