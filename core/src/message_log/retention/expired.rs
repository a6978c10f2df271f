//! Finds the offline sessions that lose expired messages, as evidence for their diagnosis.
//!
//! Any number of sessions can wait for one message, and the collector must not wait for them all to
//! be examined. The evidence is therefore bounded, and a session's count is a lower bound.

use std::collections::BTreeMap;

use quorate_model::ids::{Offset, Revision};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ReadPosition, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;

use crate::message_log::index::{FilterSet, Posting};
use crate::message_log::retention::drops::Dropped;

/// The most subscriptions that one removal examines. Its filters get equal parts.
const MAX_SUBSCRIPTIONS: usize = 4_096;

/// The needed messages that one trim or one run of a compaction removes because they have expired.
#[derive(Debug, Default)]
pub(super) struct Expired {
    messages: u64,
    /// Has at most `MAX_SUBSCRIPTIONS` entries.
    by_filter: BTreeMap<String, FilterTally>,
}

/// The expired messages that were logged for one filter.
#[derive(Debug)]
struct FilterTally {
    messages: u64,
    first: Offset,
    min_revision: Revision,
    last: Offset,
    last_revision: Revision,
}

impl Expired {
    /// Messages must be added in offset order.
    pub(super) fn add(&mut self, posting: &Posting, filters: &FilterSet) {
        self.messages += 1;
        for filter in filters.iter() {
            if let Some(tally) = self.by_filter.get_mut(filter) {
                tally.add(posting);
            } else if self.by_filter.len() < MAX_SUBSCRIPTIONS {
                self.by_filter
                    .insert(filter.to_owned(), FilterTally::new(posting));
            }
        }
    }

    /// Leaves out connected sessions, whose cursors may lag behind what they have received.
    pub(super) fn attribute(&self, sessions: &SessionsSnapshot, shard: u8) -> Dropped {
        let share = MAX_SUBSCRIPTIONS / self.by_filter.len().max(1);
        let mut losses = BTreeMap::<ClientId, u64>::new();
        for (filter, tally) in &self.by_filter {
            let Ok(filter) = TopicFilter::stored(filter.as_str()) else {
                continue;
            };
            for (reader, position) in sessions.readers(&filter, shard).take(share) {
                let messages = tally.needed_at(position);
                if messages > 0
                    && sessions.is_offline(&reader)
                    && let ReaderId::Session(client) = reader
                {
                    // A message can match several of the session's filters.
                    let loss = losses.entry(client).or_default();
                    *loss = messages.max(*loss);
                }
            }
        }

        let mut dropped = Dropped::default();
        for (client, messages) in losses {
            let reader = ReaderId::Session(client);
            dropped.add(&reader, sessions.user_of(&reader).as_ref(), messages);
        }
        // Each message counts once, however many consumers have lost it.
        dropped.messages = self.messages;
        dropped
    }
}

impl FilterTally {
    const fn new(posting: &Posting) -> Self {
        Self {
            messages: 1,
            first: posting.offset,
            min_revision: posting.view_revision,
            last: posting.offset,
            last_revision: posting.view_revision,
        }
    }

    fn add(&mut self, posting: &Posting) {
        // A message can list a filter more than once.
        if posting.offset == self.last {
            return;
        }
        self.messages += 1;
        self.min_revision = self.min_revision.min(posting.view_revision);
        self.last = posting.offset;
        self.last_revision = posting.view_revision;
    }

    /// A lower bound for the messages that a subscriber at `position` has yet to consume.
    fn needed_at(&self, position: ReadPosition) -> u64 {
        if !position.needs(self.last, self.last_revision) {
            0
        } else if position.needs(self.first, self.min_revision) {
            self.messages
        } else {
            1
        }
    }
}
