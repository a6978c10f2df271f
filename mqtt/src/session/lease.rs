//! Delivery leases. A lease stands for a message that a group, queue or stream has read from the
//! message log, while a session is delivering it. It has no time limit.
//!
//! A member can lose a message in many ways: it disconnects, its session ends or its queue is full.
//! Instead of handling each case, a lease reports its outcome when it is dropped: the message is
//! returned for redelivery unless the lease was acked.

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use quorate_model::ids::Offset;
use quorate_model::object::DeliveryTopic;
use quorate_model::topic::filter::TopicFilter;

use crate::reason::ReasonCode;

/// Collects the outcomes of the leases for one shard of the log.
pub struct AckLedger {
    outcomes: Mutex<Vec<LeaseOutcome>>,
    /// Whether `outcomes` has any. Written only under its lock.
    has_outcomes: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

/// A lease that has been dropped.
#[derive(Debug, PartialEq, Eq)]
pub struct LeaseOutcome {
    pub group: TopicFilter,
    pub offset: Offset,
    /// The message was delivered to a member, or is undeliverable: expired or too large, for
    /// example. Otherwise it is due for redelivery.
    pub is_acked: bool,
    /// See [`DeliveryLease::is_waiting_job`].
    pub is_waiting_job: bool,
    /// See [`AckLedger::lease_to`].
    pub holder: u64,
    /// Tells this delivery from an earlier one of the same message to the same holder.
    pub number: u64,
    /// The error in the client's PUBACK, or why the message could not be sent.
    pub rejection: Option<ReasonCode>,
}

/// Tracks the delivery of one message, and reports to its [`AckLedger`] when dropped.
#[derive(Debug)]
pub struct DeliveryLease {
    group: TopicFilter,
    topic: DeliveryTopic,
    offset: Offset,
    is_redelivery: bool,
    is_acked: AtomicBool,
    is_waiting_job: AtomicBool,
    holder: u64,
    number: u64,
    rejection: OnceLock<ReasonCode>,
    is_cancelled: bool,
    /// A member rejected the message only because its queue was full, so a retry may succeed. The
    /// broker then does not give up on the message, even if it is too large for another member.
    hit_full_queue: AtomicBool,
    /// No other node will try the message if it is too large for the members on this one.
    is_last_attempt: AtomicBool,
    ledger: Arc<AckLedger>,
}

impl AckLedger {
    /// `wake` is called, on the thread that drops the lease, for the first outcome after each
    /// [`Self::take_outcomes`].
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            outcomes: Mutex::default(),
            has_outcomes: AtomicBool::new(false),
            wake: Box::new(wake),
        })
    }

    /// Creates a lease for the group's message at `offset`. Set `is_redelivery` if a member may
    /// have received it before.
    pub fn new_lease(
        self: &Arc<Self>,
        group: &TopicFilter,
        offset: Offset,
        is_redelivery: bool,
    ) -> Arc<DeliveryLease> {
        self.lease_to(0, 0, group, DeliveryTopic::Original, offset, is_redelivery)
    }

    /// Like [`Self::new_lease`], but the caller recognises the recipient by `holder`, and tells its
    /// deliveries of one message apart by `number`. `group` is the filter of its subscription.
    pub fn lease_to(
        self: &Arc<Self>,
        holder: u64,
        number: u64,
        group: &TopicFilter,
        topic: DeliveryTopic,
        offset: Offset,
        is_redelivery: bool,
    ) -> Arc<DeliveryLease> {
        Arc::new(DeliveryLease {
            holder,
            number,
            rejection: OnceLock::new(),
            is_cancelled: false,
            group: group.clone(),
            topic,
            offset,
            is_redelivery,
            is_acked: AtomicBool::new(false),
            is_waiting_job: AtomicBool::new(false),
            hit_full_queue: AtomicBool::new(false),
            is_last_attempt: AtomicBool::new(false),
            ledger: Arc::clone(self),
        })
    }

    /// Returns the outcomes recorded since the last call.
    pub fn take_outcomes(&self) -> Vec<LeaseOutcome> {
        let mut outcomes = self.lock();
        self.has_outcomes.store(false, Ordering::Relaxed);
        std::mem::take(&mut *outcomes)
    }

    #[inline]
    pub fn has_outcomes(&self) -> bool {
        self.has_outcomes.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LeaseOutcome>> {
        // No code panics while holding the lock, so poisoning can be ignored.
        self.outcomes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for AckLedger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AckLedger").finish_non_exhaustive()
    }
}

impl DeliveryLease {
    /// The topic of the PUBLISH. The message keeps the original one, for the ACL rules and so that
    /// subscribers can share it.
    pub(super) fn delivery_topic<'a>(&'a self, original: &'a str) -> Cow<'a, str> {
        self.topic.apply(&self.group, original)
    }

    pub const fn is_redelivery(&self) -> bool {
        self.is_redelivery
    }

    /// Whether the message is a job that the session has queued and not yet sent.
    pub fn is_waiting_job(&self) -> bool {
        self.is_waiting_job.load(Ordering::Relaxed)
    }

    pub(super) fn set_waiting_job(&self, is_waiting: bool) {
        self.is_waiting_job.store(is_waiting, Ordering::Relaxed);
    }

    pub fn mark_queue_full(&self) {
        self.hit_full_queue.store(true, Ordering::Relaxed);
    }

    pub fn hit_full_queue(&self) -> bool {
        self.hit_full_queue.load(Ordering::Relaxed)
    }

    pub fn mark_last_attempt(&self) {
        self.is_last_attempt.store(true, Ordering::Relaxed);
    }

    pub fn is_last_attempt(&self) -> bool {
        self.is_last_attempt.load(Ordering::Relaxed)
    }

    /// Only the first reason is kept.
    pub fn reject(&self, reason: ReasonCode) {
        let _ = self.rejection.set(reason);
    }

    /// Ends the lease without an outcome.
    pub fn cancel(mut self) {
        self.is_cancelled = true;
    }

    /// Marks the message as finished, so that dropping the lease does not cause redelivery.
    pub fn ack(&self) {
        self.is_acked.store(true, Ordering::Relaxed);
    }
}

impl Drop for DeliveryLease {
    fn drop(&mut self) {
        if self.is_cancelled {
            return;
        }
        let mut outcomes = self.ledger.lock();
        let is_first = outcomes.is_empty();
        self.ledger.has_outcomes.store(true, Ordering::Relaxed);
        outcomes.push(LeaseOutcome {
            group: self.group.clone(),
            offset: self.offset,
            is_acked: *self.is_acked.get_mut(),
            is_waiting_job: *self.is_waiting_job.get_mut(),
            holder: self.holder,
            number: self.number,
            rejection: self.rejection.take(),
        });
        drop(outcomes);
        if is_first {
            (self.ledger.wake)();
        }
    }
}
