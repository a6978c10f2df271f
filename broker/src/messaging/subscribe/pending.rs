//! Tracks SUBSCRIBE and UNSUBSCRIBE packets whose acknowledgement waits for the cluster.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU32;

use foldhash::fast::RandomState;
use quorate_model::ids::{ObjectId, Revision};
use quorate_model::message_log::objects::StreamPosition;
use quorate_model::object::{StreamStart, SyntaxError};
use quorate_model::session::replay::ReplayKey;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;

use crate::state::session::RetainedCursor;
use crate::util::Slab;
use crate::util::ids::{ConnectionKey, SessionHandle};

/// A subscription that a SUBSCRIBE has requested.
pub(super) type Request = (SessionHandle, TopicFilter);

/// The capacity that `OpenRequests` keeps after a burst.
const IDLE_CAPACITY: usize = 64;

/// The unanswered requests for each subscription. Several can overlap, and the subscription is
/// undone only if all of them are refused.
#[derive(Debug, Default)]
pub(super) struct OpenRequests(HashMap<Request, OpenRequest, RandomState>);

#[derive(Debug)]
struct OpenRequest {
    count: usize,
    is_kept: bool,
}

impl OpenRequests {
    /// `is_kept` means that the subscription stays even after a refusal. It is ignored if an
    /// earlier request is open, because the subscription may exist only because of that one.
    pub(super) fn open(&mut self, request: Request, is_kept: bool) {
        let first = OpenRequest { count: 0, is_kept };
        self.0.entry(request).or_insert(first).count += 1;
    }

    /// Whether the subscription exists only because of unanswered requests.
    pub(super) fn is_new(&self, request: &Request) -> bool {
        self.0.get(request).is_some_and(|open| !open.is_kept)
    }

    /// Returns whether the subscription must be undone.
    pub(super) fn close(&mut self, request: &Request, is_granted: bool) -> bool {
        let Some(open) = self.0.get_mut(request) else {
            panic!("a subscription request was answered twice: {request:?}");
        };
        open.count -= 1;
        open.is_kept |= is_granted;
        if open.count > 0 {
            return false;
        }
        let is_kept = open.is_kept;
        self.0.remove(request);
        if self.0.is_empty() {
            self.0.shrink_to(IDLE_CAPACITY);
        }
        !is_kept
    }
}

/// Bounds the memory of pending SUBSCRIBEs, which pile up while other nodes are slow to apply
/// routes.
const MAX_PENDING_SUBSCRIBE_BYTES: usize = 32 * 1024 * 1024;

/// The SUBSCRIBE packets that await a SUBACK or the result of a command, and their total size.
#[derive(Debug, Default)]
pub(super) struct PendingSubscribes {
    entries: Slab<PendingSubscribe>,
    bytes: usize,
    /// The slots of the waiting entries, ordered by each part of their `Wait`.
    by_deadline: BTreeSet<(MonotonicTime, u32)>,
    by_revision: BTreeSet<(Revision, u32)>,
}

/// When a pending SUBSCRIBE is to be looked at again, at the latest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    pub(super) deadline: MonotonicTime,
    /// The wait also ends when the visibility watermark reaches this revision.
    pub(super) revision: Option<Revision>,
}

