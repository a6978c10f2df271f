//! How far a client is with what it gets out of the message log.
//!
//! The cluster keeps it, so that the session can go on at another node: there, a message is sent
//! again under the id that its number gives it, and one of QoS 2 that its client is known to have
//! is only released.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::Offset;
use quorate_model::session::Cursor;

use crate::packet_id::PacketId;

/// A message of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub shard: u8,
    pub number: Offset,
    /// [`PacketId::of_logged`].
    pub packet_id: PacketId,
}

#[derive(Debug, Default)]
pub(super) struct LogProgress {
    /// Taken, and not done with.
    open: BTreeSet<LogPosition>,
    /// Those of QoS 2 that the client has for good, until all before them are done with.
    received: BTreeSet<LogPosition>,
    /// Those that the cluster may believe to be among them.
    noted: BTreeSet<LogPosition>,
    /// What it is told since that note.
    told: BTreeSet<LogPosition>,
    told_since: u32,
}

impl LogProgress {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.received.is_empty() && self.noted.is_empty()
    }

    pub(super) fn take(&mut self, place: LogPosition) {
        self.open.insert(place);
    }

    pub(super) fn end(&mut self, place: LogPosition) {
        self.open.remove(&place);
    }

    /// Whether the client has it for good, or it is on its way.
    pub(super) fn has(&self, place: LogPosition) -> bool {
        self.received.contains(&place) || self.open.contains(&place)
    }

    pub(super) fn receive(&mut self, place: LogPosition) {
        self.received.insert(place);
    }

    /// As another node has left it.
    pub(super) fn resume(&mut self, place: LogPosition) {
        self.open.insert(place);
        self.received.insert(place);
        self.noted.insert(place);
    }

    /// Whether the id is that of an earlier message which the cluster believes to be unreleased:
    /// another node would release this one in its place.
    pub(super) fn is_blocked(&self, place: LogPosition) -> bool {
        let mut noted = self.noted.iter();
        noted.any(|noted| noted.packet_id == place.packet_id && *noted != place)
    }

    /// What the cluster is told in that note. `ends` are the messages that the session has come
    /// to, by shard.
    pub(super) fn note(&mut self, note: u32, ends: &[Offset]) -> Vec<Cursor> {
        let mut positions = Vec::with_capacity(ends.len());
        for (shard, end) in (0..).zip(ends) {
            let is_here = |place: &&LogPosition| place.shard == shard;
            let first = self.open.iter().find(is_here).map(|place| place.number);
            let next = first.map_or(*end, |first| first.min(*end));
            self.received
                .retain(|place| place.shard != shard || place.number >= next);
            let received = self.received.iter().filter(is_here);
            positions.push(Cursor {
                shard,
                next,
                // All before it were handed to the client, if they were for it.
                sent: *end,
                received: received.map(|place| place.number).collect(),
            });
        }
        if self.told != self.received {
            self.told = self.received.clone();
            self.told_since = note;
        }
        self.noted.extend(&self.told);
        positions
    }

    /// The cluster knows what it was told in that note.
    pub(super) fn on_noted(&mut self, note: u32) {
        if note >= self.told_since {
            self.noted = self.told.clone();
        }
    }

    /// The first of each shard among them.
    pub(super) fn first_of(places: impl Iterator<Item = LogPosition>) -> Vec<LogPosition> {
        let mut first = BTreeMap::<u8, LogPosition>::new();
        for place in places {
            let known = first.entry(place.shard).or_insert(place);
            *known = place.min(*known);
        }
        first.into_values().collect()
    }
}
