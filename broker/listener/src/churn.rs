//! Finds the addresses that *churn*: they spend over half of a listener's connect rate on
//! connections that end without a login.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;

use parking_lot::Mutex;
use quorate_mqtt::time::MonotonicTime;

use crate::addresses::network;
use crate::token_bucket::TokenBucket;

/// An address's bucket refills at the connect rate, so this allows it half of that.
const TOKENS_PER_FAILURE: u64 = 2;
/// How long an address can count as churning after it has stopped.
const MAX_DEBT_MS: u64 = 2_000;
/// The addresses without recent failures are then forgotten, or all if those are under half.
const MAX_ADDRESSES: usize = 4_096;

/// Watches only the addresses that have had to wait for the rate.
#[derive(Debug, Default)]
pub struct Churn(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The rate of all buckets.
    rate: Option<NonZeroU32>,
    buckets: BTreeMap<IpAddr, TokenBucket>,
}

impl Churn {
    /// Counts a connection that has ended without a login. It must have proved `address`.
    pub fn record_failure(&self, address: IpAddr) {
        let mut state = self.0.lock();
        if let Some(bucket) = state.buckets.get_mut(&network(address)) {
            bucket.overdraw(TOKENS_PER_FAILURE);
            bucket.limit_debt(MAX_DEBT_MS);
        }
    }

    /// Returns whether the address of a connection that has to wait churns, and watches it from
    /// now on.
    pub fn check(&self, address: IpAddr, rate: NonZeroU32, now: MonotonicTime) -> bool {
        let mut state = self.0.lock();
        if state.rate != Some(rate) {
            state.rate = Some(rate);
            state.buckets.clear();
        }
        if state.buckets.len() >= MAX_ADDRESSES {
            let full = u64::from(rate.get());
            let buckets = &mut state.buckets;
            buckets.retain(|_, bucket| bucket.available(now) < full);
            if buckets.len() > MAX_ADDRESSES / 2 {
                buckets.clear();
            }
        }
        let entry = state.buckets.entry(network(address));
        let bucket = entry.or_insert_with(|| TokenBucket::full(rate, now));
        bucket.available(now) == 0 && bucket.is_overdrawn()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn address_churns_only_while_its_failures_take_over_half_of_the_rate() {
        let rate = NonZeroU32::new(10).unwrap();
        let [flood, fleet] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let churn = Churn::default();
        let check =
            |address, millis| churn.check(address, rate, MonotonicTime::from_millis(millis));
        for step in 0..600 {
            assert_eq!(check(flood, step * 100), step >= 11, "{step}");
            assert!(!check(fleet, step * 100));
            churn.record_failure(flood);
            if step % 2 == 0 {
                churn.record_failure(fleet);
            }
        }
        assert!(!check(flood, 60_000 + MAX_DEBT_MS));

        assert!(!check(flood, 70_000));
        for _ in 0..10 {
            churn.record_failure(flood);
        }
        for bits in 0..10_000 {
            assert!(!check(IpAddr::V4(Ipv4Addr::from_bits(bits)), 70_000));
        }
        assert!(check(flood, 70_000), "a storm has displaced the flood");
        assert!(churn.0.lock().buckets.len() <= MAX_ADDRESSES);
    }
}
