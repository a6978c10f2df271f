//! Decides what to do with a published message, given where it must go.

use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_mqtt::message::MessageRef;

use crate::messaging::forwarding::Destinations;
use crate::messaging::persistent::{AppendSource, fits_into_log};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetainAction {
    NotRequested,
    Propose,
    /// The message cannot be retained. It is delivered only if it cannot be refused.
    OverQuota,
    /// The proposal queue is at its hard limit.
    Overloaded,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// Whether subscribers and peers get the message now. False if they already have it.
    pub(super) is_live: bool,
    pub(super) peer_count: usize,
    pub(super) retain_action: RetainAction,
    /// Set if the message may be appended to the log. A retained message is appended only after its
    /// retain command has committed, and only if a persistent subscription matches by then.
    pub(super) append: Option<AppendSource>,
    /// Set if a persistent subscription needs the message in the log. It is the revision of the
    /// view in which that subscription was found.
    pub(super) log_revision: Option<Revision>,
}

/// Why a message cannot be stored or forwarded everywhere that it must go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// This node briefly has no view, or the log, a peer's queue or the proposal queue is full.
    Temporary,
    /// Delivering the message anyway would duplicate it each time that an MQTT 3 client, which
    /// cannot be told of the refusal, retransmits it.
    OverRetainedQuota,
    /// `sessions.refuse_when_full` applies to one of the message's consumers.
    BacklogFull,
    TooLargeForLog,
}

impl Refusal {
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Temporary => "a queue is full, or the node has not loaded the cluster state",
            Self::OverRetainedQuota => "over the quota for retained messages",
            Self::BacklogFull => "the message log has no room for one of its subscribers",
            Self::TooLargeForLog => "too large for the message log",
        }
    }
}

impl Plan {
    /// `source` returns `None` if the message cannot be logged. A message without an ack cannot be
    /// refused, so it goes wherever it can.
    #[inline]
    pub(super) fn new(
        message: &MessageRef<'_>,
        has_ack: bool,
        retain_action: RetainAction,
        destinations: Destinations,
        source: impl FnOnce() -> Option<AppendSource>,
    ) -> Result<Self, Refusal> {
        let Destinations {
            peer_count,
            log_revision,
            ..
        } = destinations;
        let append = may_need_log(retain_action, log_revision)
            .then(source)
            .flatten();
        // A QoS 1 or 2 message without an ack is a will or an event, for which a full log keeps a
        // reserve.
        let is_will = !has_ack && message.meta.qos != QoS::AtMostOnce;
        let is_too_large = !fits_into_log(message, destinations.filter_bytes);
        let has_no_room = destinations.is_log_full || destinations.is_backlog_full;
        let is_unloggable = append.is_some() && (has_no_room && !is_will || is_too_large);
        if has_ack {
            if retain_action == RetainAction::OverQuota {
                return Err(Refusal::OverRetainedQuota);
            }
            if is_unloggable && is_too_large {
                return Err(Refusal::TooLargeForLog);
            }
            if is_unloggable && destinations.is_backlog_full {
                return Err(Refusal::BacklogFull);
            }
            if destinations.is_unknown
                || retain_action == RetainAction::Overloaded
                || is_unloggable
                || destinations.is_peer_full
            {
                return Err(Refusal::Temporary);
            }
        }
        Ok(Self {
            is_live: true,
            peer_count,
            retain_action,
            append: append.filter(|_| !is_unloggable),
            log_revision,
        })
    }

    /// Plans a retransmission that live subscribers have already received. It may still need to be
    /// retained or appended to the log, which deduplicates it.
    pub(super) fn for_retransmission(
        message: &MessageRef<'_>,
        retain_action: RetainAction,
        log_routes: Destinations,
        source: Option<AppendSource>,
    ) -> Result<Self, Refusal> {
        let log_revision = log_routes.log_revision;
        let fits = fits_into_log(message, log_routes.filter_bytes);
        // Without a deduplication ID, the log could store the message twice.
        let append = source.filter(|source| source.id.is_some() && fits);
        if append.is_some() && log_routes.is_unknown {
            return Err(Refusal::Temporary);
        }
        Ok(Self {
            is_live: false,
            peer_count: 0,
            retain_action,
            append: append.filter(|_| may_need_log(retain_action, log_revision)),
            log_revision,
        })
    }

    /// Lists the message's destinations, for a trace.
    pub(super) fn describe(&self, has_local_match: bool) -> String {
        let peers = match self.peer_count {
            1 => "1 other node".to_owned(),
            count => format!("{count} other nodes"),
        };
        let destinations = [
            (has_local_match, "subscribers on this node"),
            (self.peer_count > 0, &peers),
            (
                self.append.and(self.log_revision).is_some(),
                "the message log",
            ),
            (
                self.retain_action == RetainAction::Propose,
                "the retained store",
            ),
        ];
        let used = destinations.iter().filter(|(is_used, _)| *is_used);
        match used.map(|(_, name)| *name).collect::<Vec<_>>().join(", ") {
            list if list.is_empty() => "no subscribers".to_owned(),
            list => format!("to {list}"),
        }
    }

    /// The confirmations that the ack needs from peers and the log.
    pub(super) fn remote_acks(&self) -> usize {
        self.peer_count + usize::from(self.append.is_some())
    }
}

fn may_need_log(retain_action: RetainAction, log_revision: Option<Revision>) -> bool {
    log_revision.is_some() || retain_action == RetainAction::Propose
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::message;

    /// Returns the number of remote acks for a QoS 1 message.
    fn plan(
        has_ack: bool,
        retain_action: RetainAction,
        destinations: Destinations,
    ) -> Result<usize, Refusal> {
        let message = message(QoS::AtLeastOnce, b"");
        let source = Some(AppendSource::default());
        let plan = Plan::new(&message, has_ack, retain_action, destinations, || source);
        plan.map(|plan| plan.remote_acks())
    }

    #[test]
    fn only_a_publish_with_an_ack_is_refused() {
        let mut destinations = Destinations {
            peer_count: 2,
            log_revision: Some(Revision::new(1)),
            is_log_full: true,
            ..Destinations::default()
        };
        let retain_action = RetainAction::NotRequested;
        let result = plan(true, retain_action, destinations);
        assert_eq!(result, Err(Refusal::Temporary));
        destinations.is_unknown = true;
        let result = plan(true, retain_action, destinations);
        assert_eq!(result, Err(Refusal::Temporary));
        // A will goes to both peers and even to a full log.
        assert_eq!(plan(false, retain_action, destinations), Ok(3));
    }

    #[test]
    fn retained_message_waits_for_the_log_without_a_known_subscription() {
        let none = Destinations::default();
        assert_eq!(plan(true, RetainAction::Propose, none), Ok(1));
        assert_eq!(plan(false, RetainAction::OverQuota, none), Ok(0));
        let result = plan(true, RetainAction::OverQuota, none);
        assert_eq!(result, Err(Refusal::OverRetainedQuota));
        let result = plan(true, RetainAction::Overloaded, none);
        assert_eq!(result, Err(Refusal::Temporary));
    }

    #[test]
    fn retransmission_is_not_appended_without_a_deduplication_id() {
        let message = message(QoS::ExactlyOnce, b"");
        let source = Some(AppendSource::default());
        let none = Destinations::default();
        let plan = Plan::for_retransmission(&message, RetainAction::Propose, none, source).unwrap();
        assert!(!plan.is_live && plan.append.is_none());
    }
}
