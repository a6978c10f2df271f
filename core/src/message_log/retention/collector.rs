//! The shard leader's garbage collector. It removes only messages that no consumer needs, or that
//! have expired. It decides from the index, and reads only the messages that it copies.
//!
//! 1. It counts the backlogs of the consumers that have ended.
//! 2. It *trims* the shard up to the oldest message that is needed, or in its grace period.
//! 3. If enough of the oldest entries is garbage, it *compacts* them: their needed messages are
//!    appended again, so that the entries can be purged.
//!
//! It runs every second, but does nothing unless the shard or the sessions have changed, or a
//! message has expired.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{Digest, NodeId, Offset, Revision, SessionId, ShardIndex, Timestamp};
use quorate_model::limits::MAX_PUBLISH_ID_AGE_MS;
use quorate_model::message_log::{
    Compaction, FetchedMessage, MessageBatchWriter, ShardCommand, ShardState, Urgency,
};
use quorate_model::state::{ClusterState, SessionsSnapshot};
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::message_log::index::{
    Coverage, Expiry, Extent, FilterSet, IndexError, IndexSnapshot, Period, Posting, Subscriptions,
};
use crate::message_log::retention::budget::{self, Budget, SETTLING_MS, min_garbage_bytes};
use crate::message_log::retention::compaction;
use crate::message_log::retention::drops::{DropCause, Dropped};
use crate::message_log::retention::error::{FailureStreak, RetentionError};
use crate::message_log::retention::expired::Expired;
use crate::message_log::retention::grace::{Grace, Sample};
use crate::message_log::retention::liveness::{self, Liveness};
use crate::message_log::server::LogServer;
use crate::message_log::shards::DiskLevel;
use crate::message_log::shards::count_open;
use crate::message_log::survey::Survey;
use crate::message_log::{Shard, backlog};

const INTERVAL: Duration = Duration::from_secs(1);
/// The accountant and the brokers' checkpoints run at the start of each interval. A step follows
/// them, so that it frees what they release, and does not compete with them for a CPU.
const START_DELAY: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a survey or a scan of all sessions is this many times its duration.
const PAUSE_FACTOR: u32 = 100;
/// A compaction is interrupted after this time, so that trimming goes on.
const COMPACTION_TIME_LIMIT: Duration = Duration::from_secs(3);
/// Bounds the size of a trim command. Any further ended sessions go into a later one.
const MAX_ENDED_SESSIONS: usize = 100_000;
/// How long the epoch of an ended session is kept. It rejects a former owner's late append of a
/// message that the client has since retransmitted. A still later one is rejected for its age.
const ENDED_PUBLISHER_GRACE: Duration = Duration::from_millis(2 * MAX_PUBLISH_ID_AGE_MS);

/// Collects the shard's garbage while this node leads it.
pub(crate) async fn run(log: Arc<LogServer>, shard: Shard) {
    if log.peers.core().config().trims_message_log {
        let step = |mut collector: Collector| async {
            tokio::time::sleep(START_DELAY).await;
            loop {
                match collector.step(&log, &shard).await {
                    // Appends may depend on the credit that the compaction earns.
                    Ok(Outcome::Interrupted) if is_short_of_space(&log, &shard) => {
                        collector.failures.record_success();
                    }
                    Ok(_) => {
                        collector.failures.record_success();
                        return collector;
                    }
                    Err(error) => {
                        let shard = shard.number;
                        if collector.failures.record_failure(Instant::now()) {
                            tracing::warn!(shard, %error, "cannot free space in the message log");
                        } else {
                            tracing::debug!(shard, %error, "retention failed; will retry");
                        }
                        return collector;
                    }
                }
            }
        };
        leader_task(&shard.replica, INTERVAL, step).await;
    }
}

/// The budget that applies to `shard`, and the size of all shards that share it.
fn budget_of(log: &LogServer, shard: &Shard) -> (Budget, u64) {
    let core = log.peers.core();
    if shard.stores_objects {
        let budget = core.read_local(|state| Budget::of_objects(state.view()));
        let unlimited = Budget { bytes: u64::MAX };
        let shards = log.shards.of_objects();
        let stored_bytes = shards.iter().map(Shard::retained_bytes).sum();
        return (budget.unwrap_or(unlimited), stored_bytes);
    }
    let budget = core.read_local(|state| Budget::of_sessions(core.config(), state.view()));
    let shards = log.shards.of_sessions();
    (budget, shards.iter().map(Shard::retained_bytes).sum())
}

