//! Per-connection limits on incoming bytes and PUBLISH packets per second. Excess input is left in
//! the socket, so the client is slowed by flow control.
//!
//! Each limit is a token bucket that holds one second's allowance. The byte limit applies before a
//! read (`read_budget`, then `charge_bytes`). The message limit applies to the bytes that were read
//! (`allowed_prefix_len`, then `charge_messages`), and the caller buffers any delayed packets.
//!
//! The topic behind an alias is known only once its packet is handled (`charge_aliased_topic`). It
//! can overdraw the byte limit, which then delays the packets that were already read.

use std::num::{NonZeroU32, NonZeroU64};

use quorate_mqtt::codec::frame::{Split, split};
use quorate_mqtt::time::MonotonicTime;

use crate::token_bucket::TokenBucket;

const PUBLISH_TYPE: u8 = 3;
/// A connection that has used up its byte allowance resumes reading once 1/16 of a second's worth
/// is available again. That takes about one tick of the event loop's timers.
const REFILLS_PER_SECOND: u64 = 16;

/// The default limits nothing.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    byte_bucket: Option<TokenBucket>,
    message_bucket: Option<TokenBucket>,
    /// Bytes that must become available before throttled reads resume.
    refill_bytes: u64,
    /// Packets that were already read must wait for the message limit, or an overdrawn byte limit.
    has_delayed_packets: bool,
    /// Reads are paused, and the caller has set a timer that will call `end_throttle`.
    is_throttled: bool,
}

impl RateLimiter {
    /// Returns `None` if neither rate is limited.
    pub(crate) fn new(
        byte_rate: Option<NonZeroU64>,
        message_rate: Option<NonZeroU32>,
        now: MonotonicTime,
    ) -> Option<Self> {
        if byte_rate.is_none() && message_rate.is_none() {
            return None;
        }
        Some(Self {
            byte_bucket: byte_rate.map(|rate| TokenBucket::full(rate, now)),
            message_bucket: message_rate.map(|rate| TokenBucket::full(rate, now)),
            refill_bytes: byte_rate.map_or(0, |rate| rate.get().div_ceil(REFILLS_PER_SECOND)),
            has_delayed_packets: false,
            is_throttled: false,
        })
    }

    /// A pause in progress still ends with its timer, which also handles the delayed packets.
    pub(super) fn adopt_rates(&mut self, new: Self) {
        TokenBucket::follow(&mut self.byte_bucket, new.byte_bucket);
        TokenBucket::follow(&mut self.message_bucket, new.message_bucket);
        self.refill_bytes = new.refill_bytes;
    }

    /// How many bytes may be read now.
    pub(super) fn read_budget(&mut self, now: MonotonicTime) -> usize {
        if self.is_throttled || self.has_delayed_packets {
            return 0;
        }
        self.byte_budget(now)
    }

    /// Like `read_budget`, but regardless of the packets that are delayed.
    pub(super) fn byte_budget(&mut self, now: MonotonicTime) -> usize {
        self.byte_bucket.as_mut().map_or(usize::MAX, |bucket| {
            usize::try_from(bucket.available(now)).unwrap_or(usize::MAX)
        })
    }

    /// Counts `count` bytes that were read against the byte rate limit. More than `read_budget`
    /// allowed overdraw it.
    pub(super) fn charge_bytes(&mut self, count: usize) {
        if let Some(byte_bucket) = &mut self.byte_bucket {
            byte_bucket.overdraw(count as u64);
        }
    }

    /// Counts a topic of `length` bytes against the byte rate limit, as if it had been read.
    pub(super) fn charge_aliased_topic(&mut self, length: usize) {
        if let Some(byte_bucket) = &mut self.byte_bucket {
            byte_bucket.overdraw(length as u64);
        }
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.byte_bucket
            .as_ref()
            .is_some_and(TokenBucket::is_overdrawn)
    }

    /// Returns how many leading bytes of `bytes` may be processed now: none while the byte limit is
    /// overdrawn, and otherwise everything before the first PUBLISH that would exceed the message
    /// rate limit. Also updates `has_delayed_packets`.
    pub(super) fn allowed_prefix_len(&mut self, bytes: &[u8], now: MonotonicTime) -> usize {
        if let Some(byte_bucket) = &mut self.byte_bucket {
            byte_bucket.available(now);
        }
        self.has_delayed_packets = self.is_overdrawn();
        if self.has_delayed_packets {
            return 0;
        }
        let Some(message_bucket) = &mut self.message_bucket else {
            return bytes.len();
        };
        let mut remaining = message_bucket.available(now);
        let mut offset = 0;
        while let Some((is_publish, length)) = next_packet(&bytes[offset..]) {
            if is_publish && remaining == 0 {
                self.has_delayed_packets = true;
                return offset;
            }
            remaining -= u64::from(is_publish);
            offset += length;
        }
        bytes.len()
    }

    /// Counts the PUBLISH packets in `processed` against the message rate limit.
    ///
    /// # Panics
    /// If `processed` contains more PUBLISH packets than `allowed_prefix_len` allowed.
    pub(super) fn charge_messages(&mut self, mut processed: &[u8]) {
        let Some(message_bucket) = &mut self.message_bucket else {
            return;
        };
        let mut count = 0;
        while let Some((is_publish, length)) = next_packet(processed) {
            count += u64::from(is_publish);
            processed = &processed[length..];
        }
        message_bucket.take(count);
    }

