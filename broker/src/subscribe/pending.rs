//! Tracks SUBSCRIBE and UNSUBSCRIBE packets whose acknowledgement waits for commands to commit.

use std::collections::HashMap;
use std::num::NonZeroU32;

use foldhash::fast::RandomState;
use quorate_model::ids::Revision;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;

use crate::ids::{ConnectionKey, SessionHandle};
use crate::routing::Subscriber;
use crate::util::Slab;

/// A subscription whose `AddRoute` command is in flight.
pub(super) type RouteRequest = (SessionHandle, TopicFilter);

/// Counts the route requests that were made while an earlier `AddRoute` for the same filter was in
/// flight. A failed `AddRoute` normally removes its subscription, but must not do so if the session
/// has requested that subscription again.
#[derive(Debug, Default)]
pub(super) struct RepeatedRequests(HashMap<RouteRequest, usize, RandomState>);

impl RepeatedRequests {
    pub(super) fn add(&mut self, request: RouteRequest) {
        *self.0.entry(request).or_default() += 1;
    }

    pub(super) fn remove(&mut self, request: &RouteRequest) {
        if let Some(count) = self.0.get_mut(request) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(request);
            }
        }
        if self.0.is_empty() {
            // Free the capacity left by a burst.
            self.0.shrink_to_fit();
        }
    }

    pub(super) fn contains(&self, request: &RouteRequest) -> bool {
        self.0.contains_key(request)
    }
}

/// Bounds the memory of pending SUBSCRIBEs, which pile up while other nodes are slow to apply
/// routes.
const MAX_PENDING_SUBSCRIBE_BYTES: usize = 32 * 1024 * 1024;

/// The SUBSCRIBE packets that await a SUBACK, and their total size.
#[derive(Debug, Default)]
pub(super) struct PendingSubscribes {
    entries: Slab<PendingSubscribe>,
    bytes: usize,
}

impl PendingSubscribes {
    /// Whether new subscriptions must be refused.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= MAX_PENDING_SUBSCRIBE_BYTES
    }

    /// The slot that the next `insert` will use.
    pub(super) fn next_slot(&self) -> u32 {
        self.entries.next_index()
    }

    pub(super) fn insert(&mut self, pending: PendingSubscribe) {
        self.bytes += pending.memory_size();
        self.entries.insert(pending);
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

    pub(super) fn remove(&mut self, slot: u32) -> PendingSubscribe {
        let pending = self.entries.remove(slot);
        self.bytes -= pending.memory_size();
        pending
    }
}

/// A SUBSCRIBE that awaits its SUBACK.
#[derive(Debug)]
pub(super) struct PendingSubscribe {
    pub(super) session: SessionHandle,
    pub(super) connection: ConnectionKey,
    pub(super) packet_id: PacketId,
    pub(super) subscription_id: Option<NonZeroU32>,
    pub(super) filters: Vec<PendingFilter>,
    /// Commands still in flight, summed over all filters.
    pub(super) pending_commands: usize,
}

impl PendingSubscribe {
    fn memory_size(&self) -> usize {
        let filters = self.filters.iter().map(PendingFilter::memory_size);
        size_of::<Self>() + filters.sum::<usize>()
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
    /// to store it in the persistent session.
    pub(super) pending_commands: usize,
    /// The filter is counted in `RepeatedRequests`.
    pub(super) is_repeated: bool,
    /// The session already had this subscription and keeps it even if a command fails.
    pub(super) survives_rejection: bool,
    /// The session is persistent and receives this filter's messages from the message log.
    pub(super) is_logged: bool,
    /// If `is_logged`, the revision after which messages come from the message log. Set when the
    /// subscription commits.
    pub(super) logged_since: Revision,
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
            is_repeated: false,
            survives_rejection: false,
            is_logged: false,
            logged_since: Subscriber::LIVE,
            reason_code,
        }
    }

    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.filter.as_str().len()
    }

    /// Whether to send retained messages after the SUBACK. Shared subscriptions get none.
    pub(super) fn wants_retained(&self) -> bool {
        let is_requested = match self.options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => !self.existed,
            RetainHandling::Never => false,
        };
        let is_granted = self.reason_code < ReasonCode::UnspecifiedError.byte();
        is_requested && is_granted && self.filter.share_group().is_none()
    }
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
