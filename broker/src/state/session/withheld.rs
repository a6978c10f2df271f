//! Tracks which messages of the log are withheld from a persistent session.
//!
//! The session reports each message that it reads as withheld or passed on. A hold names topics by
//! the rules that have decided them, so its size does not depend on the number of messages: it has
//! the topics of one denying rule, less those of each rule that has allowed one of them. Such a
//! rule comes earlier, so it matches none of the messages that the denying rule has decided.
//!
//! The hold of a suspended subscription has the topics of its filter instead. No rule tells its
//! messages from those of the session's other subscriptions, so it ends at the first of those that
//! it would cover.
//!
//! When the client's permissions change, all holds are *released*: the session reads their ranges
//! again, skips what they do not cover, and withholds anew what is still denied.
//!
//! ```text
//!    waiting holds   |   released holds   |   every message is owed
//! -------------- read offset ---------- frontier ------------------>
//! ```

use quorate_model::access::{Ruling, TopicSet};
use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::MessageId;
use quorate_model::session::Cursor;
use quorate_model::session::hold::{self, Hold, MAX_HOLD_BYTES};

/// The size of the waiting holds, beyond which a suspended subscription adds none. They can take
/// twice as much during a release, and the session stops reading if that leaves no room for a rule.
const MAX_SUSPENSION_BYTES: usize = MAX_HOLD_BYTES / 3;

#[derive(Debug)]
pub(crate) struct Withheld {
    /// Each ends at or before the session's read offset.
    waiting: Vec<WaitingHold>,
    released: Vec<Hold>,
    /// For each shard, the offset before which only the messages of holds are owed.
    frontier: Vec<Offset>,
    /// The holds of the latest checkpoint.
    checkpointed: Vec<Hold>,
}

#[derive(Debug)]
struct WaitingHold {
    hold: Hold,
    /// While the hold can grow: what denies its messages, and the limit of its end.
    open: Option<(Cause, Offset)>,
}

/// What has allowed or denied a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Rule(Ruling),
    /// Only suspended subscriptions want the message. This is the plain filter of one of them.
    Suspension(String),
}

impl Cause {
    /// `None` for all topics.
    const fn filter(&self) -> Option<&String> {
        match self {
            Self::Rule(ruling) => ruling.filter.as_ref(),
            Self::Suspension(filter) => Some(filter),
        }
    }
}

/// A message that the session has read, with what has allowed or denied it.
#[derive(Debug)]
pub(crate) struct Decided<'a> {
    pub(crate) id: MessageId,
    pub(crate) topic: &'a str,
    pub(crate) view_revision: Revision,
    pub(crate) cause: Cause,
    pub(crate) fingerprint: u64,
}

impl WaitingHold {
    /// Whether the hold would cover the message if it grew.
    fn is_open_for(&self, id: MessageId, topic: &str) -> bool {
        self.hold.shard == id.shard
            && self
                .open
                .as_ref()
                .is_some_and(|(_, limit)| id.offset < *limit)
            && self.hold.topics.intersects(topic)
    }

    /// What denies its messages, if the same permissions have decided on `message` in the same way.
    fn cause_beside(&self, message: &Decided<'_>) -> Option<&Cause> {
        let (cause, _) = self.open.as_ref()?;
        let is_same_check = match (cause, &message.cause) {
            (Cause::Rule(ours), Cause::Rule(theirs)) => ours.qos == theirs.qos,
            (Cause::Suspension(_), Cause::Suspension(_)) => true,
            _ => false,
        };
        let is_comparable = is_same_check && self.hold.denied_by == Some(message.fingerprint);
        is_comparable.then_some(cause)
    }
}

impl Withheld {
    /// Resumes from the `holds` and the `cursors` of a checkpoint.
    pub(super) fn new(holds: Vec<Hold>, cursors: Vec<Offset>) -> Self {
        let mut waiting = Vec::new();
        let mut released = Vec::new();
        for hold in holds.iter().cloned() {
            if hold.denied_by.is_some() {
                waiting.push(WaitingHold { hold, open: None });
            } else {
                released.push(hold);
            }
        }
        Self {
            waiting,
            released,
            frontier: cursors,
            checkpointed: holds,
        }
    }

