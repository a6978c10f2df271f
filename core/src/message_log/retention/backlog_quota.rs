//! Limits the backlog of offline sessions. Beyond `sessions.max_backlog_messages` or
//! `sessions.max_backlog_bytes`, the oldest messages are dropped by advancing the session's
//! cursors.
//!
//! The cluster leader scans the sessions in turn, and caches its counts so that only new messages
//! need counting. For each session and shard:
//!
//! ```text
//!  cursor                 counted_to        end of shard
//!    |  messages and bytes  |  not counted yet  |
//!    `─> advances past the excess
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_conf::{ByteSize, SessionsConfig};
use quorate_model::ids::{Epoch, Offset, Revision, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::{OfflineSession, SessionsSnapshot};
use quorate_raft_store::StoreError;
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::message_log::retention::cursor_advance;
use crate::message_log::shards::Shards;
use crate::message_log::{BacklogMessage, FilterSet, Shard};
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time spent counting per check. The remaining sessions wait for the next one.
const SCAN_TIME_LIMIT: Duration = Duration::from_millis(150);
/// Messages per shard, or sessions, examined in one step.
const SCAN_BATCH_SIZE: usize = 10_000;
/// The most sessions whose counts are cached. Any others are counted from scratch on every pass.
const MAX_CACHED_BACKLOGS: usize = 100_000;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Limit on one session's undelivered messages. Beyond it, the oldest are dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct BacklogQuota {
    messages: Option<u64>,
    bytes: Option<u64>,
}

impl BacklogQuota {
    fn new(config: &SessionsConfig) -> Self {
        Self {
            messages: config.max_backlog_messages.map(u64::from),
            bytes: config.max_backlog_bytes.map(ByteSize::bytes),
        }
    }
}

/// The cached size of one session's backlog.
#[derive(Debug)]
struct Backlog {
    /// The session's epoch when it was counted.
    epoch: Epoch,
    /// Indexed by shard number.
    shards: Vec<ShardBacklog>,
    /// The scanner pass that last visited this session.
    last_pass: u64,
}

/// The number and size of a session's messages in `cursor..counted_to` of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ShardBacklog {
    cursor: Offset,
    counted_to: Offset,
    messages: u64,
    bytes: u64,
}

/// The oldest messages of a session's backlog in one shard.
#[derive(Debug)]
struct BacklogHead {
    messages: Vec<BacklogMessage>,
    /// Whether `messages` covers everything counted in that shard.
    is_complete: bool,
}

/// New session cursors, by shard number.
type CursorAdvances = BTreeMap<u8, Vec<(ClientId, Offset)>>;

/// The state of the scan over all sessions, carried from one check to the next.
#[derive(Debug)]
struct Scanner {
    /// Cached counts for the sessions that lag far enough to possibly exceed the quota.
    backlogs: BTreeMap<ClientId, Backlog>,
    /// Where the current pass resumes.
    next_client: ClientId,
    /// The number of completed passes.
    pass: u64,
}

/// Enforces the quota while this node is the cluster leader.
pub(crate) async fn run(core: Core, shards: Arc<Shards>) {
    if BacklogQuota::new(&core.config().sessions) != BacklogQuota::default() {
        let step = |enforcer: Enforcer| enforcer.step(&core, &shards);
        leader_task(core.replica(), CHECK_INTERVAL, step).await;
    }
}

#[derive(Default)]
struct Enforcer {
    scanner: Scanner,
    last_warning: Option<Instant>,
}

impl Enforcer {
    async fn step(mut self, core: &Core, shards: &Shards) -> Self {
        let (open_shards, quota) = (shards.all(), BacklogQuota::new(&core.config().sessions));
        // A stale read is safe: the state machine ignores a cursor advance for a client that is
        // connected again by then.
        let snapshot = core.read_stale(|state| state.sessions_snapshot());
        let limits = (snapshot.revision, Instant::now() + SCAN_TIME_LIMIT);
        let scan = self
            .scanner
            .scan(&open_shards, &snapshot.value, quota, limits);
        let (dropped, advances) = scan.await;
        if dropped == 0 {
            return self;
        }
        if self
            .last_warning
            .is_none_or(|last| last + WARNING_INTERVAL <= Instant::now())
        {
            self.last_warning = Some(Instant::now());
            // A session can appear under several shards, so this is a lower bound on their number.
            let max_sessions_per_shard = advances.values().map(Vec::len).max();
            tracing::warn!(
                dropped,
                sessions = max_sessions_per_shard,
                "backlog quota reached (sessions.max_backlog_messages or \
                 sessions.max_backlog_bytes); dropping the oldest messages of offline sessions"
            );
        }
        match commit_advances(core, advances).await {
            true => shards.record_dropped(dropped),
            // The cached counts assume that the cursors have advanced, so discard them.
            false => self.scanner = Scanner::default(),
        }
        self
    }
}