fn is_short_of_space(log: &LogServer, shard: &Shard) -> bool {
    let (budget, stored_bytes) = budget_of(log, shard);
    budget.is_short(stored_bytes) || log.shards.disk_level() >= DiskLevel::Short
}

/// Only its own limits remove the messages of an object.
fn expiry_in(log: &LogServer, shard: &Shard, cluster: &ClusterState, now: Timestamp) -> Expiry {
    if shard.stores_objects {
        return Expiry::default();
    }
    budget::expiry(log.peers.core().config(), cluster.view(), now)
}

#[derive(Default)]
struct Collector {
    /// The inputs of the previous step, unless it has left work undone.
    completed: Option<Inputs>,
    /// The consumers that ended up to this revision have been counted.
    counted_through: Revision,
    oldest_needed: Option<NeededMessage>,
    grace: Grace,
    /// The snapshot point up to which the shard is being compacted.
    compacting_to: Option<ShardIndex>,
    /// The shard's `total_bytes` at the previous survey.
    surveyed_bytes: u64,
    next_survey: Option<Instant>,
    next_publisher_scan: Option<Instant>,
    /// The ended sessions that the latest scan found. Their epochs are removed before the next
    /// scan. Each is a row of the shard's state, which therefore bounds this list.
    ended_publishers: Vec<SessionId>,
    failures: FailureStreak,
}

/// Everything that the result of a step depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inputs {
    last_applied: ShardIndex,
    sessions: Digest,
    members_version: u64,
    is_short_of_space: bool,
    kept_from: Offset,
    /// A count that rises when the first or the last message of an extent expires.
    expiry_progress: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// There is nothing more to do, unless the inputs change.
    Done,
    RunAgain,
    /// A compaction has reached `COMPACTION_TIME_LIMIT`.
    Interrupted,
}

/// The needed messages that a run leaves out, and why.
type RunDrops = [(DropCause, Dropped); 2];

#[derive(Clone)]
struct NeededMessage {
    posting: Posting,
    filters: FilterSet,
}

/// What one step knows about the shard and the cluster. `sessions` was read linearizably after
/// `state` and `index` were copied, so it has every subscription that needs one of their messages.
struct Step {
    shard: Shard,
    state: ShardState,
    index: IndexSnapshot,
    /// No message from this offset on may be removed, because some are in their grace period.
    kept_from: Offset,
    /// The messages that are lost, and that a compaction may leave out.
    discarded: Vec<Range<Offset>>,
    sessions: SessionsSnapshot,
    revision: Revision,
    members: BTreeSet<NodeId>,
    now: Timestamp,
    expiry: Expiry,
}

impl Collector {
    /// Returns the outcome of the compaction.
    async fn step(&mut self, log: &LogServer, shard: &Shard) -> Result<Outcome, RetentionError> {
        let core = log.peers.core();
        let state = shard.state();
        let index = shard.index()?;
        let now = shard.replica.entry_time();
        let expiry = core.read_local(|cluster| expiry_in(log, shard, cluster, now));
        let (budget, _) = budget_of(log, shard);
        let shard_count = count_open(core, &log.shards.of_sessions());
        let sample = Sample {
            taken_at: Instant::now(),
            end: state.next_offset(),
            newest_start: shard.start_of_newest(budget.grace_bytes() / shard_count),
        };
        // The index may already have messages that `state` does not show to be addressed.
        let kept_from = self.grace.update(sample, state.addressed());
        let kept_from = kept_from.min(state.next_offset());
        let inputs = Inputs::new(log, shard, &state, &index, expiry, kept_from);
        let oldest = self.oldest_needed.as_ref();
        let has_oldest_expired = oldest.is_some_and(|oldest| expiry.has_expired(&oldest.posting));
        let discard = shard.pending_discard();
        if let Some(discard) = &discard {
            self.compacting_to = Some(discard.point);
            self.completed = None;
        }
        let is_unchanged = self.completed == Some(inputs) && !has_oldest_expired;
        if is_unchanged || core.read_local(|cluster| is_empty(&state, cluster)) {
            return Ok(Outcome::Done);
        }
        self.completed = None;
        let read = core.read_with_timeout(READ_TIMEOUT, |cluster| {
            let view = cluster.view();
            core.config().has_current_limits(view).then(|| Step {
                shard: shard.clone(),
                state,
                index,
                kept_from,
                discarded: discard.unwrap_or_default().offsets,
                sessions: cluster.sessions_snapshot(),
                revision: cluster.revision(),
                members: view.members().map(|member| member.id).collect(),
                now,
                // The limits may have become current only now.
                expiry: expiry_in(log, shard, cluster, now),
            })
        });
        let Some(step) = read.await?.value.map(Arc::new) else {
            return Ok(Outcome::RunAgain);
        };
        self.count_ended_consumers(log, &step).await?;
        let trim_offset = self.trim(log, &step).await?;
        let publishers = self.forget_ended_publishers(log, &step).await?;
        let is_short_of_space = inputs.is_short_of_space;
        let compaction = self
            .compact(log, &step, trim_offset, is_short_of_space)
            .await?;
        if publishers == Outcome::Done && compaction == Outcome::Done {
            self.completed = Some(inputs);
        }
        Ok(compaction)
    }

