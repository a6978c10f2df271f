//! Sends retained messages to new subscriptions. This is part of the `Reactor`, a broker thread
//! that runs an event loop; a *turn* is one iteration of that loop.
//!
//! Retained messages are stored in the *view*, this node's copy of the replicated cluster state,
//! which `control.view` gives access to. A *replay* scans the view for one subscription in small
//! steps, limited by the client's output space and a budget for each turn. Its position is a
//! `RetainedCursor`.
//!
//! Another node can forward a retained message to this one before the view contains it. Such a
//! message is *pending* until it reaches the view or times out; `pending_retained` numbers these
//! messages in order of arrival. A replay must not send an older value after a newer one, so it has
//! two phases:
//!
//! 1. It waits for the matching messages that were pending when it started, then scans the view. It
//!    *defers* any topic for which a message has become pending since.
//! 2. It waits for the messages that were pending when the scan ended, then sends the deferred
//!    topics.
//!
//! In both phases, the cursor's `wait_for_seq` is the highest message number to wait for. A replay
//! skips messages that the client has meanwhile received *live*, that is, by normal routing;
//! `DeliveredLive` records those.

use std::sync::Arc;

use quorate_model::ids::Timestamp;
use quorate_model::retained::Retained;
use quorate_model::retained::scan::ScanResult;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::session::{Delivery, Input};
use quorate_mqtt::time::MonotonicTime;

use super::Reactor;
use crate::retained_cursor::{DeliveredLive, RetainedCursor};
use crate::session_table::SessionKey;

/// Limits how long one scan holds the lock on the cluster view.
const MAX_TOPICS_PER_SCAN: usize = 64;
/// Fixed cost of a scan, charged to the turn's budget as this many topics.
const SCAN_OVERHEAD_TOPICS: usize = 4;
/// Scan budget of one turn, shared by all replays so that they do not starve other work.
pub(super) const MAX_SCANNED_TOPICS_PER_TURN: usize = 4_096;
/// Number of pending retained messages that one turn checks against the view.
const MAX_PENDING_CHECKS_PER_TURN: usize = 64;
/// Number of topics that one replay may defer until the view has caught up. For further topics, it
/// sends the older message that the view holds.
const MAX_DEFERRED_TOPICS: usize = 1_000;

impl Reactor {
    /// Adds a replay for each of the session's new subscriptions. A session runs its replays one at
    /// a time.
    pub(super) fn start_replays(
        &mut self,
        session: SessionKey,
        replays: Vec<(TopicFilter, RetainedCursor)>,
    ) {
        // Avoid allocating replay state needlessly, which matters in a burst of subscriptions.
        if replays.is_empty() || !self.is_anything_retained() {
            return;
        }
        let session_replays = self.sessions[session]
            .retained_cursors
            .get_or_insert_default();
        for (filter, cursor) in replays {
            session_replays.insert(filter, cursor);
        }
        self.continue_replays(session);
    }

    fn is_anything_retained(&self) -> bool {
        // Check the pending messages before the view. In the other order, a message that moved into
        // the view between the two checks would be missed.
        let has_pending = self.first_pending_retained() != u64::MAX;
        let mut count = 0;
        let control = &self.shared.control;
        control.view(&mut |view| count = view.retained_count());
        count > 0 || has_pending
    }

    /// Sequence number of the oldest forwarded retained message that is not in the view yet, or
    /// `u64::MAX` if there is none.
    fn first_pending_retained(&self) -> u64 {
        let shared = &self.shared;
        shared
            .pending_retained
            .oldest_pending_seq(&*shared.control, self.now)
    }