impl PendingSubscribes {
    /// Whether new subscriptions must be refused.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= MAX_PENDING_SUBSCRIBE_BYTES
    }

    pub(super) fn insert(&mut self, pending: PendingSubscribe) -> u32 {
        self.bytes += pending.memory_size();
        self.entries.insert(pending)
    }

    pub(super) fn push_filter(&mut self, slot: u32, filter: PendingFilter) {
        self.bytes += filter.memory_size();
        let pending = &mut self.entries[slot];
        pending.pending_commands += filter.pending_commands;
        pending.filters.push(filter);
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> &mut PendingSubscribe {
        &mut self.entries[slot]
    }

    /// The entry must be finished. A late result or timer would otherwise reach the next SUBSCRIBE
    /// that uses its slot.
    pub(super) fn remove(&mut self, slot: u32) {
        let pending = self.entries.remove(slot);
        assert_eq!(pending.stage, Stage::Answered, "no SUBACK was sent");
        assert!(!pending.is_committing(), "a command is still in flight");
        assert!(pending.wait.is_none(), "the SUBSCRIBE is still waiting");
        self.bytes -= pending.memory_size();
    }

    /// Replaces or ends the entry's wait.
    pub(super) fn set_wait(&mut self, slot: u32, wait: Option<Wait>) {
        let current = &mut self.entries[slot].wait;
        if let Some(previous) = current.take() {
            self.by_deadline.remove(&(previous.deadline, slot));
            if let Some(revision) = previous.revision {
                self.by_revision.remove(&(revision, slot));
            }
        }
        *current = wait;
        if let Some(Wait { deadline, revision }) = wait {
            self.by_deadline.insert((deadline, slot));
            self.by_revision
                .extend(revision.map(|revision| (revision, slot)));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn next_revision(&self) -> Option<Revision> {
        self.by_revision.first().map(|(revision, _)| *revision)
    }

    pub(super) fn timed_out(&self, now: MonotonicTime) -> Vec<u32> {
        let due = self.by_deadline.range(..=(now, u32::MAX));
        due.map(|(_, slot)| *slot).collect()
    }

    pub(super) fn visible(&self, watermark: Revision) -> Vec<u32> {
        let due = self.by_revision.range(..=(watermark, u32::MAX));
        due.map(|(_, slot)| *slot).collect()
    }
}

/// A SUBSCRIBE that awaits its SUBACK.
#[derive(Debug)]
pub(super) struct PendingSubscribe {
    pub(super) session: SessionHandle,
    pub(super) is_persistent: bool,
    pub(super) connection: ConnectionKey,
    pub(super) packet_id: PacketId,
    pub(super) subscription_id: Option<NonZeroU32>,
    /// The user property that says where to start in a stream.
    pub(super) stream_start: Option<Result<StreamStart, SyntaxError>>,
    /// Why the first subscription to a stream or queue was refused.
    pub(super) reason_string: Option<String>,
    /// The number of filters in the packet. `filters` has the ones handled so far.
    pub(super) filter_count: usize,
    pub(super) filters: Vec<PendingFilter>,
    /// Commands still in flight, summed over all filters.
    pub(super) pending_commands: usize,
    /// The filters that get retained messages wait for a `Barrier` command.
    pub(super) awaits_barrier: bool,
    pub(super) stage: Stage,
    /// When the filters that are still waiting are refused.
    pub(super) deadline: MonotonicTime,
    pub(super) wait: Option<Wait>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The commands for the filters are in flight.
    Committing,
    /// The other nodes have yet to apply them. A persistent session also waits for the checkpoint
    /// with its new replays and stream positions.
    Propagating,
    /// The SUBACK has been sent. The entry remains for the commands that are still in flight.
    Answered,
}

impl PendingSubscribe {
    pub(super) fn memory_size(&self) -> usize {
        let filters = self.filters.iter().map(PendingFilter::memory_size);
        size_of::<Self>() + filters.sum::<usize>()
    }

    pub(super) const fn is_committing(&self) -> bool {
        self.pending_commands > 0 || self.awaits_barrier
    }

    fn granted(&self) -> impl Iterator<Item = &PendingFilter> {
        self.filters.iter().filter(|filter| filter.is_granted())
    }

    /// The revision that every node must have applied before the SUBACK.
    pub(super) fn required_revision(&self) -> Revision {
        let filters = self.granted();
        let revisions = filters.map(PendingFilter::required_revision);
        revisions.max().unwrap_or_default()
    }

    /// Refuses the filters that are still waiting for a command or for other nodes.
    pub(super) fn refuse_unconfirmed(&mut self, watermark: Revision) {
        for filter in &mut self.filters {
            if filter.pending_commands > 0
                || (self.awaits_barrier && filter.needs_barrier())
                || filter.required_revision() > watermark
            {
                filter.refuse();
            }
        }
    }

    /// The replays that follow the SUBACK. Each first waits for the pending retained messages up to
    /// `wait_for_seq`.
    pub(super) fn replays(&self, wait_for_seq: u64) -> Vec<(ReplayKey, RetainedCursor)> {
        let filters = self.filters.iter().filter(|filter| filter.wants_retained());
        let replays = filters.map(|filter| {
            let qos = filter.options.qos;
            let id = self.subscription_id;
            let logged_since = if filter.is_logged {
                filter.stored_at
            } else {
                Revision::default()
            };
            let cursor = RetainedCursor {
                wait_for_seq,
                ..RetainedCursor::new(qos, id, logged_since)
            };
            let key = ReplayKey {
                requested_at: filter.stored_at,
                filter: filter.filter.clone(),
            };
            (key, cursor)
        });
        replays.collect()
    }
}

/// One topic filter of a pending SUBSCRIBE.
#[derive(Debug)]
pub(super) struct PendingFilter {
    pub(super) filter: TopicFilter,
    pub(super) options: SubscriptionOptions,
    /// The session was already subscribed to this filter.
    pub(super) existed: bool,
    /// The number of commands in flight for this filter. There may be one to add its route and one
    /// to store it in the persistent session. A seek counts as one more.
    pub(super) pending_commands: usize,
    /// The filter was admitted, so it is counted in `OpenRequests`.
    pub(super) is_open: bool,
    /// The session already had this subscription and keeps it even after a refusal.
    pub(super) survives_rejection: bool,
    /// One of the filter's commands was proposed after it entered the router, and so serves as the
    /// barrier for its retained messages.
    pub(super) has_own_barrier: bool,
    /// The session is persistent and receives this filter's messages from the message log.
    pub(super) is_logged: bool,
    /// The revision that stored this request in the persistent session, or else zero.
    pub(super) stored_at: Revision,
    /// The revision that added this node's route. Zero if the route is visible or not needed.
    pub(super) route_revision: Revision,
    /// The revision from which the persistent session has had the subscription.
    pub(super) stored_since: Revision,
    /// The result of its seek in that stream.
    pub(super) start: Option<(ObjectId, StreamPosition)>,
    pub(super) reason_code: u8,
}

impl PendingFilter {
    /// A new, live subscription that waits for no command.
    pub(super) fn new(filter: TopicFilter, options: SubscriptionOptions, reason_code: u8) -> Self {
        Self {
            filter,
            options,
            existed: false,
            pending_commands: 0,
            is_open: false,
            survives_rejection: false,
            has_own_barrier: false,
            is_logged: false,
            stored_at: Revision::default(),
            route_revision: Revision::default(),
            stored_since: Revision::default(),
            start: None,
            reason_code,
        }
    }

    pub(super) fn memory_size(&self) -> usize {
        size_of::<Self>() + size_of::<(Request, OpenRequest)>() + self.filter.as_str().len()
    }

    pub(super) fn is_granted(&self) -> bool {
        self.reason_code < ReasonCode::UnspecifiedError.byte()
    }

    /// Refuses the filter, keeping any more specific error code that it already has.
    pub(super) fn refuse(&mut self) {
        self.reason_code = self.reason_code.max(ReasonCode::UnspecifiedError.byte());
    }

    /// The subscription misses the messages of a node that lacks this revision.
    fn required_revision(&self) -> Revision {
        if self.filter.is_for_object() {
            // Publishers store the messages for the object, whoever subscribes.
            return Revision::default();
        }
        self.route_revision.max(self.stored_since)
    }

    /// Whether the filter relies on a barrier that its SUBSCRIBE has proposed.
    pub(super) fn needs_barrier(&self) -> bool {
        self.wants_retained() || self.start.is_some()
    }

    /// Whether to send retained messages after the SUBACK. Shared subscriptions get none.
    pub(super) fn wants_retained(&self) -> bool {
        self.is_granted() && requests_retained(&self.filter, self.options, self.existed)
    }
}

/// `existed` means that the session was already subscribed to `filter`.
pub(super) fn requests_retained(
    filter: &TopicFilter,
    options: SubscriptionOptions,
    existed: bool,
) -> bool {
    let is_requested = match options.retain_handling {
        RetainHandling::Always => true,
        RetainHandling::IfNew => !existed,
        RetainHandling::Never => false,
    };
    is_requested && filter.share_group().is_none() && !filter.is_for_object()
}

/// An UNSUBSCRIBE that awaits its UNSUBACK.
#[derive(Debug)]
pub(super) struct PendingUnsubscribe {
    pub(super) session: SessionHandle,
    pub(super) connection: ConnectionKey,
    pub(super) packet_id: PacketId,
    /// The reason codes for the UNSUBACK, one per filter.
    pub(super) reason_codes: Vec<u8>,
    /// Persistent subscriptions whose removal from the cluster state is still in flight.
    pub(super) pending_commands: usize,
}