    async fn count_ended_consumers(
        &mut self,
        log: &LogServer,
        step: &Arc<Step>,
    ) -> Result<(), RetentionError> {
        let after = self.counted_through.max(step.state.counted_through());
        if !step.shard.stores_objects && step.sessions.ended_after(after).next().is_some() {
            let dropped = step.offload(move |step| step.lost_backlogs(after)).await?;
            if dropped.messages > 0 {
                let through = step.revision;
                commit(log, step, ShardCommand::MarkCounted { through }).await?;
                log.shards.drops.record(DropCause::ConsumerEnded, &dropped);
            }
        }
        self.counted_through = step.revision;
        Ok(())
    }

    /// Trims the shard up to the oldest message that must be kept, and returns its offset.
    async fn trim(&mut self, log: &LogServer, step: &Arc<Step>) -> Result<Offset, RetentionError> {
        let previous = self.oldest_needed.take();
        let (oldest, expired) = step.offload(|step| step.oldest_needed(previous)).await?;
        let before = oldest.as_ref().map_or(step.kept_from, |oldest| {
            oldest.posting.offset.min(step.kept_from)
        });
        let nodes = step.state.nodes();
        let removed_nodes: Vec<_> = nodes.filter(|node| !step.members.contains(node)).collect();
        if before > step.state.trim_offset() || !removed_nodes.is_empty() {
            let trim = ShardCommand::Trim {
                before,
                removed_nodes,
                ended_sessions: Vec::new(),
            };
            commit(log, step, trim).await?;
        }
        log.shards.drops.record(DropCause::MessageExpired, &expired);
        self.oldest_needed = oldest;
        Ok(before)
    }

    /// Drops the QoS 2 deduplication state of sessions that no longer exist.
    async fn forget_ended_publishers(
        &mut self,
        log: &LogServer,
        step: &Arc<Step>,
    ) -> Result<Outcome, RetentionError> {
        if step.state.publishers().next().is_none() {
            return Ok(Outcome::Done);
        }
        let started = Instant::now();
        if self.next_publisher_scan.is_some_and(|next| started < next) {
            return Ok(Outcome::RunAgain);
        }
        if !self.ended_publishers.is_empty() {
            // Tells the shard which sessions it may have forgotten.
            let through = self.counted_through;
            commit(log, step, ShardCommand::MarkCounted { through }).await?;
            let remaining = self
                .ended_publishers
                .len()
                .saturating_sub(MAX_ENDED_SESSIONS);
            let trim = ShardCommand::Trim {
                before: Offset::default(),
                removed_nodes: Vec::new(),
                ended_sessions: self.ended_publishers.split_off(remaining),
            };
            commit(log, step, trim).await?;
            return Ok(Outcome::RunAgain);
        }
        self.ended_publishers = step.offload(|step| Ok(step.ended_publishers())).await?;
        let pause = started.elapsed() * PAUSE_FACTOR;
        if self.ended_publishers.is_empty() {
            self.next_publisher_scan = Some(Instant::now() + pause);
            return Ok(Outcome::Done);
        }
        self.next_publisher_scan = Some(Instant::now() + pause.max(ENDED_PUBLISHER_GRACE));
        Ok(Outcome::RunAgain)
    }