    /// Continues the replays that ran out of budget (`scheduled_replays`) or waited for a pending
    /// message (`blocked_replays`).
    pub(super) fn continue_scheduled_replays(&mut self) {
        // `blocked_replays` is keyed by the number of the pending message that a replay waits for.
        // Check only the oldest messages, since they reach the view first.
        let sequences: Vec<u64> = self
            .blocked_replays
            .keys()
            .copied()
            .take(MAX_PENDING_CHECKS_PER_TURN)
            .collect();
        for sequence in sequences {
            let shared = &self.shared;
            let is_pending =
                shared
                    .pending_retained
                    .is_seq_pending(sequence, &*shared.control, self.now);
            if !is_pending && let Some(sessions) = self.blocked_replays.remove(&sequence) {
                self.scheduled_replays.extend(sessions);
            }
        }
        while self.retained_scan_budget > 0
            && let Some((session, session_number)) = self.scheduled_replays.pop_front()
        {
            let entry = self.sessions.get_mut(session);
            // The session may have ended and its key been reused, which the session number reveals.
            let entry = entry.filter(|entry| entry.session.number() == session_number);
            if let Some(replays) = entry.and_then(|entry| entry.retained_cursors.as_mut()) {
                replays.is_scheduled = false;
                self.continue_replays(session);
            }
        }
    }

    /// Advances the session's replays until its output is full, the turn's budget is spent or a
    /// pending message blocks them. A full output needs no scheduling: this is called again after
    /// the reactor has written to the client or handled a packet from it.
    pub(super) fn continue_replays(&mut self, session: SessionKey) {
        let Some(mut replays) = self.sessions[session].retained_cursors.take() else {
            return;
        };
        while self.can_send_now(session)
            && let Some((filter, cursor, delivered_live)) = replays.current()
        {
            let shared = &self.shared;
            let control = &*shared.control;
            // The replay must wait if a message that may match the filter is still pending. Only
            // messages numbered up to `wait_for_seq` count.
            let blocking_sequence = shared.pending_retained.find_blocking(
                filter,
                cursor.wait_for_seq,
                control,
                self.now,
            );
            if self.retained_scan_budget == 0 || blocking_sequence.is_some() {
                // Arrange to continue later, unless the session is already in `blocked_replays` or
                // `scheduled_replays`.
                if !replays.is_scheduled {
                    replays.is_scheduled = true;
                    let waiter = (session, self.sessions.session_number(session));
                    match blocking_sequence {
                        Some(sequence) => self
                            .blocked_replays
                            .entry(sequence)
                            .or_default()
                            .push(waiter),
                        None => self.scheduled_replays.push_back(waiter),
                    }
                }
                break;
            }
            if self.scan_retained(session, filter, cursor, delivered_live) {
                replays.finish_current();
            }
        }
        if !replays.is_empty() {
            self.sessions[session].retained_cursors = Some(replays);
        }
    }

    /// Performs one step of a replay. Returns true when the replay is complete.
    fn scan_retained(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        cursor: &mut RetainedCursor,
        delivered_live: &DeliveredLive,
    ) -> bool {
        if cursor.is_scan_done {
            return self.replay_deferred_topics(session, cursor, delivered_live);
        }
        let control = Arc::clone(&self.shared.control);
        let wall_now = self.shared.clock.wall_now();
        let after = cursor.last_topic.take();
        // If this node has no view at present, the closure is not called and the scan ends here.
        let mut scan = ScanResult {
            visited: 0,
            stopped_at: None,
        };
        control.view(&mut |view| {
            let after = after.as_ref();
            // The closure returns whether to continue scanning.
            scan = view.for_each_retained(filter, after, MAX_TOPICS_PER_SCAN, |topic, retained| {
                let shared = &self.shared;
                // This node has proposed a newer retained message on the topic, which has not
                // committed yet, so skip the old one. The client does not miss the new message: if
                // it subscribed before the publish, it received the message live. A later
                // subscription commits after the message, so its replay finds that in the view.
                if shared.proposals.is_retain_pending(topic) {
                    return self.can_send_now(session);
                }
                // A persistent session gets QoS 1 and 2 messages published after it subscribed from
                // the message log, the cluster's store of messages for such sessions.
                if cursor.is_delivered_by_log(retained) {
                    return self.can_send_now(session);
                }
                if cursor.deferred_topics.len() < MAX_DEFERRED_TOPICS
                    && shared.pending_retained.contains_topic(topic)
                {
                    // A newer message is pending, and the client may already have received it.
                    // Defer the topic so that this older message does not follow it.
                    cursor.deferred_topics.push(topic.clone());
                } else if !delivered_live.contains(topic, &retained.message.payload, cursor) {
                    self.send_retained(session, cursor, topic, retained, wall_now);
                }
                self.can_send_now(session)
            });
        });
        self.retained_scan_budget = self
            .retained_scan_budget
            .saturating_sub(scan.visited + SCAN_OVERHEAD_TOPICS);
        // `stopped_at` is the topic after which to resume, or `None` if the scan is complete.
        cursor.last_topic = scan.stopped_at;
        if cursor.last_topic.is_some() {
            return false;
        }
        // The deferred topics are sent once all messages that are pending now have reached the
        // view.
        cursor.is_scan_done = true;
        cursor.wait_for_seq = self.shared.pending_retained.last_seq();
        cursor.deferred_topics.is_empty()
    }