    pub(super) fn add_shards(&mut self, count: usize) {
        self.frontier.resize(count, Offset::default());
    }

    /// Where the session reads from, after it has been resumed or its holds have been released.
    pub(super) fn read_offsets(&self) -> Vec<Offset> {
        let shards = (0..).zip(&self.frontier);
        shards
            .map(|(shard, frontier)| hold::first_owed(&self.released, shard, *frontier))
            .collect()
    }

    fn holds(&self) -> impl Iterator<Item = &Hold> {
        let waiting = self.waiting.iter().map(|waiting| &waiting.hold);
        waiting.chain(&self.released)
    }

    fn spare_bytes(&self) -> usize {
        MAX_HOLD_BYTES.saturating_sub(self.holds().map(Hold::bytes).sum())
    }

    /// The most that a new hold with this cause may take.
    fn room_for(&self, cause: &Cause) -> usize {
        match cause {
            Cause::Rule(_) => self.spare_bytes(),
            Cause::Suspension(_) => {
                let sizes = self.waiting.iter().map(|waiting| waiting.hold.bytes());
                let room = MAX_SUSPENSION_BYTES.saturating_sub(sizes.sum());
                room.min(self.spare_bytes())
            }
        }
    }

    fn released_hold(&self, id: MessageId, topic: &str) -> Option<&Hold> {
        self.released.iter().find(|hold| {
            hold.shard == id.shard
                && (hold.start..hold.end).contains(&id.offset)
                && hold.topics.intersects(topic)
        })
    }

    /// False for a message that the session has had, and reads again only for its neighbours' sake.
    pub(crate) fn is_owed(&self, id: MessageId, topic: &str) -> bool {
        id.offset >= self.frontier[usize::from(id.shard)] || self.released_hold(id, topic).is_some()
    }