/// Commits the new cursors to the cluster state. Returns `false` if any proposal failed.
async fn commit_advances(core: &Core, advances: CursorAdvances) -> bool {
    let drops_messages = true;
    for (shard, sessions) in advances {
        let advance = cursor_advance::advance_cursors(core, shard, sessions, drops_messages);
        if let Err(error) = advance.await {
            tracing::debug!(shard, %error, "failed to drop excess backlog; will retry");
            return false;
        }
    }
    true
}

impl Default for Scanner {
    fn default() -> Self {
        Self {
            backlogs: BTreeMap::new(),
            next_client: ClientId::min_value(),
            pass: 0,
        }
    }
}

impl Scanner {
    /// Visits sessions until `deadline` or the end of the pass. Returns the number of excess
    /// messages and the cursor advances that drop them.
    ///
    /// `revision` is the Raft index of the cluster state at which `sessions` was read. Counting
    /// stops at the first message published under a later revision, because that message may match
    /// subscriptions that `sessions` lacks.
    async fn scan(
        &mut self,
        shards: &[Shard],
        sessions: &SessionsSnapshot,
        quota: BacklogQuota,
        (revision, deadline): (Revision, Instant),
    ) -> (u64, CursorAdvances) {
        let stored_offsets: Vec<_> = shards.iter().map(Shard::retained).collect();
        // A session's lag is the number of messages after its cursors, matching or not. Without a
        // byte limit, a session whose lag is within the message limit needs no counting.
        let min_lag = match quota.bytes {
            Some(_) => 0,
            None => quota.messages.unwrap_or_default(),
        };
        let (mut dropped, mut advances) = (0, CursorAdvances::new());
        while Instant::now() < deadline {
            let (offline, next_client) = sessions.scan_offline(
                &self.next_client,
                &stored_offsets,
                (min_lag, SCAN_BATCH_SIZE),
            );
            for session in offline {
                if Instant::now() >= deadline {
                    self.next_client = session.client;
                    return (dropped, advances);
                }
                let cached = self.backlogs.remove(&session.client);
                let mut backlog = cached.unwrap_or_else(|| Backlog::new(session.epoch));
                backlog.last_pass = self.pass;
                match backlog
                    .enforce(shards, &session, quota, (revision, deadline))
                    .await
                {
                    Ok((messages, cursors)) => {
                        dropped += messages;
                        for (shard, cursor) in cursors {
                            let shard_advances = advances.entry(shard).or_default();
                            shard_advances.push((session.client.clone(), cursor));
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to scan the message log for the backlog quota");
                    }
                }
                if self.backlogs.len() < MAX_CACHED_BACKLOGS {
                    self.backlogs.insert(session.client, backlog);
                }
                tokio::task::yield_now().await;
            }
            let Some(next_client) = next_client else {
                // The pass is complete. Forget the sessions that it did not visit, such as those
                // that have reconnected or expired.
                self.backlogs
                    .retain(|_, backlog| backlog.last_pass == self.pass);
                self.pass += 1;
                self.next_client = ClientId::min_value();
                break;
            };
            self.next_client = next_client;
            tokio::task::yield_now().await;
        }
        (dropped, advances)
    }
}

impl Backlog {
    const fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            shards: Vec::new(),
            last_pass: 0,
        }
    }

    /// Whether the cached counts still apply. A session gets a new epoch when its client claims it,
    /// which invalidates them, but also when this quota drops its messages, which does not. A new
    /// epoch is therefore accepted if the cursors are where the last drop left them.
    fn is_valid_for(&self, session: &OfflineSession) -> bool {
        let is_same_cursor = |(cursor, counts): (&Offset, &ShardBacklog)| *cursor == counts.cursor;
        let cursors = &session.need.cursors;
        let cursors_unchanged = || cursors.iter().zip(&self.shards).all(is_same_cursor);
        self.shards.len() == cursors.len() && (self.epoch == session.epoch || cursors_unchanged())
    }

    /// Updates the counts and applies the quota. Returns the number of messages to drop and the new
    /// cursor for each affected shard.
    async fn enforce(
        &mut self,
        shards: &[Shard],
        session: &OfflineSession,
        quota: BacklogQuota,
        (revision, deadline): (Revision, Instant),
    ) -> Result<(u64, Vec<(u8, Offset)>), StoreError> {
        if !self.is_valid_for(session) {
            let cursors = session.need.cursors.iter().copied();
            self.shards = cursors.map(ShardBacklog::starting_at).collect();
        }
        self.epoch = session.epoch;
        let mut filters = FilterSet::from_revisions(&session.need.filters);
        for ((shard, counts), cursor) in shards
            .iter()
            .zip(&mut self.shards)
            .zip(&session.need.cursors)
        {
            counts.sync(*cursor, shard.trim_offset());
            while counts.counted_to < shard.end_offset() && Instant::now() < deadline {
                let limits = (SCAN_BATCH_SIZE, deadline);
                let count = shard.scan_backlog(counts.counted_to, revision, &mut filters, limits);
                let (messages, counted_to) = count.await?;
                // No progress, for example because the next message is newer than `revision`.
                if counted_to == counts.counted_to {
                    break;
                }
                counts.add(&messages, counted_to);
            }
        }
        let (before, mut dropped) = (self.shards.clone(), 0);
        // Dropping gets a time budget of its own, as it may need to reread what was just counted.
        let deadline = deadline + SCAN_TIME_LIMIT;
        while self.exceeds(quota) {
            let (mut heads, max) = (Vec::new(), self.candidates_per_shard(quota));
            for (shard, counts) in shards.iter().zip(&self.shards) {
                let limits = (max, deadline);
                let (messages, scanned_to) = shard
                    .scan_backlog(counts.cursor, revision, &mut filters, limits)
                    .await?;
                let is_complete = scanned_to >= counts.counted_to;
                heads.push(BacklogHead {
                    messages,
                    is_complete,
                });
            }
            let dropped_now = self.drop_oldest(&heads, quota);
            dropped += dropped_now;
            if dropped_now == 0 || Instant::now() >= deadline {
                break;
            }
        }
        let changes = self.shards.iter().zip(before).zip(0..);
        let cursors = changes.filter(|((counts, before), _)| counts.cursor > before.cursor);
        let cursors = cursors.map(|((counts, _), shard)| (shard, counts.cursor));
        Ok((dropped, cursors.collect()))
    }

    fn exceeds(&self, quota: BacklogQuota) -> bool {
        let (messages, bytes) = self.totals();
        quota.messages.is_some_and(|max| messages > max)
            || quota.bytes.is_some_and(|max| bytes > max)
    }

    fn totals(&self) -> (u64, u64) {
        let messages = self.shards.iter().map(|counts| counts.messages);
        let bytes = self.shards.iter().map(|counts| counts.bytes);
        (messages.sum(), bytes.sum())
    }

    /// How many of each shard's oldest messages to fetch as candidates for dropping.
    fn candidates_per_shard(&self, quota: BacklogQuota) -> usize {
        let (messages, bytes) = self.totals();
        let is_too_large = quota.bytes.is_some_and(|max| bytes > max);
        let max_messages = quota.messages.unwrap_or(u64::MAX);
        match usize::try_from(messages.saturating_sub(max_messages)) {
            Ok(excess) if !is_too_large => excess.min(SCAN_BATCH_SIZE),
            _ => SCAN_BATCH_SIZE,
        }
    }

    /// Drops the oldest messages across all shards until the quota is met, and returns their
    /// number. Stops at the end of an incomplete head, because that shard may hold older messages
    /// than the remaining candidates.
    fn drop_oldest(&mut self, heads: &[BacklogHead], quota: BacklogQuota) -> u64 {
        // `horizon` is the time at which the earliest incomplete head ends. Newer messages are
        // kept.
        let incomplete = heads.iter().filter(|head| !head.is_complete);
        let ends = incomplete.map(|head| head.messages.last().map(|message| message.time));
        let horizon: Option<Timestamp> = ends.map(Option::unwrap_or_default).min();
        let oldest = heads.iter().enumerate().flat_map(|(shard, head)| {
            let messages = head.messages.iter();
            messages.map(move |message| (*message, shard))
        });
        let mut oldest: Vec<(BacklogMessage, usize)> = oldest.collect();
        oldest.sort_unstable();
        let mut dropped = 0;
        for (message, shard) in oldest {
            let is_within_horizon = horizon.is_none_or(|horizon| message.time <= horizon);
            if !is_within_horizon || !self.exceeds(quota) {
                break;
            }
            let counts = &mut self.shards[shard];
            counts.cursor = counts.cursor.max(message.offset.next());
            counts.messages = counts.messages.saturating_sub(1);
            counts.bytes = counts.bytes.saturating_sub(message.bytes);
            dropped += 1;
        }
        dropped
    }
}

