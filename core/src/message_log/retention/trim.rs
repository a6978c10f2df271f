//! The shard leader's task that advances the *trim offset*, before which messages are discarded.
//!
//! That offset follows the slowest session's cursor. `sessions.max_log_bytes` or
//! `sessions.max_message_age` can force it further, in which case sessions lose messages.
//! The task also counts the backlogs of expired sessions, just before it discards them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{Epoch, NodeId, Offset, Revision, SessionId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::state::{LaggingSession, SessionsSnapshot};
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use crate::config::millis;
use crate::leader_task::leader_task;
use crate::message_log::retention::cursor_advance;
use crate::message_log::shards::Shards;
use crate::message_log::{FilterSet, Shard, ShardStats};
use crate::state::core::Core;

const TRIM_INTERVAL: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// An offline session that lags by this many messages is checked for messages it can skip.
const LAG_THRESHOLD: u64 = 50_000;
/// The most sessions that are scanned in one trim interval. The rest wait for the next interval.
const MAX_SCANNED_SESSIONS: usize = 1_000;
const SCAN_TIME_LIMIT: Duration = Duration::from_millis(200);
/// Bounds the time spent counting lost messages, because trimming waits for it.
const LOSS_COUNT_TIME_LIMIT: Duration = Duration::from_secs(1);
const MAX_BLOCKED_CURSORS: usize = 100_000;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Trims the shard while this node leads it.
pub(crate) async fn run(core: Core, shards: Arc<Shards>, shard: Shard) {
    let step = |trimmer: Trimmer| trimmer.step(&core, &shards, &shard);
    leader_task(&shard.replica, TRIM_INTERVAL, step).await;
}

#[derive(Default)]
struct Trimmer {
    blocked: BlockedCursors,
    last_warning: Option<Instant>,
    /// The sessions of the previous step, whose messages the shard still has.
    previous: Option<SessionsSnapshot>,
    last_expiry_warning: Option<Instant>,
}

impl Trimmer {
    async fn step(mut self, core: &Core, shards: &Shards, shard: &Shard) -> Self {
        let config = core.config();
        if !config.trims_message_log {
            return self;
        }
        let max_age = config.sessions.max_message_age;
        let max_bytes = config.sessions.max_log_bytes.bytes();
        let shard_count = shards.all().len().max(1) as u64;
        // Without an age limit, use time zero, which no message predates.
        let oldest_allowed = max_age.map_or_else(Timestamp::default, |max_age| {
            let age_ms = millis(max_age.get());
            // Use the clock that timestamps the shard's entries.
            shard.replica.entry_time().minus_millis(age_ms)
        });
        // Each shard gets an equal share of the size limit.
        let stats = shard.stats(max_bytes / shard_count, oldest_allowed);
        // Read linearizably, and only after taking `stats`, so that the result includes every
        // subscription that may need a message up to `stats.end`.
        let read = core.read_with_timeout(READ_TIMEOUT, |state| {
            let members = state.view().members().map(|member| member.id);
            (
                state.sessions_snapshot(),
                members.collect(),
                state.revision(),
            )
        });
        let Ok(read) = read.await else {
            return self;
        };
        let (sessions, members, revision) = read.value;
        if self.blocked.len() > MAX_BLOCKED_CURSORS {
            self.blocked.clear();
        }
        let snapshot = (sessions, revision);
        let advance = skip_unmatched_messages(core, shard, &snapshot, stats.end, &mut self.blocked);
        if let Err(error) = advance.await {
            tracing::warn!(shard = shard.number, %error, "failed to scan the message log for lagging sessions");
        }
        let (sessions, revision) = snapshot;
        if let Some(previous) = self.previous.replace(sessions.clone())
            && stats.trim_offset < stats.end
        {
            // A session's owner deletes it by its own clock, which may be slightly earlier.
            let time = core.entry_time().plus_millis(millis(TRIM_INTERVAL));
            let expired = previous.expired(&sessions, time);
            let loss = MessageLoss::count(shard, &expired, revision, stats.end).await;
            shards.record_dropped(loss.messages);
            if loss.messages > 0 && should_warn(&mut self.last_expiry_warning) {
                loss.warn(shard.number, "sessions expired; dropping their backlogs");
            }
        }
        // Finding the slowest cursor visits every session, so skip it for an empty shard.
        let needs_cursors = stats.trim_offset < stats.end;
        let slowest_cursor = needs_cursors
            .then(|| sessions.slowest(shard.number))
            .flatten();
        let requirements = Requirements {
            slowest_cursor: slowest_cursor.map(|(cursor, _)| cursor),
            sessions: sessions.existing_ids(&stats.publishers),
            members,
        };
        let loss = match requirements.drops_messages(&stats) {
            true => {
                MessageLoss::count(shard, &sessions, revision, requirements.trim_target(&stats))
                    .await
            }
            false => MessageLoss::default(),
        };
        if let Some(command) = trim_command(&stats, &requirements) {
            let result = shard
                .replica
                .propose_with_timeout(vec![command], COMMIT_TIMEOUT);
            if let Err(error) = result.await {
                tracing::debug!(shard = shard.number, %error, "failed to trim the shard; will retry");
                return self;
            }
            shards.record_dropped(loss.messages);
            if loss.messages > 0 && should_warn(&mut self.last_warning) {
                loss.warn(
                    shard.number,
                    "message log limit reached (sessions.max_log_bytes or \
                     sessions.max_message_age); dropping the oldest undelivered messages",
                );
            }
        }
        self
    }
}

