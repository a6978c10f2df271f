//! Sends retained messages to new subscriptions.
//!
//! A *replay* scans the view for one subscription in small steps, limited by the client's output
//! space and a budget for each turn. Its position is a `RetainedCursor`.
//!
//! A replay normally waits until the session's queue is empty. A busy client's never is, so after an
//! acknowledgement the replay may also add one *batch* to it, once the previous batch has been sent.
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
//!
//! A peer can also hold older messages for this node as hints. Replays wait until those have
//! arrived, so that the retained message comes last. They do not skip a message that was retained
//! before the subscription and arrived as a hint, because that copy lacked the RETAIN flag.
//!
//! A persistent session's QoS 1 and 2 messages pass through its `ReplayWindow`, so that another
//! node can resend them, even if they have been replaced meanwhile. That node cannot release their
//! packet IDs, because the client may have the messages. A rolled back session therefore releases
//! the IDs of its QoS 2 messages before a scan adds them to the window.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;

use quorate_model::ids::{Revision, Timestamp};
use quorate_model::retained::scan::ScanResult;
use quorate_model::retained::{QoS, Retained};
use quorate_model::session::replay::{ReplayKey, ReplayedMessage};
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::session::{DeliveryOutcome, Input, LogPosition};
use quorate_mqtt::time::MonotonicTime;

use crate::messaging::delivery::{DeliveryHandler, LocalDelivery, StoredAt};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::Path;
use crate::state::session::{
    DeliveredLive, LogStamp, ReplayWindow, RetainedCursor, Sessions, Target,
};
use crate::state::turn::{Effect, Turn};
use crate::util::handler;
use crate::util::ids::{SessionHandle, SessionKey};

/// Limits how long one scan holds the lock on the cluster view.
const MAX_TOPICS_PER_SCAN: usize = 64;
/// Fixed cost of a scan, charged to the turn's budget as this many topics.
const SCAN_OVERHEAD_TOPICS: usize = 4;
/// Number of topics to visit before assuming that a filter matches some retained message.
const MAX_TOPICS_PER_PROBE: usize = 4;
/// Number of filters of one SUBSCRIBE to probe before assuming that the next one matches.
const MAX_PROBES: usize = 256;
/// A message counts as a further topic for each multiple of this size. It is hashed or copied even
/// if it is then not sent.
const MESSAGE_BYTES_PER_TOPIC: usize = 4_096;
/// Scan budget of one turn, so that replays do not starve other work. The replays that packets
/// advance share one, and the scheduled ones another.
const MAX_SCANNED_TOPICS_PER_TURN: usize = 4_096;
/// A replay adds to a connection's output only below this size. Small messages are copied into it,
/// and a whole fleet may subscribe over stalled links.
const MAX_OUTPUT_BYTES: usize = 32 * 1024;
/// The most messages of one batch, which the session's later messages have to wait for.
const MAX_BATCH_MESSAGES: usize = 32;
/// A batch takes no further message once it has this size.
const MAX_BATCH_BYTES: usize = 32 * 1024;
/// Number of pending retained messages that one turn checks against the view.
const MAX_PENDING_CHECKS_PER_TURN: usize = 64;
/// Number of topics that one replay may defer until the view has caught up. For further topics, it
/// sends the older message that the view holds.
const MAX_DEFERRED_TOPICS: usize = 1_000;
/// Stands for the hints that peers hold for this node. No pending message has this number.
const HINTS_SEQUENCE: u64 = 0;

/// The sessions whose replay waits for something other than their own client.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    /// Sessions that wait for `scan_budget`.
    scheduled: VecDeque<SessionHandle>,
    /// Sessions that wait for a pending message, keyed by its sequence number.
    blocked: BTreeMap<u64, Vec<SessionHandle>>,
    /// Number of retained topics that may still be scanned in this turn.
    scan_budget: usize,
    /// When replays stop waiting for the current hints. `None` if no replay has found any.
    hint_deadline: Option<MonotonicTime>,
}

