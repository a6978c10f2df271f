//! Tells from a client's timing whether it *waits* for its messages, and so how long they may
//! linger. See `docs/design/batching.md`.
//!
//! A waiting client publishes in step with the broker: just after each acknowledgement, just after
//! each request that it receives, or with a response that follows each time. A client that publishes
//! on a schedule of its own soon falls out of step.

use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::batching::Patience;

/// A publish within this time of an acknowledgement or a delivery may have waited for it.
const PROMPT_MS: u64 = 4;
/// A delivery within this time of a publish, or of its acknowledgement, may be the response.
const RESPONSE_MS: u64 = 10;
/// A message is *occasional* if the previous one was at least this long ago.
const OCCASIONAL_MS: u64 = 200;
/// A client is taken to wait from this score on.
const WAITING_SCORE: u8 = 4;
/// High enough that a waiting client stays one if it is late once.
const MAX_SCORE: u8 = 2 * WAITING_SCORE;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    client: ClientHash,
    /// These three are `NEVER` until the first such event.
    published_at: MonotonicTime,
    acked_at: MonotonicTime,
    delivered_at: MonotonicTime,
    /// Whether there has been an acknowledgement since the last publish that was scored.
    is_acked: bool,
    received: Received,
    is_publish_occasional: bool,
    /// Whether the latest publish came within `OCCASIONAL_MS` of an acknowledgement.
    follows_recent_ack: bool,
    /// About the number of publishes in a row that were in step.
    score: u8,
}

/// The messages that the client has been sent since its last publish that was scored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Received {
    Nothing,
    /// One, soon after that publish.
    Response,
    /// One, at another time.
    Single,
    /// The timing says nothing, because any publish is close to some message of a stream.
    Several,
}

fn is_within(millis: u64, event: MonotonicTime, now: MonotonicTime) -> bool {
    event <= now && now < event.plus_millis(millis)
}

impl Pace {
    pub(crate) const fn new(client: ClientHash) -> Self {
        Self {
            client,
            published_at: MonotonicTime::NEVER,
            acked_at: MonotonicTime::NEVER,
            delivered_at: MonotonicTime::NEVER,
            is_acked: false,
            received: Received::Nothing,
            is_publish_occasional: false,
            follows_recent_ack: false,
            score: 0,
        }
    }

    pub(crate) const fn record_ack(&mut self, now: MonotonicTime) {
        self.acked_at = now;
        self.is_acked = true;
    }

    #[inline]
    pub(crate) fn record_delivery(&mut self, publisher: Option<ClientHash>, now: MonotonicTime) {
        // A client's own message always follows its publish.
        if publisher == Some(self.client) {
            return;
        }
        let is_soon = |event| is_within(RESPONSE_MS, event, now);
        self.received = match self.received {
            Received::Nothing if is_soon(self.published_at) || is_soon(self.acked_at) => {
                Received::Response
            }
            Received::Nothing => Received::Single,
            Received::Response | Received::Single | Received::Several => Received::Several,
        };
        self.delivered_at = now;
    }

    #[inline]
    pub(crate) fn record_publish(&mut self, now: MonotonicTime) {
        self.is_publish_occasional = !is_within(OCCASIONAL_MS, self.published_at, now);
        self.follows_recent_ack = is_within(OCCASIONAL_MS, self.acked_at, now);
        self.published_at = now;
        if self.is_publish_occasional {
            self.update_score();
        }
    }

    /// Records that the latest publish goes to a busy shard. Only such a publish is scored if it is
    /// not occasional: elsewhere, acknowledgements come so soon that any fast client is in step.
    pub(crate) fn record_busy_append(&mut self) {
        if !self.is_publish_occasional {
            self.update_score();
        }
    }

    fn update_score(&mut self) {
        let follows_ack = is_within(PROMPT_MS, self.acked_at, self.published_at);
        let follows_delivery = is_within(PROMPT_MS, self.delivered_at, self.published_at);
        let is_in_dialogue = match self.received {
            Received::Response => true,
            Received::Single => follows_delivery,
            Received::Nothing | Received::Several => false,
        };
        let continues_burst = follows_ack || follows_delivery && self.received == Received::Nothing;
        if is_in_dialogue || follows_ack && self.is_acked {
            self.score = MAX_SCORE.min(self.score + 1);
        } else if !continues_burst {
            // A client that publishes twice without an acknowledgement cannot be waiting for one.
            self.score = if self.is_acked { self.score / 2 } else { 0 };
        }
        self.is_acked = false;
        self.received = Received::Nothing;
    }

    const fn is_waiting(&self) -> bool {
        self.score >= WAITING_SCORE
    }

    /// For the client's writes to the message log.
    pub(crate) const fn append_patience(&self) -> Patience {
        if self.is_waiting() {
            Patience::None
        } else {
            Patience::Commit
        }
    }

    /// For the release that precedes a PUBCOMP. A frequent publisher may need the packet ID again.
    /// So may a distant one that is occasional only because its last PUBCOMP was late.
    pub(crate) const fn release_patience(&self) -> Patience {
        if self.is_publish_occasional && !self.follows_recent_ack && !self.is_waiting() {
            Patience::Background
        } else {
            self.append_patience()
        }
    }

