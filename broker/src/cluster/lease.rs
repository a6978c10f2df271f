//! The lease that allows a node to serve MQTT clients. Once it expires, the cluster may hand the
//! node's clients to other nodes.
//!
//! See `docs/design/liveness.md` for the protocol and its invariants.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_mqtt::time::MonotonicTime;
use tokio::time::Instant;

use crate::state::mailbox::{Mailboxes, ReactorEvent};
use crate::util::Clock;
use crate::util::ids::LeasePeriod;

/// How long this node may continue to serve clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingLease {
    /// The node acknowledges nothing and accepts no connections, because other nodes may have taken
    /// over its clients.
    Expired,
    /// Valid until this instant. The deadline is compared with the clock, so that a process that
    /// was paused notices the expiry as soon as it resumes.
    Until(Instant),
    /// Never expires. Used when no other node could take over the clients, or when the node is
    /// configured to keep serving while it is isolated.
    #[default]
    Unlimited,
}

impl ServingLease {
    pub(super) fn is_expired(self) -> bool {
        match self {
            Self::Expired => true,
            Self::Until(expiry) => expiry <= Instant::now(),
            Self::Unlimited => false,
        }
    }
}

/// The current lease in a form that reactors can check in every turn.
pub(crate) struct Lease {
    /// In monotonic milliseconds; `MonotonicTime::NEVER` while the lease is unlimited.
    expiry_ms: AtomicU64,
    /// The current [`LeasePeriod`]. A reactor learns it through its mailbox, behind the notices of
    /// the takeovers since the previous one, and stays fenced until then.
    period: AtomicU64,
    clock: Clock,
    mailboxes: Arc<Mailboxes>,
}

impl Lease {
    pub(crate) fn new(clock: Clock, mailboxes: &Arc<Mailboxes>) -> Self {
        Self {
            expiry_ms: AtomicU64::new(MonotonicTime::NEVER.millis()),
            period: AtomicU64::new(0),
            clock,
            mailboxes: Arc::clone(mailboxes),
        }
    }

    /// Updates the lease, and notifies the reactors if that changes whether the node may serve
    /// clients. Between updates, reactors compare the expiry with the clock themselves.
    pub(super) fn set(&self, lease: ServingLease) {
        let expiry = match lease {
            ServingLease::Expired => MonotonicTime::from_millis(0),
            ServingLease::Until(instant) => self.clock.monotonic_at(instant),
            ServingLease::Unlimited => MonotonicTime::NEVER,
        };
        if !self.is_valid_at(self.clock.now()) {
            self.period.fetch_add(1, Ordering::SeqCst);
        }
        let previous_ms = self.expiry_ms.swap(expiry.millis(), Ordering::SeqCst);
        // Read the clock after the swap. If a reactor has stopped serving because the previous
        // expiry had passed, `was_valid` is then certain to be false, so a renewal always tells
        // that reactor to resume.
        let now = self.clock.now();
        let was_valid = now.millis() < previous_ms;
        let is_valid = now < expiry;
        // Also notify if the lease had already run out and is now set to a different past expiry:
        // an idle reactor does not check the clock, so it may not have noticed the first expiry.
        let is_newly_expired = !is_valid && previous_ms != expiry.millis();
        if was_valid != is_valid || is_newly_expired {
            self.notify_reactors();
        }
    }

    pub(super) fn notify_reactors(&self) {
        let period = LeasePeriod(self.period.load(Ordering::SeqCst));
        self.mailboxes
            .broadcast(|| ReactorEvent::LeaseChanged(period));
    }

    /// Whether a reactor that has last been told of `period` may serve its clients.
    pub(crate) fn allows(&self, period: LeasePeriod, now: MonotonicTime) -> bool {
        // `set` changes the period before the expiry, so it is read after it.
        self.is_valid_at(now) && self.period.load(Ordering::SeqCst) == period.0
    }

    pub(crate) fn is_valid_at(&self, now: MonotonicTime) -> bool {
        now.millis() < self.expiry_ms.load(Ordering::SeqCst)
    }
}
