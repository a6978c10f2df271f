//! Lets a persistent session's retained messages be resent by another node.
//!
//! A replay does not send a QoS 1 or 2 message to such a session at once. It adds the message to
//! the session's *window*, where it gets the next offset and thus its packet ID. The message is
//! sent once a checkpoint has stored the window, and leaves the window when it has been
//! acknowledged. The session tracks these offsets like those of a shard of the message log.
//!
//! ```text
//! first            next_unsent             end
//!   | passed to the session | not passed yet |
//! ```

use std::collections::VecDeque;

use quorate_model::ids::Offset;
use quorate_model::retained::QoS;
use quorate_model::session::Cursor;
use quorate_model::session::replay::{
    ReplayCheckpoint, ReplayKey, ReplayPosition, ReplayedMessage,
};
use quorate_mqtt::session::{LogPosition, Session};

use super::retained_cursor::RetainedCursors;

/// Each checkpoint lists these. They are fewer than the packet IDs for replays.
const MAX_MESSAGES: usize = 64;
/// The window takes no further message once it has this size.
const MAX_MESSAGE_BYTES: usize = 8 * 1024;

#[derive(Debug, Default)]
pub(crate) struct ReplayWindow {
    messages: VecDeque<ReplayedMessage>,
    /// The total size of `messages`.
    bytes: usize,
    /// The offset of the first of `messages`.
    first: Offset,
    next_unsent: Offset,
    /// A previous node may have sent the messages before this offset.
    maybe_sent: Offset,
    /// A rolled back session has scheduled the PUBRELs for the QoS 2 messages before this offset.
    /// It can be past the window's end, but by no more than the window has room for.
    next_unreleased: Offset,
    durability: Durability,
    /// The first scan that starts after each SUBACK, with the slot of its pending SUBSCRIBE.
    reserved: Vec<(u32, ReplayKey)>,
}

/// Whether the cluster has all the messages of a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Durability {
    #[default]
    Committed,
    /// Messages have been added since the last checkpoint.
    Changed,
    /// The checkpoint with this sequence number is the first to have them.
    Proposed(u32),
}

impl ReplayWindow {
    /// Resumes from a checkpoint, including the QoS 2 messages that need only their PUBREL.
    pub(super) fn restore(checkpoint: &ReplayCheckpoint, session: &mut Session) -> Self {
        let cursor = &checkpoint.cursor;
        let received = cursor.received.iter().copied().map(LogPosition::replayed);
        session.make_persistent(&received.collect::<Vec<_>>());
        let messages = &checkpoint.messages;
        let end = Offset::new(cursor.next.get() + messages.len() as u64);
        Self {
            messages: messages.iter().cloned().collect(),
            bytes: messages.iter().map(ReplayedMessage::bytes).sum(),
            first: cursor.next,
            next_unsent: cursor.next,
            maybe_sent: cursor.sent.min(end),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.reserved.is_empty()
    }

    /// These have not been checked against the client's rights.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.messages.iter().map(|message| message.topic.as_str())
    }

    /// Whether a message may be added. The window is refilled only once it is half empty, so that
    /// many messages share a checkpoint.
    pub(crate) fn has_room(&self) -> bool {
        let count = self.messages.len();
        let bytes = self.bytes;
        match self.durability {
            Durability::Committed => {
                self.unsent_index() == count
                    && count <= MAX_MESSAGES / 2
                    && bytes <= MAX_MESSAGE_BYTES / 2
            }
            Durability::Changed => count < MAX_MESSAGES && bytes < MAX_MESSAGE_BYTES,
            Durability::Proposed(_) => false,
        }
    }

    pub(crate) fn push(&mut self, message: ReplayedMessage) {
        self.bytes += message.bytes();
        self.messages.push_back(message);
        self.durability = Durability::Changed;
    }

    pub(super) fn needs_checkpoint(&self) -> bool {
        self.durability == Durability::Changed
    }

    /// Returns whether the checkpoint must be proposed, because messages wait for its result.
    pub(super) fn on_checkpoint_built(&mut self, seq: u32) -> bool {
        let is_needed = self.needs_checkpoint();
        if is_needed {
            self.durability = Durability::Proposed(seq);
        }
        is_needed
    }

    pub(super) fn on_checkpoint_committed(&mut self, seq: u32) {
        if matches!(self.durability, Durability::Proposed(first) if first <= seq) {
            self.durability = Durability::Committed;
        }
    }

    fn unsent_index(&self) -> usize {
        (self.next_unsent.get() - self.first.get()) as usize
    }

    /// The next message to pass to the session, if the cluster has stored it.
    pub(crate) fn next_message(&self) -> Option<(LogPosition, ReplayedMessage)> {
        let message = self.messages.get(self.unsent_index())?;
        let position = LogPosition::replayed(self.next_unsent);
        (self.durability == Durability::Committed).then(|| (position, message.clone()))
    }

    /// The positions of the QoS 2 messages that have not been passed to the session.
    pub(crate) fn unsent_qos2(&self) -> impl Iterator<Item = LogPosition> {
        let unsent = self.messages.iter().skip(self.unsent_index());
        let numbered = unsent.zip(self.next_unsent.get()..);
        numbered
            .filter(|(message, _)| message.qos == QoS::ExactlyOnce)
            .map(|(_, offset)| LogPosition::replayed(Offset::new(offset)))
    }

