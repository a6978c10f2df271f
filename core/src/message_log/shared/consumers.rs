//! The *consumers* of a shard: the reactors that fetch messages for their node's group members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_model::ids::{ObjectId, Offset, Origin};
use quorate_model::topic::filter::TopicFilter;
use tokio::sync::Notify;
use tokio::time::Instant;

/// No more messages are assigned to a consumer while this many await its poll.
const MAX_OUTBOX_MESSAGES: usize = 16_384;

/// Identifies a group within one dispatcher. IDs are never reused.
pub(super) type GroupId = u64;

/// What a group consumes. Reports name both kinds by a filter.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupKey {
    /// A logged group, by its `$share/GROUP/FILTER`.
    Shared(TopicFilter),
    /// A queue, or the delayed messages.
    Object(ObjectId),
}

impl GroupKey {
    pub(super) fn parse(filter: &TopicFilter) -> Self {
        match ObjectId::from_key(filter.as_str()) {
            Some(object) => Self::Object(object),
            None => Self::Shared(filter.clone()),
        }
    }
}

pub(super) type Consumers = BTreeMap<ConsumerId, Consumer>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConsumerId {
    pub(super) origin: Origin,
    pub(super) reactor: u8,
}

pub(super) struct Consumer {
    /// The number of the latest fetch session.
    pub(super) session: u64,
    /// Cleared when the consumer stops polling. It keeps its messages, but is assigned no more.
    pub(super) is_open: bool,
    pub(super) last_seen: Instant,
    /// Assigned messages that await a poll. An entry is stale if its message has been taken back.
    pub(super) outbox: VecDeque<(GroupId, Offset)>,
    /// Groups that had a message for this consumer while its outbox was full.
    pub(super) waiting: VecDeque<GroupId>,
    /// What the next poll returns as `Assignment::cursors`.
    pub(super) cursors: BTreeMap<TopicFilter, Option<Offset>>,
    /// What the next poll returns as `Assignment::recalled_groups`.
    pub(super) recalls: BTreeSet<TopicFilter>,
    /// In the object shard: the latest report that had outcomes, until a checkpoint has covered it, and
    /// then what the next poll returns as `Assignment::committed_report`.
    pub(super) uncommitted_report: Option<u64>,
    pub(super) committed_report: Option<u64>,
    /// What a poll returns as `Assignment::applied_report`.
    pub(super) applied_report: u64,
    /// The groups that the consumer has registered in any of its sessions.
    pub(super) groups: BTreeSet<GroupId>,
    /// Wakes the session's poll.
    pub(super) wake: Arc<Notify>,
}

impl Consumer {
    /// A consumer without an open session.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            session: 0,
            is_open: false,
            last_seen: now,
            outbox: VecDeque::new(),
            waiting: VecDeque::new(),
            cursors: BTreeMap::new(),
            recalls: BTreeSet::new(),
            uncommitted_report: None,
            committed_report: None,
            applied_report: 0,
            groups: BTreeSet::new(),
            wake: Arc::default(),
        }
    }

    pub(super) const fn is_in_session(&self, session: u64) -> bool {
        self.is_open && self.session == session
    }

    pub(super) fn open(&mut self, session: u64) {
        self.close();
        self.session = session;
        self.is_open = true;
    }

    pub(super) fn close(&mut self) {
        self.is_open = false;
        self.outbox = VecDeque::new();
        self.waiting = VecDeque::new();
        self.cursors.clear();
        self.recalls.clear();
        // The next session gets its own `Notify`, so that an old poll cannot take its wake-ups.
        std::mem::take(&mut self.wake).notify_one();
    }

    pub(super) fn is_full(&self) -> bool {
        self.outbox.len() >= MAX_OUTBOX_MESSAGES
    }

    pub(super) fn send(&mut self, group: GroupId, offset: Offset) {
        self.outbox.push_back((group, offset));
        self.wake.notify_one();
    }

    pub(super) fn recall(&mut self, group: &TopicFilter) {
        if self.is_open {
            self.recalls.insert(group.clone());
            self.wake.notify_one();
        }
    }

    pub(super) fn on_report_committed(&mut self, number: u64) {
        self.uncommitted_report.take_if(|latest| *latest <= number);
        self.committed_report = Some(number);
        self.wake.notify_one();
    }

    pub(super) fn send_cursor(&mut self, group: &TopicFilter, cursor: Option<Offset>) {
        if self.is_open {
            self.cursors.insert(group.clone(), cursor);
            self.wake.notify_one();
        }
    }
}
