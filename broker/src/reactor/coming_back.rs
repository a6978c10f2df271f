//! Has clients that come back get what waits for them in the order in which it was published.
//!
//! ```text
//! connected ── all shards are read ── what comes is kept ── each has said something, or it takes
//!     long ── handed out by time ── from now on as it comes
//! ```

use quorate_mqtt::message::MessageRef;

use super::Reactor;
use crate::deadlines::Timer;
use crate::kept_session::Reading;
use crate::returning::ResumeMerge;
use crate::session_table::SessionKey;

/// What comes later has to come after the rest.
const PATIENCE_MS: u64 = 100;

impl Reactor {
    /// Reads all shards for a client that has just connected.
    pub(super) fn read_back(&mut self, session: SessionKey) {
        self.read_on(session);
        let shards = self.log.reach.len();
        let entry = &mut self.sessions[session];
        let number = entry.session.number();
        let Some(kept) = &mut entry.kept else { return };
        // Who is far behind has waited for long, and gets what comes first.
        let is_near = |reading: &Reading| matches!(reading, Reading::Joining(_));
        if shards > 1 && kept.reading.iter().all(is_near) {
            let until = self.now.plus_millis(PATIENCE_MS);
            kept.returning = Some(Box::new(ResumeMerge::new(shards, until)));
            self.deadlines.add(until, Timer::returning(session, number));
        }
    }

    pub(super) fn on_returning_deadline(&mut self, session: SessionKey) {
        let kept = self.sessions[session].kept.as_ref();
        let returning = kept.and_then(|kept| kept.returning.as_ref());
        // It may have come back once more since.
        if returning.is_none_or(|returning| returning.until > self.now) {
            return;
        }
        if self.is_fenced {
            // It may be at another node.
            let number = self.sessions.number(session);
            let again = self.now.plus_millis(PATIENCE_MS);
            return self.deadlines.add(again, Timer::returning(session, number));
        }
        self.hand_out_returned(session);
    }

    pub(super) fn hand_out_returned(&mut self, session: SessionKey) {
        let kept = self.sessions[session].kept.as_mut();
        let Some(mut returning) = kept.and_then(|kept| kept.returning.take()) else {
            return;
        };
        let mut messages = returning.take_messages().into_iter();
        while let Some(next) = messages.next() {
            let message = MessageRef::of(&next.message);
            if self.deliver_logged(&message, next.stamp, next.target) {
                continue;
            }
            // There is no room. It goes on from the first that is left of each shard.
            for left in messages {
                returning.give_back(left.stamp.place);
            }
            break;
        }
        let entry = &mut self.sessions[session];
        let since = entry.epoch.revision();
        let Some(kept) = &mut entry.kept else {
            return;
        };
        for (shard, reading) in kept.reading.iter_mut().enumerate() {
            // It is still among those who are about to read along.
            if let (Reading::Joining(_), Some(until)) = (*reading, returning.has_reached(shard)) {
                *reading = Reading::Joining(until);
                let tail = &self.shared.log.shards()[shard].tail;
                if until < self.log.reach[shard]
                    && let Some(question) = tail.join(until, since)
                {
                    self.shared.ask_log(shard as u8, question);
                }
            }
        }
    }
}
