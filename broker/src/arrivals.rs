//! Messages of other nodes that are to be retained, and are not yet as far as this node knows:
//! its view follows the cluster, and messages come by another way.
//!
//! Who has subscribed before one came has had it, and must not get the former one after it. Who
//! subscribes later waits until the view has it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_model::ids::Revision;
use quorate_model::retained::RetainedQuota;
use quorate_model::stable_hash::stable_hash;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::moment::MonotonicTime;

use crate::control_plane::ControlPlane;

/// The cluster may have refused it, or retained another one after it. An election takes less.
const LONGEST_MS: u64 = 2_000;
/// The same if there seems to be no room for it.
const UNLIKELY_MS: u64 = 200;
/// How many are compared with a filter. With more of them, whoever waits does so for the next.
const MOST_COMPARED: usize = 64;
/// Beyond that, the oldest are forgotten.
const MOST: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct PendingRetained {
    /// How many have come.
    last: AtomicU64,
    /// Of how many topics the view lacks one.
    lacking: AtomicUsize,
    awaited: Mutex<Awaited>,
}

#[derive(Debug, Default)]
struct Awaited {
    /// The last one of each topic.
    topics: BTreeMap<TopicName, Arrival>,
    /// Of those, in the order in which they came.
    order: BTreeMap<u64, TopicName>,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    number: u64,
    /// Tells its payload from others. None for one that ends what was retained.
    mark: Option<u64>,
    /// Of what was retained when it came.
    before: Option<Revision>,
    until: MonotonicTime,
}

/// What a view has for a topic.
#[derive(Clone, Copy, Debug, Default)]
struct Row {
    revision: Option<Revision>,
    mark: Option<u64>,
}

impl PendingRetained {
    /// Has to be called while nobody can subscribe.
    pub(crate) fn note(
        &self,
        message: &MessageRef<'_>,
        control: &dyn ControlPlane,
        within: RetainedQuota,
        now: MonotonicTime,
    ) {
        let Ok(topic) = TopicName::new(message.topic) else {
            return;
        };
        let mark = (!message.payload.is_empty()).then(|| mark_of(message.payload));
        let mut has_room = true;
        control.view(&mut |view| {
            let bytes = topic.as_str().len() + message.properties.len() + message.payload.len();
            let bytes = view.retained_bytes() + bytes as u64;
            has_room = view.retained_count() < within.messages as usize && bytes < within.bytes;
        });
        let row = row_of(&topic, control);
        self.first_lacking(control, now);
        let mut awaited = self.locked();
        let former = awaited.topics.get(&topic);
        let is_other_lacking = former.is_some_and(|former| !former.is_settled(row, now));
        if row.mark == mark && !is_other_lacking {
            // The view has it already.
            return;
        }
        let longest_ms = match has_room || row.revision.is_some() {
            true => LONGEST_MS,
            false => UNLIKELY_MS,
        };
        let number = self.last.fetch_add(1, Ordering::SeqCst) + 1;
        let arrival = Arrival {
            number,
            mark,
            before: row.revision,
            until: now.plus_millis(longest_ms),
        };
        if let Some(former) = awaited.topics.insert(topic.clone(), arrival) {
            awaited.order.remove(&former.number);
        }
        awaited.order.insert(number, topic);
        if awaited.order.len() > MOST {
            awaited.forget_oldest();
        }
        self.lacking.store(awaited.order.len(), Ordering::SeqCst);
    }

    /// A client of this node publishes it: of a topic that is waited for, it is the last one now.
    pub(crate) fn note_own(
        &self,
        message: &MessageRef<'_>,
        control: &dyn ControlPlane,
        within: RetainedQuota,
        now: MonotonicTime,
    ) {
        let lacks_any = self.lacking.load(Ordering::SeqCst) > 0;
        if lacks_any && TopicName::new(message.topic).is_ok_and(|topic| self.is_lacking(&topic)) {
            self.note(message, control, within, now);
        }
    }

    /// The number of the last one.
    pub(crate) fn last(&self) -> u64 {
        self.last.load(Ordering::SeqCst)
    }

    /// The number of the first that the view lacks; more than all others if it lacks none.
    pub(crate) fn first_lacking(&self, control: &dyn ControlPlane, now: MonotonicTime) -> u64 {
        while self.lacking.load(Ordering::SeqCst) > 0 {
            // Nobody may wait for the view and hold this: others have the view, and want this.
            let oldest = self.locked().oldest();
            let Some((topic, arrival)) = oldest else {
                break;
            };
            if now < arrival.until && !arrival.is_settled(row_of(&topic, control), now) {
                return arrival.number;
            }
            let mut awaited = self.locked();
            if awaited.order.contains_key(&arrival.number) {
                awaited.forget_oldest();
                self.lacking.store(awaited.order.len(), Ordering::SeqCst);
            }
        }
        u64::MAX
    }

