//! The space that the message log may use on one core, and what happens as it fills.
//!
//! ```text
//! needed messages:  60% alarm    70% refuse    87.5% drop
//! all on disk:      93.75% compact eagerly    106.25% heavy publishers wait    112.5% all wait
//! ```
//!
//! A budget knows nothing about sessions. Whatever owns a set of shards can have one.

use std::time::Duration;

use quorate_conf::{ByteSize, SessionsConfig};
use quorate_model::cluster::log_limits::{LogLimitsUpdate, SessionLimits};
use quorate_model::ids::Timestamp;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;

use crate::config::{CoreConfig, millis};
use crate::message_log::index::Expiry;
use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;

pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// A message is kept this long beyond its Message Expiry Interval, because a broker's estimate of
/// cluster time can be behind. Until then, it takes the space of messages that are still wanted.
const MESSAGE_EXPIRY_GRACE_MS: u64 = 2_000;
/// Newer messages are charged to nobody, because even the consumers that keep up have not committed
/// their progress through them.
pub(super) const SETTLING_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::message_log) struct Budget {
    pub(super) bytes: u64,
}

/// A state begins when the needed messages exceed `start`, and ends when they are down to `end`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threshold {
    pub(super) start: u64,
    pub(super) end: u64,
}

impl Budget {
    pub(super) fn of_sessions(config: &CoreConfig, view: &ClusterView) -> Self {
        let configured = config.storage.read().sessions.max_log_bytes.bytes();
        let recorded = view.log_limits().sessions.as_ref();
        let recorded = recorded.map_or(0, |limits| limits.log_bytes);
        Self::within_disks(configured.max(recorded), view)
    }

    /// The sessions' budget for this value of `sessions.max_log_bytes`.
    pub(super) fn within_disks(max_log_bytes: u64, view: &ClusterView) -> Self {
        let disks = view.log_limits().budget;
        let bytes = max_log_bytes.min(disks.map_or(u64::MAX, |disks| disks.sessions));
        Self { bytes }
    }

    /// `None` while the disks are unknown, as in cluster version 3.
    pub(in crate::message_log) fn of_objects(view: &ClusterView) -> Option<Self> {
        let bytes = view.log_limits().budget?.objects;
        Some(Self { bytes })
    }

    /// The size of needed messages that retention maintains in a full log.
    pub(in crate::message_log) const fn max_live_bytes(self) -> u64 {
        self.eviction().end
    }

    const fn part(self, numerator: u64, denominator: u64) -> u64 {
        (self.bytes / denominator).saturating_mul(numerator)
    }

    pub(super) const fn alarm(self) -> Threshold {
        Threshold {
            start: self.part(60, 100),
            end: self.part(55, 100),
        }
    }

    pub(super) const fn refusal(self) -> Threshold {
        Threshold {
            start: self.part(70, 100),
            end: self.part(65, 100),
        }
    }

    pub(super) const fn eviction(self) -> Threshold {
        Threshold {
            start: self.part(14, 16),
            end: self.part(13, 16),
        }
    }

    /// For the consumers that refuse publishes. Up to here, they still get wills and events.
    pub(super) const fn reserve(self) -> Threshold {
        Threshold {
            start: self.part(90, 100),
            end: self.part(85, 100),
        }
    }

    /// Protected backlogs count towards [`Self::eviction`] only up to this size. A flood can take
    /// them beyond it before it is refused, and other consumers must not pay for that.
    pub(super) const fn max_protected_bytes(self) -> u64 {
        self.part(12, 16)
    }

    /// How much the shards keep for the whole grace period of addressed messages.
    pub(super) const fn grace_bytes(self) -> u64 {
        self.part(1, 16)
    }

    /// Whether the shards take so much that even a costly compaction is worthwhile.
    pub(super) const fn is_short(self, stored_bytes: u64) -> bool {
        stored_bytes >= self.part(15, 16)
    }

    /// Whether a shard that has grown by `growth` since it was last searched for garbage must be
    /// searched again at once. A large backlog can keep the log short of space for days.
    pub(super) const fn is_survey_urgent(self, stored_bytes: u64, growth: u64) -> bool {
        let may_appends_wait = stored_bytes > self.part(17, 16);
        let max_growth = if self.is_short(stored_bytes) {
            self.part(1, 256)
        } else {
            self.part(1, 32)
        };
        may_appends_wait || growth > max_growth
    }

    /// The size of the shards above which appends wait. Garbage collection can always get below it.
    pub(super) const fn max_stored_bytes(self, is_refusing: bool) -> u64 {
        if is_refusing {
            // The refused consumers alone may have reached the usual limit.
            self.part(2, 1)
        } else {
            self.part(9, 8)
        }
    }
}

impl Threshold {
    /// By how much `live_bytes` must fall to end the state, which may be active already.
    pub(super) const fn excess(self, live_bytes: u64, is_active: bool) -> u64 {
        if is_active || live_bytes > self.start {
            live_bytes.saturating_sub(self.end)
        } else {
            0
        }
    }
}

/// The least garbage that is worth compacting. The Raft log is purged in steps, so compacting less
/// might free no space.
pub(super) const fn min_garbage_bytes(config: &CoreConfig) -> u64 {
    2 * config.compaction.shard_purge_bytes
}

/// The messages that may be removed at `now`, although they have not been consumed.
pub(crate) fn expiry(config: &CoreConfig, view: &ClusterView, now: Timestamp) -> Expiry {
    let configured = max_age_ms(&config.storage.read().sessions);
    let recorded = view.log_limits().sessions.as_ref();
    let recorded = recorded.map_or(0, |limits| limits.message_age_ms);
    Expiry {
        appended_before: now.minus_millis(configured.max(recorded)),
        expires_before: now.minus_millis(MESSAGE_EXPIRY_GRACE_MS),
    }
}

fn max_age_ms(config: &SessionsConfig) -> u64 {
    let max_age = config.max_message_age;
    max_age.map_or(u64::MAX, |age| millis(age.get()))
}

pub(super) fn configured_limits(config: &SessionsConfig) -> SessionLimits {
    let mut protected = Vec::from_iter(config.refuse_when_full.iter().map(ToString::to_string));
    protected.sort();
    protected.dedup();
    SessionLimits {
        log_bytes: config.max_log_bytes.bytes(),
        message_age_ms: max_age_ms(config),
        backlog_messages: config.max_backlog_messages.map_or(u64::MAX, u64::from),
        backlog_bytes: config.max_backlog_bytes.map_or(u64::MAX, ByteSize::bytes),
        protected,
    }
}

/// The limits that this core enforces.
pub(super) fn limits(config: &CoreConfig, view: &ClusterView) -> SessionLimits {
    let configured = configured_limits(&config.storage.read().sessions);
    match &view.log_limits().sessions {
        Some(recorded) => configured.relaxed_by(recorded),
        None => configured,
    }
}

pub(in crate::message_log) async fn commit(
    core: &Core,
    update: LogLimitsUpdate,
) -> Result<(), ProposeError> {
    let command = Command::UpdateLogLimits(Box::new(update));
    core.propose_with_timeout(command, COMMIT_TIMEOUT).await?;
    Ok(())
}

/// How long a check can wait, if messages must take `bytes` more before its result changes.
pub(super) fn time_to_fill(bytes: u64) -> Duration {
    const MAX_BYTES_PER_MS: u64 = 1 << 20;
    Duration::from_millis((bytes / MAX_BYTES_PER_MS).clamp(10, 1_000))
}