    /// Returns each of [`Self::unsent_qos2`] once, for the caller to release its packet ID.
    pub(crate) fn take_unreleased(&mut self) -> Vec<LogPosition> {
        assert!(
            !self.may_have_been_sent(self.next_unsent),
            "a PUBREL would make the client accept a resent message twice"
        );
        let is_unreleased = |position: &LogPosition| position.offset >= self.next_unreleased;
        let unreleased: Vec<_> = self.unsent_qos2().filter(is_unreleased).collect();
        if let Some(last) = unreleased.last() {
            self.next_unreleased = last.offset.next();
        }
        unreleased
    }

    /// Like [`Self::take_unreleased`], for the next `count` messages to be added, as far as they fit.
    pub(crate) fn take_unreleased_ahead(&mut self, count: usize) -> Vec<LogPosition> {
        let start = self.end().max(self.next_unreleased);
        let length = MAX_MESSAGES.min(self.messages.len() + count);
        let end = Offset::new(self.first.get() + length as u64);
        if start < end {
            self.next_unreleased = end;
        }
        positions(start, end).collect()
    }

    /// The positions that [`Self::take_unreleased_ahead`] has returned, and no message has yet.
    pub(crate) fn released_ahead(&self) -> impl Iterator<Item = LogPosition> {
        positions(self.end(), self.next_unreleased)
    }

    fn end(&self) -> Offset {
        Offset::new(self.first.get() + self.messages.len() as u64)
    }

    pub(crate) fn mark_sent(&mut self) {
        self.next_unsent = self.next_unsent.next();
    }

    /// Records that the session is getting a message with the RETAIN flag ahead of the window's.
    pub(crate) fn mark_overtaken(&mut self, topic: &str) {
        let first_unsent = self.unsent_index();
        let unsent = self.messages.iter_mut().skip(first_unsent);
        for message in unsent.filter(|message| message.topic.as_str() == topic) {
            message.is_overtaken = true;
        }
    }

    /// Records that [`Self::next_message`] is skipped in favour of its successor.
    pub(crate) fn mark_next_overtaken(&mut self) {
        let index = self.unsent_index();
        if let Some(message) = self.messages.get_mut(index) {
            message.is_overtaken = true;
        }
    }

    /// Arranges to pass on again the messages that a disconnect took from the session's queue.
    pub(super) fn rewind(&mut self, deferred: &[LogPosition]) {
        for position in deferred {
            if position.shard == LogPosition::REPLAY_SHARD {
                self.next_unsent = self.next_unsent.min(position.offset);
            }
        }
    }

    /// Treats every message that has been passed to the session as possibly sent.
    pub(super) fn assume_sent(&mut self) {
        self.maybe_sent = self.maybe_sent.max(self.next_unsent);
    }

    pub(crate) fn may_have_been_sent(&self, offset: Offset) -> bool {
        offset < self.maybe_sent
    }

    /// Removes the acknowledged messages from the front, and returns the resulting cursor.
    pub(super) fn trim(&mut self, session: &mut Session) -> Cursor {
        let mut cursor = session.replay_cursor(self.next_unsent);
        while self.first < cursor.next
            && let Some(message) = self.messages.pop_front()
        {
            self.bytes -= message.bytes();
            self.first = self.first.next();
        }
        cursor.sent = cursor.sent.max(self.maybe_sent);
        cursor
    }

    /// Includes the scans from `key` on in checkpoints before they start.
    pub(crate) fn reserve(&mut self, slot: u32, key: ReplayKey) {
        self.reserved.push((slot, key));
    }

    /// No later scan may run before this one, because a checkpoint could not record its progress.
    pub(crate) fn first_reserved(&self) -> Option<&ReplayKey> {
        self.reserved.iter().map(|(_, key)| key).min()
    }

    pub(crate) fn cancel_reservations(&mut self, slot: u32) {
        self.reserved.retain(|(reserved, _)| *reserved != slot);
    }

    /// Returns `None` if there is nothing to resume.
    pub(super) fn checkpoint(
        &mut self,
        session: &mut Session,
        cursors: Option<&RetainedCursors>,
    ) -> Option<Box<ReplayCheckpoint>> {
        let cursor = self.trim(session);
        let running = cursors.and_then(RetainedCursors::position);
        let reserved = self.first_reserved().map(|key| ReplayPosition {
            key: key.clone(),
            last_topic: None,
        });
        let positions = running.into_iter().chain(reserved);
        let checkpoint = ReplayCheckpoint {
            cursor,
            messages: self.messages.iter().cloned().collect(),
            position: positions.min_by(|a, b| a.key.cmp(&b.key)),
        };
        let is_finished = checkpoint.messages.is_empty() && checkpoint.position.is_none();
        (!is_finished).then(|| Box::new(checkpoint))
    }
}

fn positions(start: Offset, end: Offset) -> impl Iterator<Item = LogPosition> {
    (start.get()..end.get()).map(|offset| LogPosition::replayed(Offset::new(offset)))
}