    /// Starts throttling if a limit is exhausted, and returns when reads may resume. Returns `None`
    /// if no limit is exhausted or the connection is already throttled.
    pub(super) fn begin_throttle(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        if self.is_throttled {
            return None;
        }
        let messages_ready_at = match &self.message_bucket {
            Some(message_bucket) if self.has_delayed_packets => Some(message_bucket.ready_at(1)),
            _ => None,
        };
        let refill_bytes = self.refill_bytes;
        let bytes_ready_at = self.byte_bucket.as_mut().and_then(|byte_bucket| {
            let is_exhausted = byte_bucket.available(now) == 0;
            is_exhausted.then(|| byte_bucket.ready_at(refill_bytes))
        });
        // `None` sorts first, so this is the later of the two times, or the only one.
        let resume_at = messages_ready_at.max(bytes_ready_at)?;
        self.is_throttled = true;
        Some(resume_at)
    }

    /// Whether packets that were already read must wait for a limit.
    pub(super) fn has_delayed_packets(&self) -> bool {
        self.has_delayed_packets
    }

    pub(super) const fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// Called when the time returned by `begin_throttle` is reached.
    pub(super) fn end_throttle(&mut self) {
        self.is_throttled = false;
    }
}

/// Returns whether the first packet is a PUBLISH, and its length. Returns `None` for a partial or
/// malformed packet; reporting a malformed one is left to the MQTT decoder.
fn next_packet(bytes: &[u8]) -> Option<(bool, usize)> {
    match split(bytes, usize::MAX) {
        Ok(Split::Complete { frame, len: length }) => {
            Some((frame.first_byte >> 4 == PUBLISH_TYPE, length))
        }
        Ok(Split::Partial { .. }) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: [u8; 5] = [0x30, 3, 0, 1, b'a'];
    const PING: [u8; 2] = [0xc0, 0];

    fn at_ms(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn only_publishes_count_against_message_rate() {
        let mut limiter = RateLimiter::new(None, NonZeroU32::new(2), at_ms(0)).unwrap();
        let bytes = [&PING[..], &PUBLISH, &PING, &PUBLISH, &PING, &PUBLISH].concat();
        let allowed = limiter.allowed_prefix_len(&bytes, at_ms(0));
        assert_eq!(allowed, bytes.len() - PUBLISH.len());
        limiter.charge_messages(&bytes[..allowed]);
        assert_eq!(limiter.read_budget(at_ms(0)), 0);
        assert_eq!(limiter.begin_throttle(at_ms(0)), Some(at_ms(500)));
        assert_eq!(limiter.begin_throttle(at_ms(0)), None);
        limiter.end_throttle();
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(499)), 0);
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(500)), 5);
        assert_eq!(limiter.read_budget(at_ms(500)), usize::MAX);
        assert_eq!(limiter.begin_throttle(at_ms(500)), None);
    }

    #[test]
    fn partial_and_malformed_packets_are_not_delayed() {
        let mut limiter = RateLimiter::new(None, NonZeroU32::new(1), at_ms(0)).unwrap();
        let bytes = [&PUBLISH[..], &PUBLISH[..4]].concat();
        assert_eq!(limiter.allowed_prefix_len(&bytes, at_ms(0)), bytes.len());
        limiter.charge_messages(&bytes);
        assert_eq!(
            limiter.allowed_prefix_len(&[0x30, 0xff, 0xff, 0xff, 0xff], at_ms(0)),
            5
        );
    }

    #[test]
    fn byte_rate_limits_read_budget() {
        let mut limiter = RateLimiter::new(NonZeroU64::new(1600), None, at_ms(0)).unwrap();
        assert_eq!(limiter.read_budget(at_ms(0)), 1600);
        limiter.charge_bytes(1600);
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(0)), 5);
        // Refilling 1/16 of the allowance, 100 bytes, takes 62.5 ms.
        assert_eq!(limiter.begin_throttle(at_ms(0)), Some(at_ms(63)));
        assert_eq!(limiter.read_budget(at_ms(63)), 0);
        limiter.end_throttle();
        assert_eq!(limiter.read_budget(at_ms(63)), 100);
    }

    #[test]
    fn aliased_topic_delays_all_input_until_it_is_paid_for() {
        let mut limiter = RateLimiter::new(NonZeroU64::new(1600), None, at_ms(0)).unwrap();
        limiter.charge_aliased_topic(1600);
        assert!(!limiter.is_overdrawn());
        limiter.charge_aliased_topic(3200);
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(0)), 0);
        assert_eq!(limiter.begin_throttle(at_ms(0)), Some(at_ms(2063)));
        limiter.end_throttle();
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(1999)), 0);
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(2063)), 5);
        assert_eq!(limiter.read_budget(at_ms(2063)), 100);
    }

    #[test]
    fn same_rate_grants_no_tokens_and_lifted_limit_releases_delayed_packets() {
        let limited = || RateLimiter::new(None, NonZeroU32::new(1), at_ms(0)).unwrap();
        let mut limiter = limited();
        limiter.charge_messages(&PUBLISH);
        limiter.adopt_rates(limited());
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(0)), 0);
        limiter.adopt_rates(RateLimiter::default());
        assert_eq!(limiter.allowed_prefix_len(&PUBLISH, at_ms(0)), 5);
        assert_eq!(limiter.read_budget(at_ms(0)), usize::MAX);
    }

    #[test]
    fn no_limiter_without_rates() {
        assert!(RateLimiter::new(None, None, at_ms(0)).is_none());
    }
}
