//! Counts and logs the messages that retention removes before their consumers have them.

use std::cmp::Reverse;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::access::UserName;
use quorate_model::fair_map::FairMap;
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use tokio::time::Instant;

/// Each cause is logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropCause {
    /// The session or group expired or was deleted.
    ConsumerEnded,
    MessageExpired,
    /// An offline session exceeded its own quota, or a tenant its quota of stored bytes.
    BacklogQuota,
    /// The log ran short of space, and the consumer held the most.
    LogFull,
    /// The message was damaged on every replica, and an operator has discarded it.
    Lost,
}

/// Messages that were dropped together.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    pub(super) messages: u64,
    /// Each consumer that lost some, with its principal and its loss.
    consumers: Vec<(ReaderId, Option<UserName>, u64)>,
}

/// The messages that one session has lost to one cause.
#[derive(Clone, Copy, Debug)]
pub struct BacklogLoss {
    pub messages: u64,
    pub first: Instant,
    pub last: Instant,
}

/// What this core has dropped, by cause.
#[derive(Debug, Default)]
pub(crate) struct Drops([CauseState; DropCause::ALL.len()]);

#[derive(Debug, Default)]
struct CauseState {
    messages: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
    /// When a consumer last lost messages, and the tenant of the one that lost the most.
    latest: Mutex<Option<(Instant, TenantId)>>,
    /// For the diagnosis of clients. The space is charged to their principals.
    losses: Mutex<FairMap<ClientId, Option<UserName>, BacklogLoss>>,
}

impl CauseState {
    fn record_loss(&self, client: &ClientId, user: Option<&UserName>, messages: u64) {
        let now = Instant::now();
        let mut losses = self.losses.lock();
        let previous = losses.get(client);
        let loss = BacklogLoss {
            messages: messages + previous.map_or(0, |loss| loss.messages),
            first: previous.map_or(now, |loss| loss.first),
            last: now,
        };
        losses.insert_in(client.tenant(), client.clone(), user.cloned(), loss);
    }
}

impl DropCause {
    pub const ALL: [Self; 5] = [
        Self::ConsumerEnded,
        Self::MessageExpired,
        Self::BacklogQuota,
        Self::LogFull,
        Self::Lost,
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
                "backlog quota reached (sessions.max_backlog_messages, sessions.max_backlog_bytes \
                 or a tenant's stored bytes); dropping the oldest messages"
            }
            Self::Lost => "messages are damaged on every replica; dropping them as confirmed",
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
        self.consumers
            .push((consumer.clone(), user.cloned(), messages));
    }
}

impl Drops {
    pub(crate) fn count(&self, cause: DropCause) -> u64 {
        self.0[cause as usize].messages.load(Relaxed)
    }

    pub(crate) fn losses_of(&self, client: &ClientId) -> Vec<(DropCause, BacklogLoss)> {
        let loss_to = |cause: DropCause| {
            let losses = self.0[cause as usize].losses.lock();
            losses.get(client).map(|loss| (cause, *loss))
        };
        DropCause::ALL.into_iter().filter_map(loss_to).collect()
    }

    /// How long ago a consumer last lost messages for lack of space, and its tenant.
    pub(crate) fn last_overflow(&self) -> Option<(Duration, TenantId)> {
        let causes = DropCause::ALL.into_iter();
        let overflows = causes.filter(|cause| cause.is_overflow());
        let latest = overflows.filter_map(|cause| *self.0[cause as usize].latest.lock());
        latest.max().map(|(at, tenant)| (at.elapsed(), tenant))
    }

    pub(super) fn record(&self, cause: DropCause, dropped: &Dropped) {
        if dropped.messages == 0 {
            return;
        }
        let state = &self.0[cause as usize];
        let total = state.messages.fetch_add(dropped.messages, Relaxed) + dropped.messages;
        for (consumer, user, messages) in &dropped.consumers {
            if let ReaderId::Session(client) = consumer {
                state.record_loss(client, user.as_ref(), *messages);
            }
        }
        let consumers = &dropped.consumers;
        let worst = consumers
            .iter()
            .min_by_key(|(.., messages)| Reverse(*messages));
        if let Some((consumer, ..)) = worst {
            *state.latest.lock() = Some((Instant::now(), consumer.tenant()));
        }
        let mut warned_at = state.warned_at.lock();
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *warned_at = Some(Instant::now());
        tracing::warn!(
            messages = dropped.messages,
            sessions = (!consumers.is_empty()).then_some(consumers.len()),
            client = worst.map(|(consumer, ..)| consumer.name()),
            user = worst.and_then(|(_, user, _)| user.as_ref().map(UserName::as_str)),
            total,
            "{}",
            cause.warning()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_add_up_for_each_session() {
        let [small, large] = ["small", "large"].map(|id| ClientId::new(id).unwrap());
        let mut dropped = Dropped::default();
        dropped.add(&ReaderId::Session(small.clone()), None, 2);
        dropped.add(&ReaderId::Session(large), None, 100);
        let drops = Drops::default();
        drops.record(DropCause::BacklogQuota, &dropped);
        drops.record(DropCause::BacklogQuota, &dropped);
        let losses = drops.losses_of(&small).into_iter();
        let losses: Vec<_> = losses.map(|(cause, loss)| (cause, loss.messages)).collect();
        assert_eq!(losses, [(DropCause::BacklogQuota, 4)]);
    }

    #[test]
    fn last_overflow_names_the_tenant_that_lost_the_most() {
        let tenants = [1, 2].map(TenantId::new);
        let mut dropped = Dropped::default();
        for (tenant, messages) in tenants.into_iter().zip([100, 2]) {
            let client = ClientId::in_tenant(tenant, "meter").unwrap();
            dropped.add(&ReaderId::Session(client), None, messages);
        }
        let drops = Drops::default();
        drops.record(DropCause::MessageExpired, &dropped);
        assert_eq!(drops.last_overflow(), None);
        drops.record(DropCause::LogFull, &dropped);
        assert_eq!(drops.last_overflow().unwrap().1, tenants[0]);
    }
}