    /// Compacts the messages from `trim_offset` on, as far as that is worthwhile.
    async fn compact(
        &mut self,
        log: &LogServer,
        step: &Arc<Step>,
        trim_offset: Offset,
        is_short_of_space: bool,
    ) -> Result<Outcome, RetentionError> {
        let min_garbage = min_garbage_bytes(log.peers.core().config());
        let mut outcome = Outcome::Done;
        if self.compacting_to.is_none() {
            if step.shard.retained_bytes() < min_garbage {
                return Ok(Outcome::Done);
            }
            if !self.is_survey_due(log, &step.shard) {
                return Ok(Outcome::RunAgain);
            }
            let started = Instant::now();
            self.surveyed_bytes = step.shard.total_bytes();
            let choose = move |step: &Step| step.choose_point(min_garbage, is_short_of_space);
            (self.compacting_to, outcome) = step.offload(choose).await?;
            self.next_survey = Some(Instant::now() + started.elapsed() * PAUSE_FACTOR);
        }
        let Some(point) = self.compacting_to else {
            return Ok(outcome);
        };
        let stored_bytes = step.shard.retained_bytes();
        tracing::debug!(shard = step.shard.number, %point, stored_bytes, "compacting");
        let deadline = Instant::now() + COMPACTION_TIME_LIMIT;
        for mut range in compaction::ranges(&step.index, point) {
            range.start = range.start.max(trim_offset);
            range.end = range.end.min(step.kept_from);
            while !range.is_empty() {
                let has_room = log.shards.disk_level() < DiskLevel::Exhausted;
                if !has_room || step.shard.replica.leader_term().is_none() {
                    return Ok(Outcome::RunAgain);
                }
                if Instant::now() >= deadline {
                    return Ok(Outcome::Interrupted);
                }
                let remaining = range.clone();
                let (run, drops) = step.offload(|step| step.next_run(remaining)).await?;
                range.start = run.kept.next;
                commit(log, step, ShardCommand::Compact(Box::new(run))).await?;
                for (cause, dropped) in drops {
                    log.shards.drops.record(cause, &dropped);
                }
            }
        }
        self.compacting_to = None;
        Ok(Outcome::RunAgain)
    }

    fn is_survey_due(&self, log: &LogServer, shard: &Shard) -> bool {
        let (budget, stored_bytes) = budget_of(log, shard);
        let growth = shard.total_bytes().saturating_sub(self.surveyed_bytes);
        let is_pause_over = self.next_survey.is_none_or(|next| Instant::now() >= next);
        is_pause_over || budget.is_survey_urgent(stored_bytes, growth)
    }
}

impl Inputs {
    fn new(
        log: &LogServer,
        shard: &Shard,
        state: &ShardState,
        index: &IndexSnapshot,
        expiry: Expiry,
        kept_from: Offset,
    ) -> Self {
        let core = log.peers.core();
        let is_short_of_space = is_short_of_space(log, shard);
        let expiry_progress =
            index
                .extents()
                .map(|extent| match expiry.unexpired(&extent.block.bounds) {
                    Coverage::Everything => 0,
                    Coverage::NeedsPostings => 1,
                    Coverage::Nothing => 2,
                });
        let expiry_progress = expiry_progress.sum();
        core.read_local(|cluster| Self {
            last_applied: state.last_applied(),
            sessions: cluster.sessions_digest(),
            members_version: cluster.view().members_version(),
            is_short_of_space,
            kept_from,
            expiry_progress,
        })
    }
}

/// Whether the shard holds nothing that could be removed.
fn is_empty(state: &ShardState, cluster: &ClusterState) -> bool {
    let is_member = |node| cluster.view().member(node).is_some();
    state.trim_offset() == state.next_offset()
        && state.publishers().next().is_none()
        && state.nodes().all(is_member)
}

async fn commit(log: &LogServer, step: &Step, command: ShardCommand) -> Result<(), RetentionError> {
    let write = log.write(step.shard.number, vec![command], Urgency::Immediate);
    tokio::time::timeout(COMMIT_TIMEOUT, write).await??;
    Ok(())
}

/// Apart from `offload`, these methods may wait for the disk.
impl Step {
    async fn offload<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, IndexError> {
        let step = Arc::clone(self);
        self.shard.offload(move || work(&step)).await
    }

