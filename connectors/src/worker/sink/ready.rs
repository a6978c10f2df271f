//! The order in which the ready lanes of a window get their turns.
//!
//! Every other turn goes to the lane that has waited longest, and the rest to the senders in
//! rotation. Thousands of client IDs at one address thus leave about half of the turns to the other
//! addresses, and a fleet behind a proxy keeps half of what it would get in order of arrival.

use std::collections::{BTreeMap, BTreeSet};

/// The hash of the lane's publisher.
pub(super) type LaneKey = u64;
/// The hash of a message's principal and address, which a new client ID does not change.
pub(super) type SenderKey = u64;

/// Ascends with each lane that is added. It is negated for a lane that goes first.
type Arrival = i64;

/// The caller adds no lane twice.
#[derive(Default)]
pub(super) struct ReadyLanes {
    /// These two have an element for each lane.
    by_arrival: BTreeMap<Arrival, Entry>,
    by_round: BTreeSet<(u64, Arrival)>,
    /// Only those with ready lanes.
    senders: BTreeMap<SenderKey, Sender>,
    latest_arrival: Arrival,
    /// The round that the rotation has reached. Lanes are added to later ones.
    round: u64,
    is_rotation_next: bool,
}

#[derive(Clone, Copy)]
struct Entry {
    lane: LaneKey,
    sender: SenderKey,
    /// A sender has one lane in each round, except for round 0, whose lanes go first.
    round: u64,
}

#[derive(Default)]
struct Sender {
    lanes: usize,
    last_round: u64,
}

impl ReadyLanes {
    pub(super) fn is_empty(&self) -> bool {
        self.by_arrival.is_empty()
    }

    /// In order of arrival, after those that go first.
    pub(super) fn lanes(&self) -> impl DoubleEndedIterator<Item = LaneKey> {
        self.by_arrival.values().map(|entry| entry.lane)
    }

    pub(super) fn push_back(&mut self, lane: LaneKey, sender: SenderKey) {
        let last_round = self.senders.get(&sender).map_or(0, |own| own.last_round);
        let round = self.round.max(last_round) + 1;
        self.latest_arrival += 1;
        self.insert(self.latest_arrival, lane, sender, round);
    }

    pub(super) fn push_front(&mut self, lane: LaneKey, sender: SenderKey) {
        self.latest_arrival += 1;
        self.insert(-self.latest_arrival, lane, sender, 0);
    }

    /// The lane whose turn it is.
    pub(super) fn front(&self) -> Option<LaneKey> {
        let arrival = self.next_arrival()?;
        Some(self.by_arrival[&arrival].lane)
    }

    pub(super) fn pop_front(&mut self) {
        let Some(arrival) = self.next_arrival() else {
            return;
        };
        let entry = self.remove(arrival);
        if self.is_rotation_next {
            self.round = self.round.max(entry.round);
        }
        self.is_rotation_next = !self.is_rotation_next;
    }

    /// Gives the next turn to the first lane that `is_preferred`, and returns whether there is one.
    pub(super) fn promote(&mut self, is_preferred: impl Fn(LaneKey, SenderKey) -> bool) -> bool {
        let mut entries = self.by_arrival.iter();
        let found = entries.find(|(_, entry)| is_preferred(entry.lane, entry.sender));
        let Some((&arrival, _)) = found else {
            return false;
        };
        let entry = self.remove(arrival);
        self.push_front(entry.lane, entry.sender);
        true
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(LaneKey) -> bool) {
        let entries = self.by_arrival.iter();
        let removed = entries.filter(|(_, entry)| !is_kept(entry.lane));
        let arrivals: Vec<Arrival> = removed.map(|(arrival, _)| *arrival).collect();
        for arrival in arrivals {
            self.remove(arrival);
        }
    }

    fn next_arrival(&self) -> Option<Arrival> {
        if self.is_rotation_next {
            self.by_round.first().map(|(_, arrival)| *arrival)
        } else {
            self.by_arrival.keys().next().copied()
        }
    }

    fn insert(&mut self, arrival: Arrival, lane: LaneKey, sender: SenderKey, round: u64) {
        let own = self.senders.entry(sender).or_default();
        own.lanes += 1;
        own.last_round = own.last_round.max(round);
        self.by_round.insert((round, arrival));
        let entry = Entry {
            lane,
            sender,
            round,
        };
        self.by_arrival.insert(arrival, entry);
    }

    fn remove(&mut self, arrival: Arrival) -> Entry {
        let Some(entry) = self.by_arrival.remove(&arrival) else {
            panic!("no ready lane has arrival {arrival}");
        };
        self.by_round.remove(&(entry.round, arrival));
        match self.senders.get_mut(&entry.sender) {
            Some(own) if own.lanes > 1 => own.lanes -= 1,
            _ => _ = self.senders.remove(&entry.sender),
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(ready: &mut ReadyLanes) -> Vec<LaneKey> {
        let mut lanes = Vec::new();
        while let Some(lane) = ready.front() {
            lanes.push(lane);
            ready.pop_front();
        }
        lanes
    }

    #[test]
    fn turns_alternate_between_the_oldest_lane_and_the_next_sender() {
        let mut ready = ReadyLanes::default();
        for (lane, sender) in [(1, 7), (2, 7), (3, 7), (4, 7), (5, 8), (6, 9)] {
            ready.push_back(lane, sender);
        }
        assert_eq!(turns(&mut ready), [1, 5, 2, 6, 3, 4]);
        assert!(ready.senders.is_empty());
    }

    #[test]
    fn promoted_lane_goes_first_in_either_turn() {
        let mut ready = ReadyLanes::default();
        for lane in 1..=4 {
            ready.push_back(lane, 7);
        }
        assert!(ready.promote(|lane, _| lane == 3));
        assert!(ready.promote(|lane, _| lane == 4));
        assert!(!ready.promote(|_, sender| sender == 8));
        assert_eq!(turns(&mut ready), [4, 3, 1, 2]);
    }
}
