//! Sending retained messages to those who subscribed after them.

use std::sync::Arc;

use quorate_model::ids::Timestamp;
use quorate_model::retained::Retained;
use quorate_model::retained::scan::ScanResult;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::session::{Delivery, Input};

use super::Reactor;
use crate::replay::{DeliveredLive, RetainedCursor};
use crate::session_table::SessionKey;

/// What is looked at under one lock of the cluster's state, which others wait for.
const TOPICS_A_LOOK: usize = 64;
/// What a look costs besides its topics, in topics.
const A_LOOK: usize = 4;
/// What is looked at in one turn, whoever waits for it: others have to be served.
pub(super) const TOPICS_A_TURN: usize = 4_096;
/// For how many messages it is looked in one turn whether they are there now.
const MOST_AWAITED: usize = 64;
/// How many topics of one subscription may wait for the view.
const MOST_LATE: usize = 1_000;

impl Reactor {
    pub(super) fn start_replays(
        &mut self,
        session: SessionKey,
        replays: Vec<(TopicFilter, RetainedCursor)>,
    ) {
        // Waiting takes memory, which a storm of subscriptions may have none of to spare.
        if replays.is_empty() || !self.is_anything_retained() {
            return;
        }
        let waiting = self.sessions[session].replays.get_or_insert_default();
        for (filter, replay) in replays {
            waiting.insert(filter, replay);
        }
        self.continue_replays(session);
    }

    fn is_anything_retained(&self) -> bool {
        // First of all: what is lacking now may be there in a moment.
        let is_lacking = self.first_lacking() != u64::MAX;
        let mut count = 0;
        let control = &self.shared.control;
        control.view(&mut |view| count = view.retained_count());
        count > 0 || is_lacking
    }

    /// The first message of another node that cannot be found yet.
    fn first_lacking(&self) -> u64 {
        let shared = &self.shared;
        shared.arrivals.first_lacking(&*shared.control, self.now)
    }

    /// Goes on with those for whom an earlier turn had no time.
    pub(super) fn continue_scheduled_replays(&mut self) {
        // The oldest ones are there first.
        let numbers: Vec<u64> = self.awaiting.keys().copied().take(MOST_AWAITED).collect();
        for number in numbers {
            let shared = &self.shared;
            let is_awaited = shared
                .arrivals
                .is_awaited(number, &*shared.control, self.now);
            if !is_awaited && let Some(places) = self.awaiting.remove(&number) {
                self.replaying.extend(places);
            }
        }
        while self.topics_left > 0
            && let Some((session, number)) = self.replaying.pop_front()
        {
            let entry = self.sessions.get_mut(session);
            let entry = entry.filter(|entry| entry.session.number() == number);
            if let Some(replays) = entry.and_then(|entry| entry.replays.as_mut()) {
                replays.is_scheduled = false;
                self.continue_replays(session);
            }
        }
    }

    /// Sends as much as there is room and time for.
    pub(super) fn continue_replays(&mut self, session: SessionKey) {
        let Some(mut replays) = self.sessions[session].replays.take() else {
            return;
        };
        while self.takes_more(session)
            && let Some((filter, replay, passed)) = replays.current()
        {
            let shared = &self.shared;
            let control = &*shared.control;
            let awaited = shared
                .arrivals
                .awaited_by(filter, replay.since, control, self.now);
            if self.topics_left == 0 || awaited.is_some() {
                if !replays.is_scheduled {
                    replays.is_scheduled = true;
                    let place = (session, self.sessions.number(session));
                    match awaited {
                        Some(number) => self.awaiting.entry(number).or_default().push(place),
                        None => self.replaying.push_back(place),
                    }
                }
                break;
            }
            if self.replay(session, filter, replay, passed) {
                replays.end_current();
            }
        }
        if !replays.is_empty() {
            self.sessions[session].replays = Some(replays);
        }
    }

