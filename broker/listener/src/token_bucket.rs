//! A token bucket for rate limiting. It refills at a fixed rate per second and holds at most one
//! second's worth of tokens.

use std::num::NonZeroU64;

use quorate_mqtt::time::MonotonicTime;

/// Milliseconds per second, and thus also millitokens per token.
const MILLITOKENS_PER_TOKEN: u64 = 1000;

/// Counts in thousandths of a token, so that a millisecond's refill is never rounded away.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    /// Tokens per second, which is also the capacity.
    rate: NonZeroU64,
    millitokens: u64,
    /// In millitokens. It is repaid before the bucket refills, so one of the two is always zero.
    debt: u64,
    refilled_at: MonotonicTime,
}

impl TokenBucket {
    pub fn full(rate: impl Into<NonZeroU64>, now: MonotonicTime) -> Self {
        let rate = rate.into();
        Self {
            rate,
            millitokens: rate.get().saturating_mul(MILLITOKENS_PER_TOKEN),
            debt: 0,
            refilled_at: now,
        }
    }

    /// Replaces `current` with `wanted` if their rates differ. `None` stands for no limit.
    pub fn follow(current: &mut Option<Self>, wanted: Option<Self>) {
        let rate = |bucket: &Self| bucket.rate;
        if current.as_ref().map(rate) != wanted.as_ref().map(rate) {
            *current = wanted;
        }
    }

    /// Refills the bucket and returns the number of whole tokens in it.
    pub fn available(&mut self, now: MonotonicTime) -> u64 {
        let added = self
            .refilled_at
            .millis_until(now)
            .saturating_mul(self.rate.get());
        let capacity = self.rate.get().saturating_mul(MILLITOKENS_PER_TOKEN);
        let repaid = added.min(self.debt);
        self.debt -= repaid;
        self.millitokens = self
            .millitokens
            .saturating_add(added - repaid)
            .min(capacity);
        self.refilled_at = self.refilled_at.max(now);
        self.millitokens / MILLITOKENS_PER_TOKEN
    }

    /// Removes `tokens` without refilling the bucket first; `available` does the refill.
    ///
    /// # Panics
    /// If fewer than `tokens` are available.
    pub fn take(&mut self, tokens: u64) {
        let millitokens = tokens.saturating_mul(MILLITOKENS_PER_TOKEN);
        assert!(
            millitokens <= self.millitokens,
            "cannot take {tokens} tokens: only {} millitokens available",
            self.millitokens
        );
        self.millitokens -= millitokens;
    }

    /// Like `take`, but the tokens that are missing become a debt.
    pub fn overdraw(&mut self, tokens: u64) {
        let millitokens = tokens.saturating_mul(MILLITOKENS_PER_TOKEN);
        let taken = millitokens.min(self.millitokens);
        self.millitokens -= taken;
        self.debt = self.debt.saturating_add(millitokens - taken);
    }

    /// Forgives the debt that would take longer than `millis` to repay.
    pub(crate) fn limit_debt(&mut self, millis: u64) {
        self.debt = self.debt.min(millis.saturating_mul(self.rate.get()));
    }

    /// As of the latest refill.
    pub const fn is_overdrawn(&self) -> bool {
        self.debt > 0
    }

    /// Returns when `tokens` (capped at the capacity) will be available, if none are taken until
    /// then.
    pub fn ready_at(&self, tokens: u64) -> MonotonicTime {
        let tokens = tokens.min(self.rate.get());
        let missing = tokens
            .saturating_mul(MILLITOKENS_PER_TOKEN)
            .saturating_add(self.debt)
            .saturating_sub(self.millitokens);
        self.refilled_at
            .plus_millis(missing.div_ceil(self.rate.get()))
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use proptest::prelude::*;

    use super::*;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn refills_up_to_one_second_of_tokens() {
        let mut bucket = TokenBucket::full(NonZeroU32::new(10).unwrap(), at(500));
        assert_eq!(bucket.available(at(500)), 10);
        bucket.take(10);
        assert_eq!(bucket.available(at(599)), 0);
        assert_eq!(bucket.ready_at(1), at(600));
        assert_eq!(bucket.available(at(600)), 1);
        assert_eq!(bucket.ready_at(10), at(1500));
        assert_eq!(bucket.ready_at(1_000_000), at(1500));
        assert_eq!(bucket.available(at(100_000)), 10);
    }

    #[test]
    fn stopped_clock_adds_no_tokens() {
        let mut bucket = TokenBucket::full(NonZeroU64::MIN, at(0));
        bucket.take(1);
        assert_eq!((0..100).map(|_| bucket.available(at(10))).sum::<u64>(), 0);
        assert_eq!(bucket.available(at(9)), 0);
        assert_eq!(bucket.ready_at(1), at(1000));
    }

    proptest! {
        #[test]
        fn throughput_matches_rate(
            rate in 1_u64..100_000,
            steps in proptest::collection::vec(1_u64..500, 1..50),
        ) {
            let mut bucket = TokenBucket::full(NonZeroU64::new(rate).unwrap(), at(0));
            let mut now = 0;
            let mut total_taken = 0;
            for step in steps {
                now += step;
                let available = bucket.available(at(now));
                bucket.take(available);
                total_taken += available;
                prop_assert!(total_taken <= rate + rate * now / 1000);
            }
            // Only the refill that overflowed the initially full bucket and a fraction of a token
            // are missing.
            prop_assert!(total_taken + 1 >= rate * now / 1000);
        }

        #[test]
        fn tokens_are_available_at_ready_time(rate in 1_u64..1_000_000, wanted in 1_u64..1_000_000) {
            let mut bucket = TokenBucket::full(NonZeroU64::new(rate).unwrap(), at(0));
            bucket.take(rate);
            let ready = bucket.ready_at(wanted);
            prop_assert!(bucket.available(ready) >= wanted.min(rate));
        }
    }
}
