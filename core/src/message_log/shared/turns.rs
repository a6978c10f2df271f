//! The order in which the ready messages of a queue's light publishers overtake the older ones.
//!
//! Each such publisher has a *lane*. The holders take turns, and so do the lanes of each. After as
//! many turns as there are lanes, the queue's oldest message gets one, so no backlog starves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_model::ids::Offset;

/// The most messages that overtake the oldest, however many client IDs they come from.
const MAX_OVERTAKES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LaneKey {
    pub(super) holder: u64,
    pub(super) publisher: u64,
}

/// May list messages that are no longer ready. No lane is empty, and each holder has one.
#[derive(Default)]
pub(super) struct Turns {
    holders: RoundRobin<RoundRobin<BTreeSet<Offset>>>,
    lanes: usize,
    messages: usize,
    /// The turns since the oldest message had one.
    overtakes: usize,
}

#[derive(Default)]
struct RoundRobin<T> {
    order: VecDeque<u64>,
    items: BTreeMap<u64, T>,
}

impl<T: Default> RoundRobin<T> {
    fn entry(&mut self, key: u64) -> &mut T {
        self.items.entry(key).or_insert_with(|| {
            self.order.push_back(key);
            T::default()
        })
    }

    fn front(&self) -> Option<&T> {
        self.items.get(self.order.front()?)
    }

    /// Moves the first item to the back, or removes it if `serve` returns false.
    fn rotate(&mut self, serve: impl FnOnce(&mut T) -> bool) {
        let Some(key) = self.order.pop_front() else {
            return;
        };
        if self.items.get_mut(&key).is_some_and(serve) {
            self.order.push_back(key);
        } else {
            self.items.remove(&key);
        }
    }

    fn retain(&mut self, mut keep: impl FnMut(u64, &mut T) -> bool) {
        self.items.retain(|key, item| keep(*key, item));
        self.order.retain(|key| self.items.contains_key(key));
    }
}

impl Turns {
    pub(super) const fn len(&self) -> usize {
        self.messages
    }

    pub(super) fn insert(&mut self, key: LaneKey, offset: Offset) {
        let lane = self.holders.entry(key.holder).entry(key.publisher);
        self.lanes += usize::from(lane.is_empty());
        self.messages += usize::from(lane.insert(offset));
    }

    /// The message whose turn it is. `None` stands for the queue's oldest.
    pub(super) fn peek(&self) -> Option<Offset> {
        if self.overtakes >= self.lanes.min(MAX_OVERTAKES) {
            return None;
        }
        self.holders.front()?.front()?.first().copied()
    }

    /// Ends the current turn.
    pub(super) fn advance(&mut self) {
        if self.peek().is_none() {
            self.overtakes = 0;
            return;
        }
        self.overtakes += 1;
        self.messages -= 1;
        self.holders.rotate(|lanes| {
            lanes.rotate(|lane| {
                lane.pop_first();
                self.lanes -= usize::from(lane.is_empty());
                !lane.is_empty()
            });
            !lanes.order.is_empty()
        });
    }

    pub(super) fn retain(&mut self, keep: impl Fn(LaneKey, Offset) -> bool) {
        self.lanes = 0;
        self.messages = 0;
        self.holders.retain(|holder, lanes| {
            lanes.retain(|publisher, lane| {
                lane.retain(|offset| keep(LaneKey { holder, publisher }, *offset));
                self.messages += lane.len();
                !lane.is_empty()
            });
            self.lanes += lanes.order.len();
            !lanes.order.is_empty()
        });
    }
}