/// Whether a warning is due. If so, records it in `last_warning`.
fn should_warn(last_warning: &mut Option<Instant>) -> bool {
    let now = Instant::now();
    let is_due = last_warning.is_none_or(|last| last + WARNING_INTERVAL <= now);
    if is_due {
        *last_warning = Some(now);
    }
    is_due
}

/// The cursors that cannot be advanced, because they point at a message that their session needs.
/// Such a session is not scanned again until its cursor or its epoch changes, as the epoch does on
/// reconnect.
type BlockedCursors = BTreeMap<ClientId, (Epoch, Offset)>;

/// Advances the cursors of lagging offline sessions to their first matching message, so that they
/// do not hold back trimming for messages they will never receive.
async fn skip_unmatched_messages(
    core: &Core,
    shard: &Shard,
    snapshot: &(SessionsSnapshot, Revision),
    end: Offset,
    blocked: &mut BlockedCursors,
) -> Result<(), StoreError> {
    let (sessions, revision) = snapshot;
    let needs_scan = |client: &ClientId, cursor| blocked.get(client) != Some(&cursor);
    let lagging = sessions.lagging_offline(
        shard.number,
        end,
        (LAG_THRESHOLD, MAX_SCANNED_SESSIONS),
        needs_scan,
    );
    let deadline = Instant::now() + SCAN_TIME_LIMIT;
    let mut advances = Vec::new();
    for LaggingSession {
        client,
        epoch,
        next: cursor,
        filters,
    } in lagging
    {
        let mut filter_set = FilterSet::new(filters.iter().map(|(filter, _)| filter));
        let batch = shard
            .search(cursor, *revision, &mut filter_set, deadline)
            .await?;
        // If the search found nothing, `batch.next` is the offset at which it stopped.
        let first_match = batch.messages().next().map(|message| message.offset);
        let new_cursor = first_match.unwrap_or(batch.next).min(end);
        if first_match.is_some_and(|first_match| first_match < end) {
            blocked.insert(client.clone(), (epoch, new_cursor));
        }
        if new_cursor > cursor {
            advances.push((client, new_cursor));
        }
        if Instant::now() >= deadline {
            break;
        }
    }
    if let Err(error) = cursor_advance::advance_cursors(core, shard.number, advances, false).await {
        tracing::debug!(shard = shard.number, %error, "failed to advance the cursors of offline sessions; will retry");
    }
    Ok(())
}

