//! Counts and logs the messages that retention removes before their consumers have them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::access::UserName;
use quorate_model::session::reader_id::ReaderId;
use tokio::time::Instant;

/// Each cause is logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropCause {
    /// The session or group expired or was deleted.
    ConsumerEnded,
    MessageExpired,
    /// An offline session exceeded its own quota.
    BacklogQuota,
    /// The log ran short of space, and the consumer held the most.
    LogFull,
}

/// Messages that were dropped together.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    pub(super) messages: u64,
    consumers: usize,
    /// The consumer that lost the most, with its principal and its loss.
    worst: Option<(ReaderId, Option<UserName>, u64)>,
}

/// What this core has dropped, by cause.
#[derive(Debug, Default)]
pub(crate) struct Drops([CauseState; DropCause::ALL.len()]);

#[derive(Debug, Default)]
struct CauseState {
    messages: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
}

impl DropCause {
    pub const ALL: [Self; 4] = [
        Self::ConsumerEnded,
        Self::MessageExpired,
        Self::BacklogQuota,
        Self::LogFull,
    ];

    /// Whether the messages were dropped for lack of space.
    pub const fn is_overflow(self) -> bool {
        matches!(self, Self::BacklogQuota | Self::LogFull)
    }

    const fn warning(self) -> &'static str {
        match self {
            Self::ConsumerEnded => "sessions expired or were deleted; dropping their backlogs",
            Self::MessageExpired => {
                "undelivered messages expired (Message Expiry Interval or \
                 sessions.max_message_age); dropping them"
            }
            Self::BacklogQuota => {
                "backlog quota reached (sessions.max_backlog_messages or \
                 sessions.max_backlog_bytes); dropping the oldest messages"
            }
            Self::LogFull => {
                "message log is nearly full (sessions.max_log_bytes); dropping the oldest messages \
                 of the largest backlogs"
            }
        }
    }
}

impl Dropped {
    /// Messages whose consumers are not known.
    pub(super) fn unattributed(messages: u64) -> Self {
        Self {
            messages,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, consumer: &ReaderId, user: Option<&UserName>, messages: u64) {
        if messages == 0 {
            return;
        }
        self.messages += messages;
        self.consumers += 1;
        if self
            .worst
            .as_ref()
            .is_none_or(|(.., most)| messages > *most)
        {
            self.worst = Some((consumer.clone(), user.cloned(), messages));
        }
    }
}

impl Drops {
    pub(crate) fn count(&self, cause: DropCause) -> u64 {
        self.0[cause as usize].messages.load(Relaxed)
    }

    pub(super) fn record(&self, cause: DropCause, dropped: &Dropped) {
        if dropped.messages == 0 {
            return;
        }
        let state = &self.0[cause as usize];
        let total = state.messages.fetch_add(dropped.messages, Relaxed) + dropped.messages;
        let mut warned_at = state.warned_at.lock();
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *warned_at = Some(Instant::now());
        let worst = dropped.worst.as_ref();
        tracing::warn!(
            messages = dropped.messages,
            sessions = (dropped.consumers > 0).then_some(dropped.consumers),
            client = worst.map(|(consumer, ..)| consumer.name()),
            user = worst.and_then(|(_, user, _)| user.as_ref().map(UserName::as_str)),
            total,
            "{}",
            cause.warning()
        );
    }
}
