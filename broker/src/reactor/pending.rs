//! SUBSCRIBE and UNSUBSCRIBE packets that the cluster has not decided yet.

use std::collections::HashMap;
use std::num::NonZeroU32;

use foldhash::fast::RandomState;
use quorate_model::ids::Revision;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;

use crate::connection::ConnectionKey;
use crate::places::Slab;
use crate::session_table::SessionKey;

/// Whose subscription depends on a route that is not decided.
pub(super) type RouteRequest = (SessionKey, SessionNumber, TopicFilter);

/// Those that were made while another one for the same filter was under way, perhaps of
/// the same session: what becomes of the earlier one must not undo them.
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
            // What a storm needed is not kept.
            self.0.shrink_to_fit();
        }
    }

    pub(super) fn contains(&self, request: &RouteRequest) -> bool {
        self.0.contains_key(request)
    }
}

/// While other nodes do not heed what was decided, clients may ask for more and more.
const MOST_BYTES: usize = 32 * 1024 * 1024;

/// All SUBSCRIBE packets that are not answered yet.
#[derive(Debug)]
pub(super) struct PendingSubscribes {
    all: Slab<PendingSubscribe>,
    bytes: usize,
}

impl PendingSubscribes {
    pub(super) const fn new() -> Self {
        Self {
            all: Slab::new(),
            bytes: 0,
        }
    }

    /// Whether no more may be asked for.
    pub(super) const fn are_too_many(&self) -> bool {
        self.bytes >= MOST_BYTES
    }

    /// Where the next one will be.
    pub(super) fn vacant(&self) -> u32 {
        self.all.vacant()
    }

    pub(super) fn insert(&mut self, pending: PendingSubscribe) {
        self.bytes += pending.bytes();
        self.all.insert(pending);
    }

    pub(super) fn get_mut(&mut self, place: u32) -> &mut PendingSubscribe {
        &mut self.all[place]
    }

    pub(super) fn remove(&mut self, place: u32) -> PendingSubscribe {
        let pending = self.all.remove(place);
        self.bytes -= pending.bytes();
        pending
    }
}

/// A SUBSCRIBE that is not answered yet.
#[derive(Debug)]
pub(super) struct PendingSubscribe {
    pub(super) session: SessionKey,
    pub(super) number: SessionNumber,
    pub(super) connection: ConnectionKey,
    pub(super) packet_id: PacketId,
    pub(super) subscription_id: Option<NonZeroU32>,
    pub(super) filters: Vec<PendingFilter>,
    /// How many of its filters are not decided.
    pub(super) undecided: usize,
}

impl PendingSubscribe {
    fn bytes(&self) -> usize {
        let filters = self.filters.iter();
        let filters = filters.map(|it| size_of::<PendingFilter>() + it.filter.as_str().len());
        size_of::<Self>() + filters.sum::<usize>()
    }
}

#[derive(Debug)]
pub(super) struct PendingFilter {
    pub(super) filter: TopicFilter,
    pub(super) options: SubscriptionOptions,
    pub(super) existed: bool,
    /// How much the cluster has not decided of it: its route, and whether it is kept.
    pub(super) undecided: usize,
    /// It is one of the repeated requests.
    pub(super) is_repeated: bool,
    /// The session had it before, and keeps it whatever the cluster decides.
    pub(super) is_kept: bool,
    /// The session is kept, and gets its messages out of the message log.
    pub(super) is_logged: bool,
    /// After which entry its messages come out of the message log, if they do.
    pub(super) since: Revision,
    /// As the SUBACK is to say.
    pub(super) code: u8,
}

impl PendingFilter {
    /// Those who share messages get none that were there before.
    pub(super) fn wants_retained(&self) -> bool {
        let wants = match self.options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => !self.existed,
            RetainHandling::Never => false,
        };
        let is_granted = self.code < ReasonCode::UnspecifiedError.byte();
        wants && is_granted && self.filter.share_group().is_none()
    }
}

/// An UNSUBSCRIBE that is not answered yet.
#[derive(Debug)]
pub(super) struct PendingUnsubscribe {
    pub(super) session: SessionKey,
    pub(super) number: SessionNumber,
    pub(super) connection: ConnectionKey,
    pub(super) packet_id: PacketId,
    /// As the UNSUBACK is to say.
    pub(super) codes: Vec<u8>,
    /// How many of its subscriptions the cluster still has.
    pub(super) undecided: usize,
}