impl Replays {
    pub(crate) const fn renew_budget(&mut self) {
        self.scan_budget = MAX_SCANNED_TOPICS_PER_TURN;
    }

    pub(crate) fn has_scheduled(&self) -> bool {
        !self.scheduled.is_empty()
    }

    /// No event signals that a message has reached the view, so the reactor must then poll.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    fn wait(&mut self, session: SessionHandle, blocking_sequence: Option<u64>) {
        match blocking_sequence {
            Some(sequence) => self.blocked.entry(sequence).or_default().push(session),
            None => self.scheduled.push_back(session),
        }
    }

    /// Schedules the replays whose message is no longer pending. Checks only the oldest messages,
    /// since they reach the view first.
    fn unblock(&mut self, is_pending: impl Fn(u64) -> bool) {
        let oldest = self
            .blocked
            .keys()
            .copied()
            .take(MAX_PENDING_CHECKS_PER_TURN);
        let resolved: Vec<u64> = oldest.filter(|sequence| !is_pending(*sequence)).collect();
        for sequence in resolved {
            self.scheduled
                .extend(self.blocked.remove(&sequence).unwrap_or_default());
        }
    }

    fn next_scheduled(&mut self) -> Option<SessionHandle> {
        match self.scan_budget {
            0 => None,
            _ => self.scheduled.pop_front(),
        }
    }

    const fn charge(&mut self, topics: usize) {
        self.scan_budget = self.scan_budget.saturating_sub(topics);
    }
}

/// A replay adds to a session's queue only while that is empty or below this size.
#[derive(Clone, Copy, Debug)]
struct QueueLimit {
    messages: usize,
    bytes: usize,
}

impl QueueLimit {
    const EMPTY: Self = Self {
        messages: 0,
        bytes: 0,
    };
}

/// The result of one step of a replay.
#[derive(Clone, Copy, Debug)]
enum Step {
    Advanced,
    /// The next message does not fit behind the queued ones.
    QueueFull,
    Finished,
}

impl Step {
    /// For a cursor whose scan is done.
    const fn after_scan(cursor: &RetainedCursor) -> Self {
        if cursor.deferred_topics.is_empty() {
            Self::Finished
        } else {
            Self::Advanced
        }
    }
}

pub(crate) struct ReplayHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) replays: &'a mut Replays,
}