    /// Takes one look, and says whether there is nothing more to be found.
    fn replay(
        &mut self,
        session: SessionKey,
        filter: &TopicFilter,
        replay: &mut RetainedCursor,
        passed: &DeliveredLive,
    ) -> bool {
        if replay.is_at_the_late {
            return self.replay_late(session, replay, passed);
        }
        let control = Arc::clone(&self.shared.control);
        let wall_now = self.shared.clock.wall_now();
        let after = replay.after.take();
        // Without a view of the cluster there is nothing to be found.
        let mut look = ScanResult {
            topics: 0,
            stopped_at: None,
        };
        control.view(&mut |view| {
            let after = after.as_ref();
            look = view.for_each_retained(filter, after, TOPICS_A_LOOK, |topic, retained| {
                let shared = &self.shared;
                // Whoever subscribed before a newer message has had that one; whoever
                // did not has a route that is decided after it.
                if shared.proposals.retains(topic) {
                    return self.takes_more(session);
                }
                if replay.leaves_to_log(retained) {
                    return self.takes_more(session);
                }
                if replay.late.len() < MOST_LATE && shared.arrivals.is_lacking(topic) {
                    // The client may have had a newer one, and then this must not follow it.
                    replay.late.push(topic.clone());
                } else if !passed.has(topic, &retained.message.payload, replay) {
                    self.send_retained(session, replay, topic, retained, wall_now);
                }
                self.takes_more(session)
            });
        });
        self.topics_left = self.topics_left.saturating_sub(look.topics + A_LOOK);
        replay.after = look.stopped_at;
        if replay.after.is_some() {
            return false;
        }
        replay.is_at_the_late = true;
        replay.since = self.shared.arrivals.last();
        replay.late.is_empty()
    }

    /// By now the view has what had come, or the client has had something newer.
    fn replay_late(
        &mut self,
        session: SessionKey,
        replay: &mut RetainedCursor,
        passed: &DeliveredLive,
    ) -> bool {
        let control = Arc::clone(&self.shared.control);
        let wall_now = self.shared.clock.wall_now();
        while self.takes_more(session)
            && let Some(topic) = replay.late.pop()
        {
            let arrivals = &self.shared.arrivals;
            if arrivals.is_outdated(&topic, replay.since, &*control, self.now) {
                // Another one has come. If it did not reach the client, the view will have it.
                if !passed.has_any(&topic, replay) {
                    replay.late.push(topic);
                    replay.since = arrivals.last();
                    return false;
                }
                continue;
            }
            let mut retained = None;
            control.view(&mut |view| retained = view.retained(&topic).cloned());
            if let Some(retained) = retained
                && !replay.leaves_to_log(&retained)
                && !passed.has(&topic, &retained.message.payload, replay)
            {
                self.send_retained(session, replay, &topic, &retained, wall_now);
            }
            self.topics_left = self.topics_left.saturating_sub(1);
        }
        replay.late.is_empty()
    }

    /// Whether a message would be sent and not queued.
    fn takes_more(&self, session: SessionKey) -> bool {
        let entry = &self.sessions[session];
        let connection = entry.connection;
        let connection = connection.and_then(|key| self.connections.get(key.place));
        let has_room = connection.is_some_and(|connection| connection.has_room());
        has_room && entry.session.queued_messages() == 0
    }

    fn send_retained(
        &mut self,
        session: SessionKey,
        replay: &RetainedCursor,
        topic: &TopicName,
        retained: &Retained,
        wall_now: Timestamp,
    ) {
        let message = &retained.message;
        let expires = match message.expires {
            None => MonotonicTime::NEVER,
            Some(expires) => self.now.plus_millis(expires.millis_since(wall_now)),
        };
        let traits = MessageMeta {
            qos: message.qos,
            retain: true,
            expires,
            publisher: None,
        };
        let topic = topic.as_str();
        let passing = MessageRef::new(traits, topic, &message.properties, &message.payload);
        let delivery = Delivery {
            message: &passing,
            qos: message.qos.min(replay.qos),
            retain: true,
            subscription_ids: replay.subscription_id.as_slice(),
            group: None,
            place: None,
            loan: None,
            is_repeated: false,
        };
        let output = self.handle(session, Input::Delivery(delivery));
        self.on_output(session, output);
    }
}