    /// Counts the backlogs of the consumers that ended after the revision `after`.
    fn lost_backlogs(&self, after: Revision) -> Result<Dropped, IndexError> {
        let mut dropped = Dropped::default();
        let ended = self.sessions.ended_after(after);
        let ended: Vec<(_, Subscriptions)> = ended
            .map(|ended| (ended, ended.positions(self.shard.number).collect()))
            .collect();
        let mut readers = Vec::with_capacity(ended.len());
        for (ended, subscriptions) in &ended {
            // Nobody counts the expired messages once no consumer needs them, so they count here.
            let period = Period {
                expiry: Expiry::default(),
                until: ended.owed_until,
            };
            readers.push((subscriptions, period));
        }
        let backlogs = backlog::measure_each(&self.index, &readers, 1)?;
        for ((ended, _), spans) in ended.iter().zip(backlogs) {
            let messages = spans.iter().map(|span| span.size.messages);
            dropped.add(&ended.reader, None, messages.sum());
        }
        Ok(dropped)
    }

    /// Returns the oldest needed message that has not expired, and those before it that have.
    /// `previous` is the result of the previous step.
    fn oldest_needed(
        &self,
        previous: Option<NeededMessage>,
    ) -> Result<(Option<NeededMessage>, Dropped), IndexError> {
        let mut liveness = Liveness::new(&self.sessions, self.state.objects(), self.shard.number);
        if let Some(NeededMessage { posting, filters }) = &previous
            && !self.expiry.has_expired(posting)
            && liveness.is_needed(filters, posting.offset, posting.view_revision)
        {
            return Ok((previous, Dropped::default()));
        }
        let mut expired = Expired::default();
        for extent in self.index.extents() {
            for (posting, filters) in liveness.needed_in(&self.index, extent)? {
                // An expired message is counted only in the step that removes it.
                if !self.expiry.has_expired(&posting) || posting.offset >= self.kept_from {
                    let dropped = expired.attribute(&self.sessions, self.shard.number);
                    return Ok((Some(NeededMessage { posting, filters }), dropped));
                }
                expired.add(&posting, &filters);
            }
        }
        Ok((None, expired.attribute(&self.sessions, self.shard.number)))
    }

    fn ended_publishers(&self) -> Vec<SessionId> {
        let mut ended: BTreeSet<SessionId> = self.state.publishers().collect();
        for session in self.sessions.ids() {
            ended.remove(&session);
            if ended.is_empty() {
                break;
            }
        }
        ended.into_iter().collect()
    }

    /// Returns the snapshot point up to which to compact, if any. The choice is to be repeated if
    /// some messages were too new for it.
    fn choose_point(
        &self,
        min_garbage: u64,
        is_short_of_space: bool,
    ) -> Result<(Option<ShardIndex>, Outcome), IndexError> {
        let period = Period {
            expiry: self.expiry,
            until: self.now.minus_millis(SETTLING_MS),
        };
        let (live_bytes, has_newer_messages) = if self.shard.stores_objects {
            (
                liveness::object_bytes_by_point(&self.index, self.state.objects())?,
                false,
            )
        } else {
            let survey = Survey::run(&self.index, &self.sessions, self.shard.number, period)?;
            (survey.live_bytes_by_point, survey.has_newer_messages)
        };
        let mut points = self.shard.point_sizes();
        points.retain(|(point, _)| *point <= self.state.last_applied());
        let kept = self.index.extents_after(self.kept_from).next();
        if let Some(kept) = kept.and_then(Extent::point) {
            points.retain(|(point, _)| *point < kept);
        }

        let point = compaction::choose_point(&points, &live_bytes, min_garbage, is_short_of_space);
        let outcome = if has_newer_messages {
            Outcome::RunAgain
        } else {
            Outcome::Done
        };
        Ok((point, outcome))
    }

    fn next_run(&self, range: Range<Offset>) -> Result<(Compaction, RunDrops), IndexError> {
        let mut liveness = Liveness::new(&self.sessions, self.state.objects(), self.shard.number);
        let mut plan =
            compaction::plan_run(&self.index, &mut liveness, self.expiry, range.clone())?;
        let is_lost = |offset: &mut Offset| self.discarded.iter().any(|lost| lost.contains(offset));
        let lost = plan.offsets.extract_if(.., is_lost).count() as u64;
        let expired = plan.expired.attribute(&self.sessions, self.shard.number);
        let drops = [
            (DropCause::MessageExpired, expired),
            (DropCause::Lost, Dropped::unattributed(lost)),
        ];
        let mut kept = MessageBatchWriter::default();
        let copy = |message: FetchedMessage<'_>| compaction::copy(message, &mut kept);
        self.shard.read_messages(&plan.offsets, copy)?;
        let run = Compaction {
            from: range.start,
            kept: kept.finish(plan.end),
        };
        Ok((run, drops))
    }
}