/// What the cluster state still requires a shard to keep.
struct Requirements {
    /// The lowest cursor of any session in this shard.
    slowest_cursor: Option<Offset>,
    /// The sessions that still exist, among those for which the shard holds state to deduplicate
    /// QoS 2 publishes.
    sessions: BTreeSet<SessionId>,
    members: BTreeSet<NodeId>,
}

impl Requirements {
    /// The first offset that a session still needs, or the end of the shard if there is none.
    fn first_needed(&self, stats: &ShardStats) -> Offset {
        let needed = self.slowest_cursor.unwrap_or(stats.end);
        needed.min(stats.end).max(stats.trim_offset)
    }

    /// The offset to trim to. The size and age limits take precedence over cursors.
    fn trim_target(&self, stats: &ShardStats) -> Offset {
        let needed = self.first_needed(stats);
        needed.max(stats.size_cutoff).max(stats.age_cutoff)
    }

    /// Whether the limits force trimming past a session's cursor.
    fn drops_messages(&self, stats: &ShardStats) -> bool {
        self.trim_target(stats) > self.first_needed(stats)
    }
}

/// The undelivered messages that a trim drops. Counting stops after a limited time and number of
/// sessions; `messages` is then extrapolated, and `sessions` is a lower bound.
#[derive(Debug, Default)]
struct MessageLoss {
    messages: u64,
    is_estimate: bool,
    sessions: usize,
    /// One affected client, for the log message.
    example_client: Option<ClientId>,
}