impl ReplayHandler<'_> {
    /// Has a persistent session's QoS 1 and 2 replays checkpointed before they start. `slot`
    /// identifies their SUBSCRIBE. Returns false if none of them needs that.
    pub(crate) fn reserve(
        &mut self,
        session: SessionKey,
        slot: u32,
        replays: &[(ReplayKey, RetainedCursor)],
    ) -> bool {
        let reliable = replays
            .iter()
            .filter(|(_, cursor)| cursor.qos != QoS::AtMostOnce);
        let keys = BTreeSet::from_iter(reliable.map(|(key, _)| key));
        let Some((_, first)) = keys.into_iter().enumerate().find(|(probes, key)| {
            (*probes >= MAX_PROBES && self.is_anything_retained())
                || self.may_match_retained(&key.filter)
        }) else {
            return false;
        };
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return false;
        };
        persistent.open_replay_window().reserve(slot, first.clone());
        self.turn
            .emit(Effect::Checkpoint(self.sessions.handle(session)));
        true
    }

    fn may_match_retained(&self, filter: &TopicFilter) -> bool {
        let mut may_match = false;
        self.shared.control.view(&mut |view| {
            // The scan stops early at the first match, or at the limit.
            let scan = view.for_each_retained(filter, None, MAX_TOPICS_PER_PROBE, |_, _| false);
            may_match = scan.stopped_at.is_some();
        });
        may_match
    }

    /// Adds a replay for each subscription of the SUBSCRIBE in `slot`. A session runs its replays
    /// one at a time.
    pub(crate) fn start(
        &mut self,
        session: SessionKey,
        slot: u32,
        replays: Vec<(ReplayKey, RetainedCursor)>,
    ) {
        if let Some(window) = self.sessions[session].replay_window() {
            window.cancel_reservations(slot);
        }
        // A SUBSCRIBE can repeat a filter thousands of times.
        let mut served = BTreeSet::new();
        for (key, cursor) in &replays {
            if served.insert(&key.filter) {
                self.send_statistics(session, &key.filter, cursor);
            }
        }
        // Avoid allocating replay state needlessly, which matters in a burst of subscriptions.
        if !replays.is_empty() && self.is_anything_retained() {
            let mut always_send_through = Revision::default();
            if self.awaits_hints() {
                let control = &self.shared.control;
                control.view(&mut |view| always_send_through = view.revision());
            }
            let session_replays = self.sessions[session]
                .retained_cursors
                .get_or_insert_default();
            for (key, mut cursor) in replays {
                cursor.always_send_through = always_send_through;
                session_replays.insert(key, cursor);
            }
        }
        if self.sessions[session].is_replaying() {
            self.advance(session);
        }
    }

    /// Sends this node's statistics, which behave like retained messages but are not replicated.
    fn send_statistics(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        cursor: &RetainedCursor,
    ) {
        for message in self.shared.statistics.matching(filter) {
            let mut target = Target::new(session, cursor.qos, true, cursor.subscription_id);
            handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
                .deliver_to_session(&MessageRef::from_shared(&message), &mut target, None);
        }
    }

    fn is_anything_retained(&self) -> bool {
        // Check the pending messages before the view. In the other order, a message that moved into
        // the view between the two checks would be missed.
        let control = &*self.shared.control;
        let now = self.turn.now();
        let has_pending = self
            .shared
            .pending_retained
            .oldest_pending_seq(control, now)
            != u64::MAX;
        let mut count = 0;
        control.view(&mut |view| count = view.retained_count());
        count > 0 || has_pending
    }

    /// Continues the replays that ran out of budget or waited for a pending message.
    pub(crate) fn advance_scheduled(&mut self) {
        let shared = self.shared;
        let now = self.turn.now();
        let awaits_hints = self.replays.hint_deadline.is_some() && self.awaits_hints();
        self.replays.unblock(|sequence| match sequence {
            HINTS_SEQUENCE => awaits_hints,
            _ => shared
                .pending_retained
                .is_seq_pending(sequence, &*shared.control, now),
        });
        while let Some(session) = self.replays.next_scheduled() {
            let entry = self.sessions.resolve_mut(session);
            if let Some(cursors) = entry.and_then(|entry| entry.retained_cursors.as_mut()) {
                cursors.is_scheduled = false;
                self.advance(session.key);
            }
        }
    }

    /// Whether replays must wait for hints. A peer commits its record before it acknowledges a
    /// hint, so a subscription's barrier reveals every earlier one. The wait ends after one lease,
    /// by when a holder that has failed is marked down.
    fn awaits_hints(&mut self) -> bool {
        let mut are_held = false;
        self.shared.control.view(&mut |view| {
            let hints = view.local_node().and_then(|node| view.hints(node));
            are_held = hints.is_some_and(|hints| !hints.holders.is_empty());
        });
        let now = self.turn.now();
        let timeout_ms = self.shared.config.timing.ordering_timeout().as_millis() as u64;
        let deadline = self.replays.hint_deadline;
        let deadline = deadline.unwrap_or_else(|| now.plus_millis(timeout_ms));
        self.replays.hint_deadline = are_held.then_some(deadline);
        are_held && now < deadline
    }

    /// Advances the session's replays until its output is full, the turn's budget is spent or a
    /// pending message blocks them. A full output needs no scheduling: this is called again after
    /// the reactor has written to the client, handled a packet from it or committed its checkpoint.
    pub(crate) fn advance(&mut self, session: SessionKey) {
        self.advance_within(session, QueueLimit::EMPTY);
    }

    /// Like [`Self::advance`], but may add a batch behind the session's queued messages.
    pub(crate) fn advance_after_ack(&mut self, session: SessionKey) {
        let state = &self.sessions[session].session;
        let queued = state.queued_messages();
        // On a fenced node, a QoS 0 message would overtake the queued ones on its topic.
        if queued == 0 || state.has_marked_messages() || self.turn.is_fenced() {
            return self.advance(session);
        }
        let limit = QueueLimit {
            messages: queued + MAX_BATCH_MESSAGES,
            bytes: state.queued_bytes() + MAX_BATCH_BYTES,
        };
        self.advance_within(session, limit);
        let state = &mut self.sessions[session].session;
        if state.queued_messages() > queued {
            state.mark_queue();
        }
    }

    fn advance_within(&mut self, session: SessionKey, limit: QueueLimit) {
        handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
            .bring_up_to_date(session);
        self.send_window(session, limit);
        self.advance_scans(session, limit);
        let handle = self.sessions.handle(session);
        let entry = &mut self.sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        if persistent.settle_replays(entry.retained_cursors.is_some()) {
            self.turn.emit(Effect::Checkpoint(handle));
        }
    }

    /// Passes the stored messages of a persistent session's window to the session, and removes the
    /// acknowledged ones.
    fn send_window(&mut self, session: SessionKey, limit: QueueLimit) {
        while let Some(window) = self.window(session)
            && let Some((position, message)) = window.next_message()
        {
            // Messages that are resent may queue, so that they precede their successors in the log.
            let is_resent = window.may_have_been_sent(position.offset);
            let may_queue = is_resent && self.sessions[session].connection.is_some();
            if !may_queue && !self.can_send(session, limit) {
                break;
            }
            if !is_resent && self.sessions[session].session.is_rolled_back() {
                self.release_packet_ids(session);
                // Messages wait here rather than in the queue, where a successor could overtake them.
                if self.awaits_release(session) {
                    break;
                }
            }
            if !self.send_from_window(session, position, &message, is_resent) {
                break;
            }
            if let Some(window) = self.sessions[session].replay_window() {
                window.mark_sent();
            }
        }
        self.sessions[session].trim_replay_window();
    }

    /// Sends one PUBREL for each unsent QoS 2 message of a restored window, whose checkpoint can be
    /// from before the session was rolled back.
    fn release_packet_ids(&mut self, session: SessionKey) {
        let Some(window) = self.sessions[session].replay_window() else {
            return;
        };
        let unreleased = window.take_unreleased();
        self.send_releases(session, &unreleased);
    }

    fn send_releases(&mut self, session: SessionKey, positions: &[LogPosition]) {
        if positions.is_empty() {
            return;
        }
        let entry = &mut self.sessions[session];
        for position in positions {
            entry.session.release_packet_id(position.packet_id);
        }
        self.sessions
            .notify(session, Input::Writable, self.connections, self.turn);
    }

    fn must_release_ahead(&self, session: SessionKey, cursor: &RetainedCursor) -> bool {
        cursor.qos == QoS::ExactlyOnce && self.sessions[session].session.is_rolled_back()
    }

    /// Releases the packet IDs of the next `count` messages to be added to the window. Returns
    /// whether that has sent a PUBREL, for whose PUBCOMP the scan must wait.
    fn release_ahead(&mut self, session: SessionKey, count: usize) -> bool {
        let Some(persistent) = &mut self.sessions[session].persistent else {
            return false;
        };
        let unreleased = persistent.open_replay_window().take_unreleased_ahead(count);
        self.send_releases(session, &unreleased);
        !unreleased.is_empty()
    }

    /// Whether the client has yet to answer a PUBREL of [`Self::release_ahead`].
    fn awaits_release_ahead(&self, session: SessionKey) -> bool {
        let Some(window) = self.window(session) else {
            return false;
        };
        let session = &self.sessions[session].session;
        window
            .released_ahead()
            .any(|position| session.is_in_flight(position.packet_id))
    }

    /// The most messages that the scan's next step can add to the window, up to its last one at
    /// QoS 2.
    fn count_through_last_qos2(
        &mut self,
        view: &ClusterView,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        cursor: &RetainedCursor,
    ) -> usize {
        let mut added = 0;
        let mut count = 0;
        let scan = view.for_each_retained(filter, after, MAX_TOPICS_PER_SCAN, |_, retained| {
            let qos = retained.message.qos;
            if qos != QoS::AtMostOnce && !cursor.is_delivered_by_log(retained) {
                added += 1;
                if qos == QoS::ExactlyOnce {
                    count = added;
                }
            }
            true
        });
        self.replays.charge(scan.visited);
        count
    }

    /// Whether the client has yet to answer a PUBREL of [`Self::release_packet_ids`].
    fn awaits_release(&self, session: SessionKey) -> bool {
        let Some(window) = self.window(session) else {
            return false;
        };
        let session = &self.sessions[session].session;
        window
            .unsent_qos2()
            .any(|position| session.is_in_flight(position.packet_id))
    }

    /// Sends or skips one message. Returns false if that has to be tried again.
    fn send_from_window(
        &mut self,
        session: SessionKey,
        position: LogPosition,
        message: &ReplayedMessage,
        is_resent: bool,
    ) -> bool {
        let shared = self.shared;
        let control = &*shared.control;
        let topic = &message.topic;
        // A message that has been replaced, or is about to be, must not follow its successor. One
        // that the client may hold is owed all the same.
        let is_owed = is_resent && !message.is_overtaken;
        let pending = &shared.pending_retained;
        let is_being_replaced = shared.proposals.is_retain_pending(topic)
            || pending.has_newer_pending(topic, 0, control, self.turn.now());
        let mut has_view = false;
        let mut outcome = None;
        control.view(&mut |view| {
            has_view = true;
            let current = view.retained(topic);
            let current = current.filter(|retained| retained.revision == message.revision);
            let retained = if is_owed {
                current.or_else(|| view.replaced_retained(topic, message.revision))
            } else {
                current.filter(|_| !is_being_replaced)
            };
            if let Some(retained) = retained {
                if !is_resent && !self.fits_queue(session, topic, retained) {
                    outcome = Some(DeliveryOutcome::Deferred);
                    return;
                }
                let subscription_id = NonZeroU32::new(message.subscription_id);
                let target = Target::new(session, message.qos, true, subscription_id);
                let time = Timestamp::default();
                let stamp = LogStamp { position, time };
                outcome = Some(self.deliver(target, topic, retained, Some(stamp)));
            }
        });
        if !has_view || outcome == Some(DeliveryOutcome::Deferred) {
            return false;
        }
        if outcome.is_none()
            && let Some(window) = self.sessions[session].replay_window()
        {
            // The next node would otherwise take the skipped message for one that is owed.
            window.mark_next_overtaken();
        }
        if outcome.is_none() && is_resent && message.qos == QoS::ExactlyOnce {
            // The client may hold the packet ID, and would take its next use for a duplicate.
            self.sessions[session].session.release_unsent(position);
            self.sessions
                .notify(session, Input::Writable, self.connections, self.turn);
        }
        if outcome.is_none() && !is_being_replaced {
            self.send_qos0_successor(session, topic);
        }
        true
    }

    /// Sends the retained message of a topic whose message in the window is skipped, unless the log
    /// brings it. Even a live copy may have been lost with a connection, and the scan has passed
    /// the topic, so the client could otherwise be left without any value.
    fn send_qos0_successor(&mut self, session: SessionKey, topic: &TopicName) {
        let shared = self.shared;
        let addr = self.turn.addr(session);
        let cache = self.delivery.router_cache();
        let router = shared.router.read();
        let subscriber = router.repeat_subscriber(addr, topic.as_str(), false, cache);
        drop(router);
        let Some(subscriber) = subscriber else {
            return;
        };
        shared.control.view(&mut |view| {
            if let Some(retained) = view.retained(topic)
                && retained.message.qos == QoS::AtMostOnce
            {
                self.charge_size(retained);
                let subscription_id = subscriber.subscription_id;
                let target = Target::new(session, subscriber.options.qos, true, subscription_id);
                self.deliver(target, topic, retained, None);
            }
        });
    }

    fn advance_scans(&mut self, session: SessionKey, limit: QueueLimit) {
        let Some(mut cursors) = self.sessions[session].retained_cursors.take() else {
            return;
        };
        while self.can_scan_within(session, limit)
            && !self.awaits_release_ahead(session)
            && let Some((key, cursor, delivered_live)) = cursors.current()
            && !self.follows_reserved_scan(session, key)
        {
            let filter = &key.filter;
            let shared = self.shared;
            let control = &*shared.control;
            let pending = &shared.pending_retained;
            let now = self.turn.now();
            let blocking_sequence = if self.awaits_hints() {
                Some(HINTS_SEQUENCE)
            } else {
                pending.find_blocking(filter, cursor.wait_for_seq, control, now)
            };
            if self.replays.scan_budget == 0 || blocking_sequence.is_some() {
                if !cursors.is_scheduled {
                    cursors.is_scheduled = true;
                    self.replays
                        .wait(self.sessions.handle(session), blocking_sequence);
                }
                break;
            }
            match self.scan_retained(session, filter, cursor, delivered_live) {
                Step::Advanced => {}
                Step::QueueFull => break,
                Step::Finished => cursors.finish_current(),
            }
        }
        if !cursors.is_empty() {
            self.sessions[session].retained_cursors = Some(cursors);
        }
    }

    /// Performs one step of a replay. Unless the session's queue is empty, that ends at the first
    /// matching topic.
    fn scan_retained(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        cursor: &mut RetainedCursor,
        delivered_live: &DeliveredLive,
    ) -> Step {
        let must_release = self.must_release_ahead(session, cursor);
        if cursor.is_scan_done {
            if must_release && self.release_ahead(session, cursor.deferred_topics.len()) {
                return Step::Advanced;
            }
            return self.replay_deferred_topics(session, cursor, delivered_live);
        }
        let control = &*self.shared.control;
        let after = cursor.last_topic.take();
        // If this node has no view at present, the closure is not called and the scan ends here.
        let mut scan = ScanResult {
            visited: 0,
            stopped_at: None,
        };
        let mut is_releasing = false;
        let mut is_queue_full = false;
        control.view(&mut |view| {
            let after = after.as_ref();
            // In the same view as the scan, which thus finds no further message.
            if must_release {
                let count = self.count_through_last_qos2(view, filter, after, cursor);
                is_releasing = self.release_ahead(session, count);
                if is_releasing {
                    return;
                }
            }
            // The closure returns whether to continue scanning.
            scan = view.for_each_retained(filter, after, MAX_TOPICS_PER_SCAN, |topic, retained| {
                let shared = self.shared;
                // This node has proposed a newer retained message on the topic, which has not
                // committed yet, so skip the old one. The client does not miss the new message: if
                // it subscribed before the publish, it received the message live. A later
                // subscription commits after the message, so its replay finds that in the view.
                if shared.proposals.is_retain_pending(topic) {
                    return self.can_scan(session);
                }
                // A persistent session gets QoS 1 and 2 messages published after it subscribed from
                // the message log.
                if cursor.is_delivered_by_log(retained) {
                    return self.can_scan(session);
                }
                if !self.fits_queue(session, topic, retained) {
                    is_queue_full = true;
                    return false;
                }
                self.charge_size(retained);
                if cursor.deferred_topics.len() < MAX_DEFERRED_TOPICS
                    && shared.pending_retained.contains_topic(topic)
                {
                    // A newer message is pending, and the client may already have received it.
                    // Defer the topic so that this older message does not follow it.
                    cursor.deferred_topics.push(topic.clone());
                } else if !delivered_live.covers(topic, retained, cursor) {
                    self.send_retained(session, cursor, topic, retained);
                }
                self.replays.scan_budget > 0 && self.can_scan(session)
            });
        });
        self.replays.charge(scan.visited + SCAN_OVERHEAD_TOPICS);
        if is_releasing {
            cursor.last_topic = after;
            return Step::Advanced;
        }
        if is_queue_full {
            // That was the step's first match, so repeating the step sends nothing twice.
            cursor.last_topic = after;
            return Step::QueueFull;
        }
        cursor.last_topic = scan.stopped_at;
        if cursor.last_topic.is_some() {
            return Step::Advanced;
        }
        // The deferred topics are sent once all messages that are pending now have reached the
        // view.
        cursor.is_scan_done = true;
        cursor.wait_for_seq = self.shared.pending_retained.last_seq();
        Step::after_scan(cursor)
    }

    /// Sends the topics that the scan deferred.
    fn replay_deferred_topics(
        &mut self,
        session: SessionKey,
        cursor: &mut RetainedCursor,
        delivered_live: &DeliveredLive,
    ) -> Step {
        let control = &*self.shared.control;
        let mut can_continue = true;
        while can_continue && let Some(topic) = cursor.deferred_topics.pop() {
            let pending_retained = &self.shared.pending_retained;
            if pending_retained.has_newer_pending(
                &topic,
                cursor.wait_for_seq,
                control,
                self.turn.now(),
            ) {
                // An even newer message is pending. If the client has received a live message on
                // this topic, it needs no retained one, so skip the topic. Otherwise wait for the
                // view again.
                if !delivered_live.contains_topic(&topic, cursor) {
                    cursor.deferred_topics.push(topic);
                    cursor.wait_for_seq = pending_retained.last_seq();
                    return Step::Advanced;
                }
                continue;
            }
            let mut is_queue_full = false;
            control.view(&mut |view| {
                let Some(retained) = view.retained(&topic) else {
                    return;
                };
                if !self.fits_queue(session, &topic, retained) {
                    is_queue_full = true;
                    return;
                }
                self.charge_size(retained);
                if !cursor.is_delivered_by_log(retained)
                    && !delivered_live.covers(&topic, retained, cursor)
                {
                    self.send_retained(session, cursor, &topic, retained);
                }
            });
            self.replays.charge(1);
            if is_queue_full {
                cursor.deferred_topics.push(topic);
                return Step::QueueFull;
            }
            can_continue = self.replays.scan_budget > 0 && self.can_scan(session);
        }
        Step::after_scan(cursor)
    }

    fn charge_size(&mut self, retained: &Retained) {
        self.replays
            .charge(retained.message.bytes() / MESSAGE_BYTES_PER_TOPIC);
    }

    /// Whether a step may continue with a further message.
    fn can_scan(&self, session: SessionKey) -> bool {
        self.can_scan_within(session, QueueLimit::EMPTY)
    }

    /// Whether the session can take the next message that a scan finds.
    fn can_scan_within(&self, session: SessionKey, limit: QueueLimit) -> bool {
        self.can_send(session, limit) && self.window(session).is_none_or(ReplayWindow::has_room)
    }

    /// Whether the scan `key` must wait for the SUBACK of an earlier SUBSCRIBE.
    fn follows_reserved_scan(&self, session: SessionKey, key: &ReplayKey) -> bool {
        let reserved = self.window(session).and_then(ReplayWindow::first_reserved);
        reserved.is_some_and(|reserved| reserved < key)
    }

    fn window(&self, session: SessionKey) -> Option<&ReplayWindow> {
        self.sessions[session].persistent.as_ref()?.replay_window()
    }

    fn can_send(&self, session: SessionKey, limit: QueueLimit) -> bool {
        let entry = &self.sessions[session];
        let connection = entry.connection;
        let connection = connection.and_then(|key| self.connections.get(key));
        let has_output_space =
            connection.is_some_and(|connection| connection.pending_bytes() < MAX_OUTPUT_BYTES);
        let queued = entry.session.queued_messages();
        let is_below_limit = queued < limit.messages && entry.session.queued_bytes() < limit.bytes;
        has_output_space && (queued == 0 || is_below_limit)
    }

    /// A batch leaves half of the queue to live messages, because an overflow disconnects the
    /// client. An empty queue takes a message of any size.
    fn fits_queue(&self, session: SessionKey, topic: &TopicName, retained: &Retained) -> bool {
        let limits = self.sessions.limits();
        let state = &self.sessions[session].session;
        let queued = state.queued_messages();
        let bytes = state.queued_bytes() + topic.as_str().len() + retained.message.bytes();
        queued == 0
            || (queued < limits.max_queue_messages / 2 && bytes <= limits.max_queue_bytes / 2)
    }

    fn send_retained(
        &mut self,
        session: SessionKey,
        cursor: &RetainedCursor,
        topic: &TopicName,
        retained: &Retained,
    ) {
        let qos = cursor.qos.min(retained.message.qos);
        match &mut self.sessions[session].persistent {
            Some(persistent) if qos != QoS::AtMostOnce => {
                let window = persistent.open_replay_window();
                window.push(ReplayedMessage {
                    topic: topic.clone(),
                    revision: retained.revision,
                    qos,
                    subscription_id: cursor.subscription_id.map_or(0, NonZeroU32::get),
                    is_overtaken: false,
                });
            }
            _ => {
                // The ACL is checked at the target's QoS, which must be that of the subscription.
                let target = Target::new(session, cursor.qos, true, cursor.subscription_id);
                self.deliver(target, topic, retained, None);
            }
        }
    }

    fn deliver(
        &mut self,
        mut target: Target,
        topic: &TopicName,
        retained: &Retained,
        stamp: Option<LogStamp>,
    ) -> DeliveryOutcome {
        let message = &retained.message;
        let meta = MessageMeta {
            qos: message.qos,
            retain: true,
            expires: self
                .shared
                .monotonic_expiry(message.expires, self.turn.now()),
            publisher: None,
        };
        let borrowed = MessageRef::new(meta, topic.as_str(), &message.properties, &message.payload);
        let stored_at = || StoredAt::Retained(retained.revision, topic.clone());
        let copy = self.delivery.copies().share(&borrowed, stored_at);
        let message_ref = copy.as_ref().map_or(borrowed, MessageRef::from_shared);
        let mut delivery = handler!(self => DeliveryHandler {
            shared, turn, connections, sessions, delivery
        });
        let outcome = delivery.deliver_to_session(&message_ref, &mut target, stamp);
        delivery.count_dropped(target.session, outcome);
        delivery.track_retained(
            &message_ref,
            Path::Replay(retained.revision),
            [target.session],
        );
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::Fixture;

    #[test]
    fn replay_waits_for_its_pending_message_and_for_budget() {
        let mut fixture = Fixture::new();
        let keys = ["a", "b"].map(|client| fixture.session(client));
        let [first, second] = keys.map(|key| fixture.sessions.handle(key));
        let mut replays = Replays::default();
        replays.wait(first, Some(1));
        replays.wait(second, Some(2));
        replays.unblock(|sequence| sequence == 1);
        assert_eq!(replays.next_scheduled(), None);
        replays.renew_budget();
        assert_eq!(replays.next_scheduled(), Some(second));
        assert!(replays.has_blocked() && !replays.has_scheduled());
        replays.unblock(|_| false);
        replays.charge(MAX_SCANNED_TOPICS_PER_TURN + 1);
        assert_eq!(replays.next_scheduled(), None);
        replays.renew_budget();
        assert_eq!(replays.next_scheduled(), Some(first));
    }
}