    /// Whether any hold has yet to be released.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether messages were withheld under other permissions than those with this fingerprint.
    pub(super) fn is_release_due(&self, fingerprint: u64) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|waiting| waiting.hold.denied_by != Some(fingerprint))
    }

    /// Returns false if that takes another hold, for which there is no room.
    pub(crate) fn withhold(&mut self, message: Decided<'_>) -> bool {
        let Decided { id, topic, .. } = message;
        assert!(self.is_owed(id, topic), "{id} has been delivered");
        let open = self.waiting.iter_mut().find(|waiting| {
            waiting.is_open_for(id, topic) && waiting.cause_beside(&message) == Some(&message.cause)
        });
        if let Some(WaitingHold { hold, .. }) = open {
            hold.end = hold.end.max(id.offset.next());
            hold.revision = hold.revision.max(message.view_revision);
            return true;
        }
        // Outside its released hold, a new one would cover messages that have been delivered.
        let (mut topics, limit) = match self.released_hold(id, topic) {
            Some(released) => (released.topics.clone(), released.end),
            None => (TopicSet::default(), Offset::MAX),
        };
        if let Some(filter) = message.cause.filter()
            && !topics.all_of.contains(filter)
        {
            topics.all_of.push(filter.clone());
        }
        let hold = Hold {
            shard: id.shard,
            start: id.offset,
            end: id.offset.next(),
            topics,
            revision: message.view_revision,
            denied_by: Some(message.fingerprint),
        };
        let has_room = hold.bytes() <= self.room_for(&message.cause);
        if has_room {
            let open = Some((message.cause, limit));
            self.waiting.push(WaitingHold { hold, open });
        }
        has_room
    }

    /// Whether passing this message on calls for [`Self::exclude`] or [`Self::close_before`].
    pub(crate) fn is_open_for(&self, id: MessageId, topic: &str) -> bool {
        self.waiting
            .iter()
            .any(|waiting| waiting.is_open_for(id, topic))
    }

    /// Keeps the holds from growing to cover an allowed message.
    pub(crate) fn exclude(&mut self, message: &Decided<'_>) {
        let mut spare_bytes = self.spare_bytes();
        for waiting in &mut self.waiting {
            if let Some(filter) = message.cause.filter()
                && waiting.is_open_for(message.id, message.topic)
                && waiting.cause_beside(message).is_some()
                && let Some(left) = spare_bytes.checked_sub(Hold::filter_bytes(filter))
            {
                spare_bytes = left;
                waiting.hold.topics.none_of.push(filter.clone());
            }
        }
        self.close_before(message.id, message.topic);
    }

    /// Stops the growth of the holds that would come to cover the message.
    pub(crate) fn close_before(&mut self, id: MessageId, topic: &str) {
        for waiting in &mut self.waiting {
            if waiting.is_open_for(id, topic) {
                waiting.open = None;
            }
        }
    }

    /// Forgets what was withheld from offset `next` on, because it will be read again.
    pub(super) fn rewind(&mut self, shard: u8, next: Offset) {
        self.waiting.retain_mut(|WaitingHold { hold, .. }| {
            if hold.shard == shard {
                hold.end = hold.end.min(next);
            }
            !hold.is_empty()
        });
    }

    /// Releases all holds. The client must have finished all messages before `read_offsets`.
    pub(super) fn release(&mut self, read_offsets: &[Offset]) {
        for ((shard, frontier), next) in (0..).zip(&mut self.frontier).zip(read_offsets) {
            hold::skip_to(&mut self.released, shard, *next);
            *frontier = (*frontier).max(*next);
        }
        for WaitingHold { mut hold, .. } in self.waiting.drain(..) {
            hold.denied_by = None;
            self.released.push(hold);
        }
    }

    /// Whether nothing is withheld, and a session with these cursors has nothing left to skip.
    pub(super) fn is_finished(&self, cursors: &[Cursor]) -> bool {
        let mut shards = cursors.iter().zip(&self.frontier);
        self.waiting.is_empty() && shards.all(|(cursor, frontier)| cursor.next >= *frontier)
    }

    /// Works out the holds for a checkpoint, and returns whether they have changed. Moves its
    /// `cursors` up to the frontier, because the released holds record the progress before it.
    pub(super) fn checkpoint(&mut self, cursors: &mut [Cursor]) -> bool {
        let mut holds = Vec::new();
        for WaitingHold { hold, .. } in &self.waiting {
            // A node that resumes the session decides again on all that follows the cursor.
            let cursor = cursors.get(usize::from(hold.shard));
            let end = cursor.map_or(hold.end, |cursor| hold.end.min(cursor.next));
            if hold.start < end {
                holds.push(Hold {
                    end,
                    ..hold.clone()
                });
            }
        }
        for (cursor, frontier) in cursors.iter_mut().zip(&self.frontier) {
            hold::skip_to(&mut self.released, cursor.shard, cursor.next);
            cursor.next = cursor.next.max(*frontier);
            cursor.sent = cursor.sent.max(*frontier);
        }
        holds.extend_from_slice(&self.released);
        let has_changed = holds != self.checkpointed;
        self.checkpointed = holds;
        has_changed
    }

    /// Lowers the offset of each shard to its first withheld message.
    pub(crate) fn lower_to_holds(&self, offsets: &mut [Offset]) {
        for hold in self.holds() {
            if let Some(offset) = offsets.get_mut(usize::from(hold.shard)) {
                *offset = hold.start.min(*offset);
            }
        }
    }

    pub(super) fn checkpointed(&self) -> &[Hold] {
        &self.checkpointed
    }

    pub(super) fn is_checkpointed(&self) -> bool {
        self.holds().eq(&self.checkpointed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::topic::filter::pattern_matches;

    use super::*;

    const TOPICS: [&str; 4] = ["a/1", "a/2", "b/1", "c"];
    const END: u64 = 12;
    /// Each lists filters, and whether they are allowed. The index serves as the fingerprint.
    const POLICIES: [&[(&str, bool)]; 5] = [
        &[("#", true)],
        &[],
        &[("a/#", true)],
        &[("+/1", false), ("#", true)],
        &[("a/1", true), ("a/#", false), ("+/+", true)],
    ];

    /// Returns the decision on the message at `offset`, and whether that allows it.
    fn decide(policy: usize, offset: u64) -> (Decided<'static>, bool) {
        let topic = TOPICS[offset as usize % TOPICS.len()];
        let mut rules = POLICIES[policy].iter();
        let rule = rules.find(|(filter, _)| pattern_matches(filter, topic));
        let decided = Decided {
            id: MessageId {
                shard: 0,
                offset: Offset::new(offset),
            },
            topic,
            view_revision: Revision::default(),
            cause: Cause::Rule(Ruling {
                filter: rule.map(|(filter, _)| (*filter).to_owned()),
                qos: None,
            }),
            fingerprint: policy as u64,
        };
        (decided, rule.is_some_and(|(_, is_allowed)| *is_allowed))
    }

    /// Reads up to `end`, and returns the offsets that are delivered.
    fn read(withheld: &mut Withheld, policy: usize, end: u64) -> Vec<u64> {
        let mut delivered = Vec::new();
        for offset in withheld.read_offsets()[0].get()..end {
            let (message, is_allowed) = decide(policy, offset);
            if !withheld.is_owed(message.id, message.topic) {
                continue;
            }
            if is_allowed {
                withheld.exclude(&message);
                delivered.push(offset);
            } else {
                assert!(withheld.withhold(message));
            }
        }
        delivered
    }

    /// Reads under each policy up to its offset, and moves to another node after each.
    fn read_in_steps(steps: [(usize, u64); 3]) -> Vec<u64> {
        let mut withheld = Withheld::new(Vec::new(), vec![Offset::default()]);
        let mut delivered = Vec::new();
        for (policy, end) in steps {
            if withheld.is_release_due(policy as u64) {
                withheld.release(&withheld.read_offsets());
            }
            let next = Offset::new(end).max(withheld.read_offsets()[0]);
            delivered.extend(read(&mut withheld, policy, end));
            let mut cursors = [Cursor {
                next,
                ..Cursor::default()
            }];
            withheld.checkpoint(&mut cursors);
            withheld = Withheld::new(withheld.checkpointed, vec![cursors[0].next]);
        }
        assert!(withheld.checkpointed.is_empty());
        delivered
    }

    #[test]
    fn each_message_is_delivered_once_however_the_rights_change() {
        let steps =
            || (0..POLICIES.len()).flat_map(|policy| (0..=END).map(move |end| (policy, end)));
        for first in steps() {
            for second in steps() {
                let mut delivered = read_in_steps([first, second, (0, END)]);
                delivered.sort_unstable();
                assert_eq!(delivered, Vec::from_iter(0..END), "{first:?}, {second:?}");
            }
        }
    }

    #[test]
    fn interleaved_backlog_takes_one_hold_for_each_denying_rule() {
        let mut withheld = Withheld::new(Vec::new(), vec![Offset::default()]);
        assert_eq!(read(&mut withheld, 4, 4_000).len(), 2_000);
        assert_eq!(withheld.holds().count(), 2);
    }

    #[test]
    fn holds_are_bounded() {
        let mut withheld = Withheld::new(Vec::new(), vec![Offset::default()]);
        let has_room_for_all = (0..1_000).all(|offset| {
            let (mut message, _) = decide(1, offset);
            message.fingerprint = offset;
            withheld.withhold(message)
        });
        assert!(!has_room_for_all);
    }

    #[test]
    fn suspension_leaves_room_for_its_release_and_for_rules() {
        // A message for an overlapping subscription follows each, and ends its hold.
        let suspend = |withheld: &mut Withheld, offset: u64| {
            let (mut message, _) = decide(1, offset);
            message.cause = Cause::Suspension("#".to_owned());
            let Decided { id, topic, .. } = message;
            let has_room = withheld.withhold(message);
            withheld.close_before(id, topic);
            has_room
        };
        let mut withheld = Withheld::new(Vec::new(), vec![Offset::default()]);
        let mut end = 0;
        while suspend(&mut withheld, end) {
            end += 1;
        }
        assert!(end >= 100);
        withheld.release(&[Offset::new(end)]);
        assert!((0..end).all(|offset| suspend(&mut withheld, offset)));
        assert!(withheld.withhold(decide(1, end).0));
    }
}