impl MessageLoss {
    /// Counts the losses caused by trimming to the offset `before`.
    async fn count(
        shard: &Shard,
        sessions: &SessionsSnapshot,
        revision: Revision,
        before: Offset,
    ) -> Self {
        let (mut loss, deadline) = (Self::default(), Instant::now() + LOSS_COUNT_TIME_LIMIT);
        let lagging = sessions.with_cursor_below(shard.number, before, MAX_SCANNED_SESSIONS);
        let (trim_offset, mut scanned) = (shard.trim_offset(), 0);
        for session in lagging {
            let from = session.next.max(trim_offset);
            let max_messages = usize::try_from(before.get().saturating_sub(from.get()));
            let limits = (max_messages.unwrap_or(usize::MAX), deadline);
            let mut filter_set = FilterSet::from_revisions(&session.filters);
            let Ok((backlog, scanned_to)) = shard
                .scan_backlog(from, revision, &mut filter_set, limits)
                .await
            else {
                break;
            };
            scanned += scanned_to.min(before).get().saturating_sub(from.get());
            let messages = backlog
                .iter()
                .filter(|message| message.offset < before)
                .count();
            if messages > 0 {
                loss.messages += messages as u64;
                loss.sessions += 1;
                loss.example_client.get_or_insert(session.client);
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        loss.extrapolate(
            scanned,
            sessions.unread_offsets(shard.number, trim_offset..before),
        );
        loss
    }

    /// Scales the count from the `scanned` offsets to all `unread` ones, both summed over sessions.
    fn extrapolate(&mut self, scanned: u64, unread: u64) {
        if 0 < scanned && scanned < unread {
            let estimate = u128::from(self.messages) * u128::from(unread) / u128::from(scanned);
            self.messages = u64::try_from(estimate).unwrap_or(u64::MAX);
            self.is_estimate = true;
        }
    }

    fn warn(&self, shard: u8, text: &str) {
        tracing::warn!(
            shard,
            messages = self.messages,
            is_estimate = self.is_estimate,
            sessions = self.sessions,
            client = self.example_client.as_ref().map(ClientId::as_str),
            "{text}"
        );
    }
}

/// Bounds the size of a trim command. Any further ended sessions go into the next command.
const MAX_ENDED_SESSIONS: usize = 100_000;

/// Builds the command that trims messages and drops the deduplication state of removed nodes and
/// ended sessions. Returns `None` if there is nothing to do.
fn trim_command(stats: &ShardStats, requirements: &Requirements) -> Option<Command> {
    let before = requirements.trim_target(stats);
    let nodes = stats.nodes.iter().copied();
    let removed_nodes: Vec<NodeId> = nodes
        .filter(|node| !requirements.members.contains(node))
        .collect();
    let publishers = stats.publishers.iter().copied();
    let ended_sessions: Vec<SessionId> = publishers
        .filter(|session| !requirements.sessions.contains(session))
        .take(MAX_ENDED_SESSIONS)
        .collect();
    let has_work =
        before > stats.trim_offset || !removed_nodes.is_empty() || !ended_sessions.is_empty();
    has_work.then_some(Command::Trim {
        before,
        removed_nodes,
        ended_sessions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(trim_offset: u64, end: u64, size_cutoff: u64) -> ShardStats {
        let [trim_offset, end, size_cutoff] = [trim_offset, end, size_cutoff].map(Offset::new);
        ShardStats {
            trim_offset,
            end,
            size_cutoff,
            age_cutoff: Offset::default(),
            nodes: vec![NodeId::new(1), NodeId::new(2)],
            publishers: [5, 6].map(SessionId::new).into(),
        }
    }

    fn requirements(slowest_cursor: Option<u64>) -> Requirements {
        Requirements {
            slowest_cursor: slowest_cursor.map(Offset::new),
            sessions: [5, 6].map(SessionId::new).into(),
            members: [1, 2, 3].map(NodeId::new).into(),
        }
    }

    fn trimmed_to(stats: &ShardStats, requirements: &Requirements) -> Option<u64> {
        match trim_command(stats, requirements)? {
            Command::Trim { before, .. } => Some(before.get()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn trims_to_the_slowest_cursor_unless_a_limit_applies() {
        let log = stats(3, 100, 0);
        assert_eq!(trimmed_to(&log, &requirements(Some(7))), Some(7));
        assert_eq!(trimmed_to(&log, &requirements(Some(3))), None);
        // The cursor is ahead of what this core has applied.
        assert_eq!(trimmed_to(&log, &requirements(Some(200))), Some(100));
        assert_eq!(trimmed_to(&log, &requirements(None)), Some(100));
        let expired_log = ShardStats {
            age_cutoff: Offset::new(20),
            ..stats(3, 100, 0)
        };
        assert_eq!(trimmed_to(&expired_log, &requirements(Some(7))), Some(20));
        assert!(!requirements(Some(20)).drops_messages(&expired_log));
        // The session's backlog exceeds the size limit.
        let oversized_log = stats(3, 100, 50);
        assert_eq!(trimmed_to(&oversized_log, &requirements(Some(7))), Some(50));
        assert!(requirements(Some(7)).drops_messages(&oversized_log));
    }

    #[test]
    fn trim_lists_removed_nodes_and_ended_sessions() {
        let mut remaining = requirements(Some(3));
        remaining.members.remove(&NodeId::new(2));
        remaining.sessions.remove(&SessionId::new(5));
        let command = trim_command(&stats(3, 100, 0), &remaining);
        let expected = Command::Trim {
            before: Offset::new(3),
            removed_nodes: vec![NodeId::new(2)],
            ended_sessions: vec![SessionId::new(5)],
        };
        assert_eq!(command, Some(expected));
    }

    #[test]
    fn loss_that_is_too_large_to_count_is_extrapolated() {
        let mut loss = MessageLoss {
            messages: 30,
            ..MessageLoss::default()
        };
        loss.extrapolate(100, 100);
        assert_eq!((loss.messages, loss.is_estimate), (30, false));
        loss.extrapolate(100, 1_000);
        assert_eq!((loss.messages, loss.is_estimate), (300, true));
    }
}