    /// For its messages to other nodes. A frequent publisher may wait without having been scored.
    pub(crate) const fn forward_patience(&self) -> Patience {
        if self.is_publish_occasional && !self.is_waiting() {
            Patience::Packet
        } else {
            Patience::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_MS: u64 = 10;
    const CLIENT: ClientHash = ClientHash(1);
    const OTHER: ClientHash = ClientHash(2);

    const fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn publish(pace: &mut Pace, now_ms: u64) -> Patience {
        pace.record_publish(at(now_ms));
        pace.record_busy_append();
        pace.append_patience()
    }

    /// Acknowledges the client's messages at `now_ms`, after which it fills its window again.
    fn refill(pace: &mut Pace, now_ms: u64, delay_ms: u64, window: usize) -> Patience {
        pace.record_ack(at(now_ms));
        for _ in 0..window {
            publish(pace, now_ms + delay_ms);
        }
        pace.append_patience()
    }

    /// A client that publishes every 100 ms, is acknowledged 5 ms later, and is sent messages at the
    /// given times after its publish. Returns the number of its first message that does not linger.
    fn first_urgent(publisher: ClientHash, deliveries_ms: &[u64]) -> Option<u64> {
        let mut pace = Pace::new(CLIENT);
        (0..100).find(|round| {
            let start_ms = round * 100;
            let patience = publish(&mut pace, start_ms);
            pace.record_ack(at(start_ms + 5));
            for delay_ms in deliveries_ms {
                pace.record_delivery(Some(publisher), at(start_ms + delay_ms));
            }
            patience == Patience::None
        })
    }

    #[test]
    fn client_that_publishes_after_each_ack_is_urgent() {
        for window in [1, 20] {
            let mut pace = Pace::new(CLIENT);
            let mut rounds = (0..).map(|round| refill(&mut pace, round * TICK_MS, 1, window));
            assert_eq!(
                rounds.position(|patience| patience == Patience::None),
                Some(3)
            );
            assert!(rounds.take(100).all(|patience| patience == Patience::None));
        }
    }

    #[test]
    fn both_sides_of_a_request_and_its_response_are_urgent() {
        assert_eq!(first_urgent(OTHER, &[12]), Some(4), "the requester");
        assert_eq!(first_urgent(OTHER, &[99]), Some(4), "the responder");
    }

    #[test]
    fn unrelated_deliveries_and_echoes_are_no_dialogue() {
        assert_eq!(first_urgent(OTHER, &[50]), None);
        assert_eq!(first_urgent(OTHER, &[12, 50, 99]), None);
        assert_eq!(first_urgent(CLIENT, &[6]), None);
    }

    #[test]
    fn waiting_client_stays_urgent_if_it_is_late_once() {
        let mut pace = Pace::new(CLIENT);
        for round in 0..10 {
            refill(&mut pace, round * TICK_MS, 1, 1);
        }
        assert_eq!(refill(&mut pace, 100, 5_000, 1), Patience::None);
        assert_eq!(refill(&mut pace, 6_000, 5_000, 1), Patience::Commit);
    }

    #[test]
    fn client_with_a_rate_of_its_own_keeps_lingering() {
        for interval_ms in [1, 2, 3, 5, 8, 20, 1_000] {
            let mut pace = Pace::new(CLIENT);
            for now_ms in 1..5_000 {
                if now_ms % TICK_MS == 0 && pace.published_at < at(now_ms) && !pace.is_acked {
                    pace.record_ack(at(now_ms));
                }
                if now_ms % interval_ms == 0 {
                    let patience = publish(&mut pace, now_ms);
                    assert_eq!(patience, Patience::Commit, "{interval_ms} ms");
                }
            }
        }
    }

    #[test]
    fn only_the_release_of_an_occasional_message_is_a_follow_up() {
        let mut pace = Pace::new(CLIENT);
        let patience = [0, OCCASIONAL_MS - 1, 1_000].map(|now_ms| {
            publish(&mut pace, now_ms);
            pace.release_patience()
        });
        assert_eq!(
            patience,
            [Patience::Background, Patience::Commit, Patience::Background]
        );
        for round in 2..6 {
            refill(&mut pace, round * 1_000, 1, 1);
        }
        assert_eq!(pace.release_patience(), Patience::None);
    }

    #[test]
    fn late_pubcomp_does_not_keep_a_distant_publisher_occasional() {
        let mut pace = Pace::new(CLIENT);
        pace.record_publish(at(0));
        pace.record_ack(at(180));
        pace.record_publish(at(260));
        assert_eq!(pace.release_patience(), Patience::Commit);
    }

    #[test]
    fn only_occasional_messages_linger_on_a_link() {
        let mut pace = Pace::new(CLIENT);
        let patience = [0, OCCASIONAL_MS - 1, 1_000].map(|now_ms| {
            pace.record_publish(at(now_ms));
            pace.forward_patience()
        });
        assert_eq!(
            patience,
            [Patience::Packet, Patience::None, Patience::Packet]
        );
    }
}
