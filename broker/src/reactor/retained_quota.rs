//! How a reactor (broker thread) handles retained messages that exceed the cluster's size limit or
//! quota. They still reach current subscribers, but are not stored.

use std::sync::atomic::Ordering;

use quorate_model::limits::MAX_RETAINED_PAYLOAD_BYTES;
use quorate_model::state::RETAINED_EXPIRY_GRACE_MS;
use quorate_model::state::command::Command;
use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use crate::proposals::Publisher;

impl Reactor {
    /// Whether the cluster is certain to reject `command`, so that proposing it to Raft can be
    /// skipped. The quota is checked against the view, this node's copy of the cluster state, and
    /// only while no other retain commands are in flight, since those could free quota.
    pub(super) fn exceeds_retained_quota(&self, command: &Command) -> bool {
        let Command::Retain {
            topic,
            message,
            quota,
        } = command
        else {
            return false;
        };
        // A larger message would not fit into a proposal.
        let mut exceeds_quota = message.bytes() > MAX_RETAINED_PAYLOAD_BYTES;
        if !exceeds_quota && !self.shared.proposals.has_pending_retains() {
            self.shared.control.view(&mut |view| {
                // Expired messages stay in the state for a grace period. The next Raft entries
                // delete those that expired before this time. That frees quota, so rejection is not
                // certain while any such message exists.
                let expiry_cutoff = self
                    .shared
                    .clock
                    .wall_now()
                    .minus_millis(RETAINED_EXPIRY_GRACE_MS);
                let has_expired_messages =
                    view.retained_expired_before(expiry_cutoff).next().is_some();
                exceeds_quota =
                    !has_expired_messages && view.check_retained(topic, message, *quota).is_err();
            });
        }
        exceeds_quota
    }

    /// Counts and logs a message that was delivered but not retained, and answers its publisher.
    /// `publisher` is `None` if no ack is expected.
    pub(super) fn on_retained_quota_exceeded(&mut self, publisher: Option<Publisher>) {
        let metrics = &self.shared.metrics;
        let total = metrics.not_retained.fetch_add(1, Ordering::Relaxed) + 1;
        if self.shared.not_retained_throttle.should_log(self.now) {
            tracing::warn!(
                messages = total,
                "messages not retained: mqtt.max_retained_messages or \
                 mqtt.max_retained_bytes reached, or message too large"
            );
        }
        let session = publisher.and_then(|publisher| self.sessions.get(publisher.session));
        let is_v5 = session.is_some_and(|entry| entry.session.negotiated().version.is_v5());
        // MQTT 3 has no error ack, and a client that gets no ack would retransmit forever, so
        // acknowledge the publish as a success.
        match is_v5 {
            true => self.on_retain_failed(publisher, ReasonCode::QuotaExceeded),
            false => self.on_local_publish_done(publisher),
        }
    }
}