    /// Sends the topics that the scan deferred. Returns true when none is left.
    fn replay_deferred_topics(
        &mut self,
        session: SessionKey,
        cursor: &mut RetainedCursor,
        delivered_live: &DeliveredLive,
    ) -> bool {
        let control = Arc::clone(&self.shared.control);
        let wall_now = self.shared.clock.wall_now();
        while self.can_send_now(session)
            && let Some(topic) = cursor.deferred_topics.pop()
        {
            let pending_retained = &self.shared.pending_retained;
            if pending_retained.has_newer_pending(&topic, cursor.wait_for_seq, &*control, self.now)
            {
                // An even newer message is pending. If the client has received a live message on
                // this topic, it needs no retained one, so skip the topic. Otherwise wait for the
                // view again.
                if !delivered_live.contains_topic(&topic, cursor) {
                    cursor.deferred_topics.push(topic);
                    cursor.wait_for_seq = pending_retained.last_seq();
                    return false;
                }
                continue;
            }
            let mut retained = None;
            control.view(&mut |view| retained = view.retained(&topic).cloned());
            if let Some(retained) = retained
                && !cursor.is_delivered_by_log(&retained)
                && !delivered_live.contains(&topic, &retained.message.payload, cursor)
            {
                self.send_retained(session, cursor, &topic, &retained, wall_now);
            }
            self.retained_scan_budget = self.retained_scan_budget.saturating_sub(1);
        }
        cursor.deferred_topics.is_empty()
    }

    /// Whether a message would be sent at once rather than queued.
    fn can_send_now(&self, session: SessionKey) -> bool {
        let entry = &self.sessions[session];
        let connection = entry.connection;
        let connection = connection.and_then(|key| self.connections.get(key.slot));
        let has_output_space = connection.is_some_and(|connection| connection.has_capacity());
        has_output_space && entry.session.queued_messages() == 0
    }

    fn send_retained(
        &mut self,
        session: SessionKey,
        cursor: &RetainedCursor,
        topic: &TopicName,
        retained: &Retained,
        wall_now: Timestamp,
    ) {
        let message = &retained.message;
        // The view stores the expiry as wall-clock time, but sessions use the monotonic clock.
        let expires = match message.expires {
            None => MonotonicTime::NEVER,
            Some(expires) => self.now.plus_millis(expires.millis_since(wall_now)),
        };
        let meta = MessageMeta {
            qos: message.qos,
            retain: true,
            expires,
            publisher: None,
        };
        let topic = topic.as_str();
        let message_ref = MessageRef::new(meta, topic, &message.properties, &message.payload);
        let delivery = Delivery {
            message: &message_ref,
            qos: message.qos.min(cursor.qos),
            retain: true,
            subscription_ids: cursor.subscription_id.as_slice(),
            // `group`, `log_position` and `lease` apply only to shared subscriptions and to
            // messages read from the message log.
            group: None,
            log_position: None,
            lease: None,
            is_redelivery: false,
        };
        let output = self.drive_session(session, Input::Delivery(delivery));
        self.on_session_output(session, output);
    }
}
