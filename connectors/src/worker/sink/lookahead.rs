//! What a window knows of the messages that the sweep has read and the scan has not.
//!
//! The sweep either loads a message, which then *overtakes* the scan, or *passes* it. All later
//! messages of a passed lane must wait for the scan too. Those lanes can be any number, so a Bloom
//! filter holds them: a false positive costs a lane only its chance to overtake.

use std::collections::BTreeMap;

use quorate_model::ids::Offset;
use quorate_model::stable_hash::stable_hash;

use super::ready::{LaneKey, SenderKey};

/// The parts of the window's capacity that are added for overtaking, and for the Bloom filter.
const RESERVE_PART: usize = 4;
const FILTER_PART: usize = 8;
const FILTER_HASHES: u64 = 3;
/// The memory of an element of `Lookahead::lanes`.
const LANE_BYTES: usize = 64;

/// What speaks for a message among the others of its sender, which may all be bad.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    Unknown,
    /// It is the sink's newest.
    Newest,
    /// Its publisher's latest request has succeeded.
    Proven,
}

#[derive(Default)]
pub(super) struct Lookahead {
    lanes: BTreeMap<LaneKey, Overtaking>,
    /// The Bloom filter. Empty while the scan has read all passed messages.
    passed: Vec<u64>,
    /// The offset after the newest passed message.
    passed_to: Offset,
    /// The bytes of the reserve that `lanes` and the overtaking messages use, in all and by sender.
    used: usize,
    used_by: BTreeMap<SenderKey, usize>,
}

struct Overtaking {
    /// The sweep has loaded the lane's messages from the scan's position up to here.
    end: Offset,
    /// Pays for this element.
    sender: SenderKey,
}

impl Standing {
    /// The sender may use this part of what it leaves free in the reserve.
    const fn part(self) -> usize {
        match self {
            Self::Unknown => 8,
            Self::Newest => 4,
            Self::Proven => 2,
        }
    }
}

impl Lookahead {
    /// `None` unless the lane is ahead of the scan.
    pub(super) fn end_of(&self, lane: LaneKey) -> Option<Offset> {
        self.lanes.get(&lane).map(|overtaking| overtaking.end)
    }

    pub(super) fn set_end(&mut self, lane: LaneKey, sender: SenderKey, end: Offset) {
        if let Some(overtaking) = self.lanes.get_mut(&lane) {
            overtaking.end = end;
            return;
        }
        self.lanes.insert(lane, Overtaking { end, sender });
        self.charge(sender, LANE_BYTES);
    }

    pub(super) fn may_have_passed(&self, lane: LaneKey) -> bool {
        if self.passed.is_empty() {
            return false;
        }
        filter_bits(lane, self.passed.len()).all(|(word, bit)| self.passed[word] & bit != 0)
    }

    /// `capacity` is that of the window.
    pub(super) fn pass(&mut self, lane: LaneKey, offset: Offset, capacity: usize) {
        if self.passed.is_empty() {
            let words = capacity / FILTER_PART / size_of::<u64>();
            self.passed = vec![0; words.max(1)];
        }
        for (word, bit) in filter_bits(lane, self.passed.len()) {
            self.passed[word] |= bit;
        }
        self.passed_to = self.passed_to.max(offset.next());
    }

    /// The bytes that the sender may add to the reserve of a window with this `capacity`.
    pub(super) fn room(&self, sender: SenderKey, standing: Standing, capacity: usize) -> usize {
        let free = (capacity / RESERVE_PART).saturating_sub(self.used);
        let own = self.used_by.get(&sender).copied().unwrap_or(0);
        (free / standing.part()).saturating_sub(own)
    }

    pub(super) fn charge(&mut self, sender: SenderKey, bytes: usize) {
        self.used += bytes;
        *self.used_by.entry(sender).or_default() += bytes;
    }

    pub(super) fn credit(&mut self, sender: SenderKey, bytes: usize) {
        self.used -= bytes;
        let own = self.used_by.entry(sender).or_default();
        *own -= bytes;
        if *own == 0 {
            self.used_by.remove(&sender);
        }
    }

    /// Forgets what concerns only the messages before `scanned`.
    pub(super) fn on_scanned(&mut self, scanned: Offset) {
        if self.passed_to <= scanned {
            self.passed = Vec::new();
        }
        let mut senders = Vec::new();
        self.lanes.retain(|_, overtaking| {
            let is_ahead = overtaking.end > scanned;
            if !is_ahead {
                senders.push(overtaking.sender);
            }
            is_ahead
        });
        for sender in senders {
            self.credit(sender, LANE_BYTES);
        }
    }
}

/// The lane's bits in a filter of so many `words`, each as the index of a word and a mask.
fn filter_bits(lane: LaneKey, words: usize) -> impl Iterator<Item = (usize, u64)> {
    (0..FILTER_HASHES).map(move |seed| {
        let hash = stable_hash(seed, &lane.to_le_bytes());
        ((hash / 64) as usize % words, 1_u64 << (hash % 64))
    })
}
