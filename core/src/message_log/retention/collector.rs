//! The shard leader's garbage collector. It removes only messages that no session needs, or that
//! have expired.
//!
//! 1. Every second it *trims* the shard up to the oldest message that is needed.
//! 2. When the shard has grown, it *surveys* the remainder to learn how much is needed, and by
//!    which filters. Sessions that exceed a quota then lose their oldest messages.
//! 3. If most of the shard is garbage, it *compacts* it: the needed messages are appended again,
//!    so that the entries in which they were can be purged.
//! 4. If the needed messages fill the shard, it raises an alarm, and brokers refuse publishes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use quorate_conf::HumanDuration;
use quorate_model::ids::{NodeId, Offset, Revision, SessionId, Timestamp};
use quorate_model::message_log::{
    BacklogSpan, Compaction, FetchedMessage, LogAlarm, MessageBatchWriter, Record, ShardCommand,
    ShardState,
};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::command::Command;
use quorate_model::state::{ClusterState, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;

use crate::config::millis;
use crate::leader_task::leader_task;
use crate::message_log::Shard;
use crate::message_log::backlog::{self, READERS_PER_SCAN, span_of};
use crate::message_log::retention::backlog_quota::{Dropped, Enforcer, Quota};
use crate::message_log::retention::backpressure::{min_garbage_bytes, shard_capacity};
use crate::message_log::retention::error::RetentionError;
use crate::message_log::retention::liveness::Liveness;
use crate::message_log::server::LogServer;
use crate::message_log::shard::{Flow, Provenance};
use crate::message_log::topic_index::MAX_BLOCK_MESSAGES;

const INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the time spent counting the backlogs of expired sessions, because trimming waits for it.
const EXPIRY_COUNT_TIME_LIMIT: Duration = Duration::from_secs(1);
/// A message is kept this long beyond its Message Expiry Interval, because a broker's
/// estimate of cluster time can be behind.
const MESSAGE_EXPIRY_GRACE_MS: u64 = 60_000;
/// A run is closed once it holds this much, or has replaced `MAX_REPLACED_BYTES`.
const RUN_BYTES: usize = 256 * 1024;
const MAX_REPLACED_BYTES: u64 = 16 << 20;
/// Unless the shard has grown, the pause after a survey is this many times its duration.
const SURVEY_PAUSE_FACTOR: u32 = 200;
/// The same while a quota depends on the next survey.
const QUOTA_SURVEY_PAUSE_FACTOR: u32 = 10;
/// The same while the shard is full, or may have become full.
const ALARM_SURVEY_PAUSE_FACTOR: u32 = 1;
/// Bounds the size of a trim command. Any further ended sessions go into a later one.
const MAX_ENDED_SESSIONS: usize = 100_000;
const SESSIONS_PER_YIELD: usize = 16_384;
/// Bounds the search for the sessions with the largest backlogs.
const MAX_RANKED_SUBSCRIBERS: usize = 4_096;

/// Collects the shard's garbage while this node leads it.
pub(crate) async fn run(log: Arc<LogServer>, shard: Shard) {
    if log.peers.core().config().trims_message_log {
        let step = |mut collector: Collector| async {
            if let Err(error) = collector.step(&log, &shard).await {
                tracing::debug!(shard = shard.number, %error, "retention failed; will retry");
            }
            collector
        };
        leader_task(&shard.replica, INTERVAL, step).await;
    }
}

#[derive(Default)]
struct Collector {
    /// The sessions of the previous step, whose messages the shard still has.
    previous: Option<SessionsSnapshot>,
    /// The shard's end and `total_bytes` at the previous step. The newer messages are left alone,
    /// because even sessions that keep up have not committed their progress through them.
    horizon: (Offset, u64),
    last_survey: Option<Survey>,
    quota_resumes_at: Option<ReaderId>,
    /// When each kind of drop was last logged.
    warned: [Option<Instant>; 3],
}

#[derive(Clone, Copy, Debug)]
struct Survey {
    finished: Instant,
    duration: Duration,
    /// The end of the surveyed messages, and the revision of the sessions.
    inputs: (Offset, Revision),
    /// The size of the needed messages, and of all surveyed ones that remain after any compaction.
    live_bytes: u64,
    shard_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
enum DropCause {
    SessionExpiry,
    MessageExpiry,
    Quota,
}

/// What one step knows about the shard and the cluster.
#[derive(Clone)]
struct Step<'a> {
    log: &'a LogServer,
    shard: &'a Shard,
    state: ShardState,
    sessions: SessionsSnapshot,
    revision: Revision,
    members: BTreeSet<NodeId>,
    shard_count: u8,
    /// The shard's part of `sessions.max_log_bytes`.
    capacity: u64,
    max_age: Option<Duration>,
    is_alarm_raised: bool,
    horizon: Offset,
    /// The shard's `total_bytes` at the horizon.
    horizon_bytes: u64,
    /// By the clock that timestamps the shard's entries.
    now: Timestamp,
}

impl Collector {
    async fn step(&mut self, log: &LogServer, shard: &Shard) -> Result<(), RetentionError> {
        let state = shard.state();
        let total_bytes = shard.total_bytes();
        let (horizon, horizon_bytes) =
            std::mem::replace(&mut self.horizon, (state.next_offset(), total_bytes));
        let core = log.peers.core();
        let alarm = LogAlarm::FullShard(shard.number);
        let is_idle = |cluster: &ClusterState| {
            state.trim_offset() == state.next_offset()
                && state.publishers().next().is_none()
                && state
                    .nodes()
                    .all(|node| cluster.view().member(node).is_some())
                && !cluster.view().has_alarm(alarm)
        };
        let idle = core.read_local(|cluster| is_idle(cluster).then(|| cluster.sessions_snapshot()));
        if idle.is_some() {
            self.previous = idle;
            return Ok(());
        }
        // Read linearizably, and only after copying `state`, so that the result includes every
        // subscription that may need one of its messages.
        let read = core.read_with_timeout(READ_TIMEOUT, |cluster| {
            let view = cluster.view();
            let layout = cluster.view().log_layout()?;
            if !core.config().has_current_limits(view) {
                return None;
            }
            Some(Step {
                max_age: core
                    .config()
                    .sessions()
                    .max_message_age
                    .map(HumanDuration::get),
                log,
                shard,
                state,
                sessions: cluster.sessions_snapshot(),
                revision: cluster.revision(),
                members: view.members().map(|member| member.id).collect(),
                shard_count: layout.shard_count(),
                capacity: shard_capacity(core.config(), layout),
                is_alarm_raised: view.has_alarm(alarm),
                horizon,
                horizon_bytes,
                now: Timestamp::default(),
            })
        });
        let Some(mut step) = read.await?.value else {
            return Ok(());
        };
        step.now = shard.replica.entry_time();
        if let Some(previous) = self.previous.replace(step.sessions.clone()) {
            let dropped = step.count_expired_backlogs(&previous).await?;
            self.report(&step, DropCause::SessionExpiry, &dropped);
        }
        let mut liveness = Liveness::new(&step.sessions, shard.number);
        let dropped = step.trim(&mut liveness).await?;
        self.report(&step, DropCause::MessageExpiry, &dropped);
        if self.is_survey_due(&step) {
            self.survey(&step, &mut liveness).await?;
        }
        Ok(())
    }

    fn is_survey_due(&self, step: &Step<'_>) -> bool {
        let Some(last) = self.last_survey else {
            return true;
        };
        let bytes = step.old_bytes();
        let has_grown = bytes >= 2 * last.shard_bytes + step.min_garbage_bytes()
            || bytes >= (step.capacity / 2).max(last.shard_bytes + step.capacity / 16);
        let max_live_bytes = last.live_bytes + bytes.saturating_sub(last.shard_bytes);
        let may_be_full = step.is_alarm_raised || max_live_bytes >= step.alarm_threshold();
        let is_urgent = may_be_full
            || self.quota_resumes_at.is_some()
            || last.live_bytes > step.capacity / 2
            || Quota::offline(&step.log.peers.core().config().sessions()).is_some();
        let factor = if may_be_full {
            ALARM_SURVEY_PAUSE_FACTOR
        } else if is_urgent {
            QUOTA_SURVEY_PAUSE_FACTOR
        } else {
            SURVEY_PAUSE_FACTOR
        };
        let may_differ = is_urgent || last.inputs != (step.horizon, step.revision);
        has_grown || may_differ && last.finished.elapsed() >= last.duration * factor
    }

    async fn survey(
        &mut self,
        step: &Step<'_>,
        liveness: &mut Liveness<'_>,
    ) -> Result<(), RetentionError> {
        let started = Instant::now();
        let live = step.measure_live(liveness).await?;
        let mut filters = liveness.backlogs();
        *step.shard.largest_backlogs.lock() = step.largest_backlogs(&mut filters);
        step.forget_ended_publishers().await?;
        let enforcer = Enforcer {
            log: step.log,
            shard: step.shard,
            shard_count: step.shard_count,
            capacity: step.capacity,
            sessions: &step.sessions,
        };
        let mut dropped = Dropped::default();
        let enforced = enforcer.run(live, &filters, &mut self.quota_resumes_at, &mut dropped);
        let result = enforced.await;
        self.report(step, DropCause::Quota, &dropped);
        result?;
        if dropped.messages == 0 {
            return self
                .finish_survey(step, liveness, live.stored_bytes, started)
                .await;
        }
        // The dropped messages are garbage now, unless other sessions need them too.
        let step = &step.with_latest_sessions();
        let liveness = &mut Liveness::new(&step.sessions, step.shard.number);
        let live = step.measure_live(liveness).await?;
        self.finish_survey(step, liveness, live.stored_bytes, started)
            .await
    }

    /// Compacts the shard if that is worthwhile, and raises or clears its alarm.
    async fn finish_survey(
        &mut self,
        step: &Step<'_>,
        liveness: &mut Liveness<'_>,
        live_bytes: u64,
        started: Instant,
    ) -> Result<(), RetentionError> {
        let duration = started.elapsed();
        let mut shard_bytes = step.old_bytes();
        let garbage = shard_bytes.saturating_sub(live_bytes);
        if garbage >= step.min_garbage_bytes()
            && is_worth_compacting(live_bytes, garbage, step.capacity)
        {
            let dropped = step.compact(liveness, live_bytes).await?;
            self.report(step, DropCause::MessageExpiry, &dropped);
            shard_bytes = live_bytes;
        }
        self.last_survey = Some(Survey {
            finished: Instant::now(),
            duration,
            inputs: (step.horizon, step.revision),
            live_bytes,
            shard_bytes,
        });
        step.set_alarm(live_bytes >= step.alarm_threshold()).await
    }

    fn report(&mut self, step: &Step<'_>, cause: DropCause, dropped: &Dropped) {
        step.log.shards.record_dropped(dropped.messages);
        let warned = &mut self.warned[cause as usize];
        if dropped.messages == 0 || warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *warned = Some(Instant::now());
        let text = match cause {
            DropCause::SessionExpiry => "sessions expired; dropping their backlogs",
            DropCause::MessageExpiry => {
                "undelivered messages expired (Message Expiry Interval or \
                 sessions.max_message_age); dropping them"
            }
            DropCause::Quota => {
                "backlog quota reached (sessions.max_backlog_messages, \
                 sessions.max_backlog_bytes or half of a shard); dropping the oldest messages"
            }
        };
        tracing::warn!(
            shard = step.shard.number,
            messages = dropped.messages,
            sessions = (dropped.sessions > 0).then_some(dropped.sessions),
            client = dropped.example.as_ref().map(ReaderId::name),
            "{text}"
        );
    }
}

/// Copying at most as much as it frees bounds the cost per appended byte. Near its capacity, a
/// shard accepts a higher cost.
fn is_worth_compacting(live_bytes: u64, garbage_bytes: u64, capacity: u64) -> bool {
    let is_nearly_full = live_bytes + garbage_bytes >= capacity / 8 * 7;
    garbage_bytes >= live_bytes || is_nearly_full && garbage_bytes >= capacity / 8
}

impl Step<'_> {
    fn with_latest_sessions(&self) -> Self {
        let core = self.log.peers.core();
        let latest = core.read_stale(ClusterState::sessions_snapshot);
        Self {
            sessions: latest.value,
            revision: latest.revision,
            ..self.clone()
        }
    }

    /// The size of the needed messages from which the shard counts as full, with hysteresis.
    const fn alarm_threshold(&self) -> u64 {
        if self.is_alarm_raised {
            self.capacity / 4 * 3
        } else {
            self.capacity / 8 * 7
        }
    }

    /// The size of the entries before the horizon.
    fn old_bytes(&self) -> u64 {
        let retained = self.shard.retained_bytes();
        retained.saturating_sub(self.shard.total_bytes().saturating_sub(self.horizon_bytes))
    }

    fn min_garbage_bytes(&self) -> u64 {
        min_garbage_bytes(self.log.peers.core().config())
    }

    fn has_expired(&self, message: &FetchedMessage<'_>) -> bool {
        let expires = Record::decode(message.body).and_then(|record| record.expires);
        self.max_age
            .is_some_and(|age| message.time < self.now.minus_millis(millis(age)))
            || expires.is_some_and(|time| time < self.now.minus_millis(MESSAGE_EXPIRY_GRACE_MS))
    }

    async fn commit(&self, command: ShardCommand) -> Result<(), RetentionError> {
        let write = self.log.write(self.shard.number, vec![command]);
        tokio::time::timeout(COMMIT_TIMEOUT, write).await??;
        Ok(())
    }

    /// Counts the backlogs of the sessions that have expired since `previous`.
    async fn count_expired_backlogs(
        &self,
        previous: &SessionsSnapshot,
    ) -> Result<Dropped, RetentionError> {
        // A session's owner deletes it by its own clock, which may be slightly earlier.
        let expired = previous.expired(&self.sessions, self.now.plus_millis(2 * millis(INTERVAL)));
        let mut dropped = Dropped::default();
        let deadline = Instant::now() + EXPIRY_COUNT_TIME_LIMIT;
        for readers in expired.chunks(16 * READERS_PER_SCAN) {
            let time_left = Some(deadline.saturating_duration_since(Instant::now()));
            let scan =
                backlog::measure(self.shard, (previous, self.revision), readers, 2, time_left);
            let backlogs = scan.await?.sessions;
            for (reader, spans) in readers.iter().zip(backlogs).filter(|(_, s)| !s.is_empty()) {
                dropped.messages += BacklogSpan::total(&spans).messages;
                dropped.sessions += 1;
                dropped.example.get_or_insert_with(|| reader.clone());
            }
        }
        Ok(dropped)
    }

    /// Trims the shard up to its oldest needed message. Returns the needed ones that had expired.
    async fn trim(&self, liveness: &mut Liveness<'_>) -> Result<Dropped, RetentionError> {
        let stored = self.state.trim_offset()..self.state.next_offset();
        let mut dropped = Dropped::default();
        let visit = |_, message: FetchedMessage<'_>| match liveness.is_needed(&message) {
            Poll::Pending => Flow::Retry,
            Poll::Ready(true) if !self.has_expired(&message) => Flow::Stop,
            Poll::Ready(is_needed) => {
                dropped.messages += u64::from(is_needed);
                Flow::Continue
            }
        };
        let before = self
            .shard
            .walk(stored.clone(), self.revision, None, visit)
            .await?;
        let removed_nodes = self
            .state
            .nodes()
            .filter(|node| !self.members.contains(node));
        let removed_nodes: Vec<NodeId> = removed_nodes.collect();
        if before > stored.start || !removed_nodes.is_empty() {
            let ended_sessions = Vec::new();
            self.commit(ShardCommand::Trim {
                before,
                removed_nodes,
                ended_sessions,
            })
            .await?;
        }
        Ok(dropped)
    }

    /// Sums the needed messages before the horizon, and records them in `liveness`.
    async fn measure_live(
        &self,
        liveness: &mut Liveness<'_>,
    ) -> Result<BacklogSpan, RetentionError> {
        let mut live = BacklogSpan::default();
        let visit = |provenance, message: FetchedMessage<'_>| {
            let Poll::Ready(is_needed) = liveness.is_needed(&message) else {
                return Flow::Retry;
            };
            if is_needed && !self.has_expired(&message) {
                let span = span_of(provenance, &message);
                liveness.record(&message, span);
                live = live.followed_by(span);
            }
            Flow::Continue
        };
        let old = self.shard.trim_offset()..self.horizon;
        self.shard.walk(old, self.revision, None, visit).await?;
        Ok(live)
    }

    fn largest_backlogs(&self, filters: &mut [(&TopicFilter, BacklogSpan)]) -> Vec<ReaderId> {
        filters.sort_by_key(|(_, backlog)| Reverse(backlog.messages));
        let readers = filters.iter().flat_map(|(filter, backlog)| {
            let readers = self.sessions.readers(filter, self.shard.number);
            readers.map(|(reader, position)| (position.next < backlog.end).then_some(reader))
        });
        let lagging = readers.take(MAX_RANKED_SUBSCRIBERS).flatten();
        lagging.take(READERS_PER_SCAN / 4).collect()
    }

    /// Drops the QoS 2 deduplication state of sessions that no longer exist.
    async fn forget_ended_publishers(&self) -> Result<(), RetentionError> {
        let mut ended: BTreeSet<SessionId> = self.state.publishers().collect();
        for (index, session) in self.sessions.ids().enumerate() {
            ended.remove(&session);
            if ended.is_empty() {
                break;
            }
            if index % SESSIONS_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
        }
        if ended.is_empty() {
            return Ok(());
        }
        let trim = ShardCommand::Trim {
            before: Offset::default(),
            removed_nodes: Vec::new(),
            ended_sessions: ended.into_iter().take(MAX_ENDED_SESSIONS).collect(),
        };
        self.commit(trim).await
    }

    /// Rewrites the needed messages of the oldest entries, until the garbage is gone. The space is
    /// freed as it goes. Returns the needed messages that had expired.
    async fn compact(
        &self,
        liveness: &mut Liveness<'_>,
        mut live_bytes: u64,
    ) -> Result<Dropped, RetentionError> {
        let mut dropped = Dropped::default();
        while self.old_bytes() > live_bytes + self.min_garbage_bytes() / 2
            && self.shard.replica.leader_term().is_some()
            && let Some((entry, from)) = self.shard.oldest_entry()
            && entry <= self.state.last_applied()
            && from < self.horizon
        {
            let mut kept = MessageBatchWriter::default();
            let mut replaced_bytes = 0;
            let mut expired = 0;
            let visit = |provenance: Provenance, message: FetchedMessage<'_>| {
                if kept.len() >= RUN_BYTES
                    || kept.count() >= MAX_BLOCK_MESSAGES as usize
                    || replaced_bytes >= MAX_REPLACED_BYTES
                {
                    return Flow::Stop;
                }
                match liveness.is_needed(&message) {
                    Poll::Pending => return Flow::Retry,
                    Poll::Ready(true) if self.has_expired(&message) => expired += 1,
                    Poll::Ready(true) => {
                        kept.add(&message);
                        // The copy is appended after the horizon.
                        live_bytes = live_bytes.saturating_sub(provenance.stored_bytes);
                    }
                    Poll::Ready(false) => {}
                }
                replaced_bytes += provenance.stored_bytes;
                Flow::Continue
            };
            let end = self
                .shard
                .walk(from..self.horizon, self.revision, None, visit)
                .await?;
            if end <= from {
                break;
            }
            let kept = kept.finish(end);
            self.commit(ShardCommand::Compact(Box::new(Compaction { from, kept })))
                .await?;
            dropped.messages += expired;
        }
        Ok(dropped)
    }

    async fn set_alarm(&self, is_full: bool) -> Result<(), RetentionError> {
        let shard = self.shard.number;
        let alarm = LogAlarm::FullShard(self.shard.number);
        let command = match (self.is_alarm_raised, is_full) {
            (false, true) => {
                tracing::warn!(
                    shard,
                    "message log is full (sessions.max_log_bytes); refusing messages for \
                     persistent sessions until backlogs are consumed or expire"
                );
                Command::RaiseAlarm(alarm)
            }
            (true, false) => {
                tracing::info!(shard, "message log has room again");
                Command::ClearAlarm(alarm)
            }
            _ => return Ok(()),
        };
        let commit = self
            .log
            .peers
            .core()
            .propose_with_timeout(command, COMMIT_TIMEOUT);
        commit.await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_frees_as_much_as_it_copies_unless_the_shard_is_nearly_full() {
        let is_worth =
            |live: u64, garbage: u64| is_worth_compacting(live << 20, garbage << 20, 1 << 30);

        assert!(!is_worth(100, 99));
        assert!(is_worth(100, 100));
        assert!(is_worth(768, 128));
        assert!(!is_worth(896, 100));
    }
}