impl ShardBacklog {
    fn starting_at(cursor: Offset) -> Self {
        Self {
            cursor,
            counted_to: cursor,
            ..Self::default()
        }
    }

    /// Catches up with the session's committed `cursor` and with `trim_offset`, below which the
    /// shard has discarded its messages. Moving the cursor leaves the counts unchanged: within an
    /// epoch, it skips only messages that do not match the session's filters.
    fn sync(&mut self, cursor: Offset, trim_offset: Offset) {
        if trim_offset > self.cursor.max(cursor) {
            // An unknown number of the counted messages has been trimmed, so count again.
            *self = Self::starting_at(trim_offset);
        }
        self.cursor = self.cursor.max(cursor);
        self.counted_to = self.counted_to.max(cursor);
    }

    fn add(&mut self, messages: &[BacklogMessage], counted_to: Offset) {
        self.messages += messages.len() as u64;
        self.bytes += messages.iter().map(|message| message.bytes).sum::<u64>();
        self.counted_to = counted_to;
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::state::RetentionNeed;

    use super::*;

    fn message(time: u64, offset: u64) -> BacklogMessage {
        BacklogMessage {
            time: Timestamp::new(time),
            offset: Offset::new(offset),
            bytes: 10,
        }
    }

    /// A backlog of two shards, each with `messages` messages of 10 bytes.
    fn backlog(messages: u64) -> Backlog {
        let counts = ShardBacklog {
            messages,
            bytes: 10 * messages,
            ..ShardBacklog::default()
        };
        Backlog {
            shards: vec![counts; 2],
            ..Backlog::new(Epoch::new(Revision::default()))
        }
    }

    fn cursors(backlog: &Backlog) -> Vec<u64> {
        backlog
            .shards
            .iter()
            .map(|counts| counts.cursor.get())
            .collect()
    }

    #[test]
    fn drops_oldest_messages_across_shards() {
        let complete = |messages| BacklogHead {
            messages,
            is_complete: true,
        };
        let heads = [
            complete(vec![message(1, 5), message(2, 8), message(9, 9)]),
            complete(vec![message(3, 1), message(4, 2), message(5, 3)]),
        ];
        let by_count = BacklogQuota {
            messages: Some(2),
            bytes: None,
        };
        let mut trimmed = backlog(3);
        assert_eq!(trimmed.drop_oldest(&heads, by_count), 4);
        assert_eq!(cursors(&trimmed), [9, 3]);
        assert!(!trimmed.exceeds(by_count));
        let by_size = BacklogQuota {
            messages: Some(100),
            bytes: Some(45),
        };
        let mut trimmed = backlog(3);
        assert_eq!(trimmed.drop_oldest(&heads, by_size), 2);
        assert_eq!(cursors(&trimmed), [9, 0]);
    }

    #[test]
    fn keeps_messages_newer_than_an_incomplete_head() {
        let heads = [
            BacklogHead {
                messages: vec![message(1, 5), message(3, 6)],
                is_complete: false,
            },
            BacklogHead {
                messages: vec![message(2, 1), message(4, 2)],
                is_complete: true,
            },
        ];
        let quota = BacklogQuota {
            messages: Some(1),
            bytes: None,
        };
        let mut trimmed = backlog(10);
        assert_eq!(trimmed.drop_oldest(&heads, quota), 3);
        assert_eq!(cursors(&trimmed), [7, 2]);
    }

    #[test]
    fn cached_counts_stay_valid_after_a_drop() {
        let session = |epoch, cursors: [u64; 2]| OfflineSession {
            client: ClientId::new("a").unwrap(),
            epoch: Epoch::new(Revision::new(epoch)),
            need: RetentionNeed {
                cursors: cursors.map(Offset::new).to_vec(),
                filters: Vec::new(),
            },
        };
        let mut backlog = backlog(3);
        backlog.shards[0].cursor = Offset::new(7);
        assert!(backlog.is_valid_for(&session(5, [7, 0])));
        // A new epoch and another cursor: the client has reconnected in between.
        assert!(!backlog.is_valid_for(&session(5, [9, 0])));
        // The same epoch: the cursor has only skipped messages that do not match.
        assert!(backlog.is_valid_for(&session(0, [9, 0])));
    }

    #[test]
    fn trimming_past_the_cursor_resets_counts() {
        let offset = Offset::new;
        let mut counts = ShardBacklog::starting_at(offset(3));
        counts.add(&[message(1, 4), message(1, 6)], offset(9));
        counts.sync(offset(4), offset(2));
        assert_eq!(
            (counts.cursor, counts.counted_to, counts.messages),
            (offset(4), offset(9), 2)
        );
        counts.sync(offset(4), offset(5));
        assert_eq!(counts, ShardBacklog::starting_at(offset(5)));
    }
}
