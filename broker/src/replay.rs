//! Retained messages that a new subscriber has yet to get.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use quorate_model::ids::Revision;
use quorate_model::retained::{QoS, Retained};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::arrivals::mark_of;

/// Beyond that, a client may get one twice.
const MOST_PASSED: usize = 1_000;

/// How a filter was subscribed to, and how far its retained messages have been sent. They
/// stay where they are until there is room for them, so a subscription to everything costs
/// nothing.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RetainedCursor {
    pub(crate) qos: QoS,
    pub(crate) subscription_id: Option<NonZeroU32>,
    /// The last topic that was looked at.
    pub(crate) after: Option<TopicName>,
    /// The last of the [`Arrivals`](crate::arrivals::Arrivals) that it has to wait for.
    pub(crate) since: u64,
    /// What was retained after that entry, and has to arrive, comes out of the message log.
    pub(crate) logged_since: Revision,
    /// Topics of which another node had sent a message that the view lacked. They come last.
    pub(crate) late: Vec<TopicName>,
    /// All others have been looked at.
    pub(crate) is_at_the_late: bool,
    /// How many messages had passed by when it began.
    pub(crate) passed: u64,
}

impl RetainedCursor {
    /// Whether the message comes out of the message log.
    pub(crate) fn leaves_to_log(&self, retained: &Retained) -> bool {
        let is_logged = self.logged_since > Revision::default();
        is_logged
            && retained.revision > self.logged_since
            && retained.message.qos != QoS::AtMostOnce
    }
}

/// Messages to be retained that a client has got as they were published, while it waited for
/// those of before: it need not get them twice.
#[derive(Debug, Default)]
pub(crate) struct DeliveredLive {
    last: u64,
    /// The last one of each topic, with what tells its payload from others. The topic may be
    /// long, so there is only what tells it from others.
    topics: BTreeMap<u64, (u64, u64)>,
}

impl DeliveredLive {
    pub(crate) fn note(&mut self, topic: &str, payload: &[u8]) {
        let topic = mark_of(topic.as_bytes());
        if self.topics.len() < MOST_PASSED || self.topics.contains_key(&topic) {
            self.last += 1;
            self.topics.insert(topic, (self.last, mark_of(payload)));
        }
    }

    /// The client may not get a later one.
    pub(crate) fn miss(&mut self, topic: &str) {
        self.topics.remove(&mark_of(topic.as_bytes()));
    }

    /// What was on its way to the client may be lost with its connection.
    pub(crate) fn forget(&mut self) {
        self.topics.clear();
    }

    /// Whether the client has had that message since `replay` began.
    pub(crate) fn has(&self, topic: &TopicName, payload: &[u8], replay: &RetainedCursor) -> bool {
        let passed = self.since(topic, replay);
        passed.is_some_and(|mark| mark == mark_of(payload))
    }

    /// Whether it has had any of that topic.
    pub(crate) fn has_any(&self, topic: &TopicName, replay: &RetainedCursor) -> bool {
        self.since(topic, replay).is_some()
    }

    fn since(&self, topic: &TopicName, replay: &RetainedCursor) -> Option<u64> {
        let passed = self.topics.get(&mark_of(topic.as_str().as_bytes()));
        let passed = passed.filter(|(number, _)| *number > replay.passed);
        passed.map(|(_, mark)| *mark)
    }
}

/// All that a session is waiting for. Whoever subscribes again begins again, and holds no
/// more than there are filters.
#[derive(Debug, Default)]
pub(crate) struct RetainedCursors {
    /// Most sessions wait for one, for which the first node of a tree would take many
    /// times the room.
    current: Option<(TopicFilter, RetainedCursor)>,
    others: BTreeMap<TopicFilter, RetainedCursor>,
    pub(crate) passed: DeliveredLive,
    /// It has its turn when there is time.
    pub(crate) is_scheduled: bool,
}

impl RetainedCursors {
    pub(crate) fn insert(&mut self, filter: TopicFilter, mut replay: RetainedCursor) {
        replay.passed = self.passed.last;
        match &mut self.current {
            None => self.current = Some((filter, replay)),
            Some((current, its_replay)) if *current == filter => *its_replay = replay,
            Some(_) => {
                self.others.insert(filter, replay);
            }
        }
    }

    /// The one that goes on until it is removed.
    pub(crate) fn current(
        &mut self,
    ) -> Option<(&TopicFilter, &mut RetainedCursor, &DeliveredLive)> {
        let (filter, replay) = self.current.as_mut()?;
        Some((filter, replay, &self.passed))
    }

    pub(crate) fn end_current(&mut self) {
        self.current = self.others.pop_first();
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        match &self.current {
            Some((current, _)) if current == filter => self.end_current(),
            _ => {
                self.others.remove(filter);
            }
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.current.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proptest::prelude::*;

    use super::*;

    fn filter(number: u8) -> TopicFilter {
        TopicFilter::new(number.to_string()).unwrap()
    }

    fn replay(id: u32) -> RetainedCursor {
        RetainedCursor {
            qos: QoS::AtMostOnce,
            subscription_id: NonZeroU32::new(id),
            after: None,
            since: 0,
            logged_since: Revision::default(),
            late: Vec::new(),
            is_at_the_late: false,
            passed: 0,
        }
    }

    #[test]
    fn what_has_passed_is_known_to_those_who_had_begun() {
        let mut replays = RetainedCursors::default();
        replays.insert(filter(1), replay(1));
        let [topic, other] = ["t", "u"].map(|name| TopicName::new(name).unwrap());
        replays.passed.note("t", b"1");
        replays.insert(filter(2), replay(2));
        let has = |replays: &mut RetainedCursors, topic, payload| {
            let (_, replay, passed) = replays.current().unwrap();
            passed.has(topic, payload, replay)
        };
        assert!(has(&mut replays, &topic, b"1"));
        assert!(!has(&mut replays, &topic, b"2") && !has(&mut replays, &other, b"1"));
        replays.end_current();
        // Who subscribes again wants it again.
        assert!(!has(&mut replays, &topic, b"1"));
        replays.passed.note("t", b"1");
        assert!(has(&mut replays, &topic, b"1"));
    }

    proptest! {
        #[test]
        fn each_filter_waits_once_as_it_was_last_subscribed_to(
            steps in prop::collection::vec((0_u8..8, 0_u32..3), 0..40),
        ) {
            let mut replays = RetainedCursors::default();
            let mut expected = BTreeMap::new();
            for (number, step) in steps {
                match step {
                    0 => {
                        replays.remove(&filter(number));
                        expected.remove(&filter(number));
                    }
                    id => {
                        replays.insert(filter(number), replay(id));
                        expected.insert(filter(number), replay(id));
                    }
                }
                prop_assert_eq!(replays.is_empty(), expected.is_empty());
            }
            let mut came = BTreeMap::new();
            while let Some((filter, replay)) = replays.current.take() {
                prop_assert!(came.insert(filter, replay).is_none());
                replays.end_current();
            }
            prop_assert_eq!(came, expected);
        }
    }
}