    /// The number of one that matches the filter, has come up to `since`, and is not in the view
    /// yet. Whoever looks for retained messages waits for that, and then looks again.
    pub(crate) fn awaited_by(
        &self,
        filter: &TopicFilter,
        since: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> Option<u64> {
        if since < self.first_lacking(control, now) {
            return None;
        }
        let awaited = self.locked();
        let mut earlier = awaited.order.range(..=since);
        let compared = earlier.by_ref().take(MOST_COMPARED);
        let matching = compared.filter(|(_, topic)| filter.matches(topic));
        let matching = matching.filter_map(|(_, topic)| awaited.topics.get_key_value(topic));
        let matching: Vec<_> = matching
            .map(|(it, arrival)| (it.clone(), *arrival))
            .collect();
        let next = earlier.next().map(|(number, _)| *number);
        drop(awaited);
        let mut matching = matching.into_iter();
        let lacking = matching.find(|(topic, it)| !it.is_settled(row_of(topic, control), now));
        lacking.map(|(_, arrival)| arrival.number).or(next)
    }

    /// Whether the view still lacks that one.
    pub(crate) fn is_awaited(
        &self,
        number: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> bool {
        let awaited = self.locked();
        let found = awaited.order.get(&number);
        let found = found.and_then(|topic| awaited.topics.get_key_value(topic));
        let found = found.map(|(topic, arrival)| (topic.clone(), *arrival));
        drop(awaited);
        found.is_some_and(|(topic, arrival)| !arrival.is_settled(row_of(&topic, control), now))
    }

    /// Whether one of that topic has come after the number `since` that the view lacks.
    pub(crate) fn is_outdated(
        &self,
        topic: &TopicName,
        since: u64,
        control: &dyn ControlPlane,
        now: MonotonicTime,
    ) -> bool {
        let arrival = self.locked().topics.get(topic).copied();
        arrival.is_some_and(|it| it.number > since && !it.is_settled(row_of(topic, control), now))
    }

    pub(crate) fn is_lacking(&self, topic: &TopicName) -> bool {
        self.lacking.load(Ordering::SeqCst) > 0 && self.locked().topics.contains_key(topic)
    }

    fn locked(&self) -> MutexGuard<'_, Awaited> {
        // Nothing panics while it is held.
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Awaited {
    fn oldest(&self) -> Option<(TopicName, Arrival)> {
        let (_, topic) = self.order.first_key_value()?;
        Some((topic.clone(), *self.topics.get(topic)?))
    }

    fn forget_oldest(&mut self) {
        if let Some((_, topic)) = self.order.pop_first() {
            self.topics.remove(&topic);
        }
    }
}

impl Arrival {
    fn is_settled(&self, row: Row, now: MonotonicTime) -> bool {
        (row.revision != self.before && row.mark == self.mark) || now >= self.until
    }
}

fn row_of(topic: &TopicName, control: &dyn ControlPlane) -> Row {
    let mut row = Row::default();
    control.view(&mut |view| {
        if let Some(retained) = view.retained(topic) {
            row = Row {
                revision: Some(retained.revision),
                mark: Some(mark_of(&retained.message.payload)),
            };
        }
    });
    row
}

/// Tells a payload from others of its topic.
pub(crate) fn mark_of(payload: &[u8]) -> u64 {
    stable_hash(0, payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_is_settled_when_the_view_has_itself() {
        let at = MonotonicTime::from_millis;
        let arrival = |mark| Arrival {
            number: 1,
            mark,
            before: Some(Revision::new(1)),
            until: at(10),
        };
        let row = |revision, mark| Row {
            revision: Some(Revision::new(revision)),
            mark: Some(mark),
        };
        let new = arrival(Some(7));
        // The payload may be what it was before.
        assert!(!new.is_settled(row(1, 7), at(0)));
        // One came between.
        assert!(!new.is_settled(row(2, 6), at(9)));
        assert!(new.is_settled(row(2, 6), at(10)));
        assert!(new.is_settled(row(3, 7), at(9)));
        assert!(!arrival(None).is_settled(row(2, 6), at(9)));
        assert!(arrival(None).is_settled(Row::default(), at(9)));
    }
}
