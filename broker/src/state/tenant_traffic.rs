//! Measures each tenant's messages on this node, and limits the rate at which it publishes them.
//!
//! Each message adds to its tenant's *debt*, which is the time that its rate takes to repay it. A
//! connection whose next packet is a PUBLISH is not read while the debt exceeds what it is allowed.
//! That allowance falls with the connection's own share of the rate, so the largest publishers wait
//! first, and get what the others leave.
//!
//! A message that exceeds a second of the byte rate can *overdraw* it for a long time. Only other
//! such messages wait for that. The *small* ones are meanwhile paced by a second debt, at a part of
//! the rate. They add to the first one too, so the long-term rate holds whoever publishes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::access::{Policy, TenantQuotas};
use quorate_model::ids::TenantId;
use quorate_mqtt::time::MonotonicTime;

use crate::telemetry::traffic::{Meter, Rate, SharedMeter};
use crate::util::ids::{ConnectionKey, ReactorNumber};

/// The debt at which even a connection that has published nothing waits.
const MAX_DEBT_MS: u64 = 1_000;
/// A connection that uses the whole rate waits at this much less.
const MAX_WEIGHT_MS: u64 = 500;
/// A waiting connection loses a millisecond of its weight in this many, about as its meter does.
const DECAY_FACTOR: u64 = 10;
/// The part of an overdrawn byte rate that small messages may use. The rest repays the debt.
const SMALL_PERCENT: u64 = 75;
const NANOS_PER_MS: u64 = 1_000_000;
const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// A table is pruned when it has doubled, and grown by this many entries.
const MIN_PRUNED_GROWTH: usize = 64;

/// What one tenant's clients publish and are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TenantRates {
    pub published: Rate,
    pub delivered: Rate,
}

/// Shared by all reactors. The default tenant has no entry.
#[derive(Debug, Default)]
pub(crate) struct TenantTraffic(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    /// An entry outlasts its connections, so that reconnecting does not clear the debt.
    tenants: BTreeMap<TenantId, Vec<Arc<TenantMeters>>>,
    len_after_pruning: usize,
}

/// One tenant's traffic on one reactor, which alone writes the meters.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct TenantMeters {
    reactor: ReactorNumber,
    pub(crate) published: SharedMeter,
    pub(crate) delivered: SharedMeter,
    /// The same on all reactors.
    pub(crate) limit: Arc<RateLimit>,
}

#[derive(Debug)]
pub(crate) struct RateLimit {
    tenant: TenantId,
    /// That of the policy from which the rates were read.
    policy_version: AtomicU64,
    /// Keeps an older policy from replacing a newer one.
    update: Mutex<()>,
    messages: Debt,
    bytes: Debt,
    /// Of the small messages that were published while `bytes` was overdrawn.
    small_bytes: Debt,
    /// The publishes over HTTP, which together count as one connection.
    requests: Mutex<Meter>,
}

/// Decides when a PUBLISH that waits may pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateHold {
    /// Grows with the connection's share of the rate.
    weight_ms: u64,
    is_small: bool,
}

#[derive(Debug, Default)]
struct Debt {
    /// Per second. Zero stands for no limit.
    rate: AtomicU64,
    /// In nanoseconds of monotonic time.
    repaid_at: AtomicU64,
}

impl TenantTraffic {
    /// `None` for the default tenant.
    pub(crate) fn meters(
        &self,
        tenant: TenantId,
        reactor: ReactorNumber,
        now: impl FnOnce() -> MonotonicTime,
    ) -> Option<Arc<TenantMeters>> {
        if tenant.is_default() {
            return None;
        }
        let mut registry = self.0.lock();
        if registry.tenants.len() >= 2 * registry.len_after_pruning + MIN_PRUNED_GROWTH {
            registry.prune(now());
        }
        let all = registry.tenants.entry(tenant).or_default();
        if let Some(meters) = all.iter().find(|meters| meters.reactor == reactor) {
            return Some(Arc::clone(meters));
        }
        let limit = match all.first() {
            Some(other) => Arc::clone(&other.limit),
            None => Arc::new(RateLimit::new(tenant)),
        };
        let meters = Arc::new(TenantMeters {
            reactor,
            published: SharedMeter::default(),
            delivered: SharedMeter::default(),
            limit,
        });
        all.push(Arc::clone(&meters));
        Some(meters)
    }

    pub(crate) fn rates(&self, tenant: TenantId, now: MonotonicTime) -> TenantRates {
        let registry = self.0.lock();
        let mut total = TenantRates::default();
        let add = |sum: &mut Rate, meter: Meter| {
            let rate = meter.rate(u64::MAX, now);
            sum.messages += rate.messages;
            sum.bytes += rate.bytes;
        };
        let all = registry.tenants.get(&tenant).map_or(&[][..], Vec::as_slice);
        for meters in all {
            add(&mut total.published, meters.published.get());
            add(&mut total.delivered, meters.delivered.get());
        }
        if let Some(meters) = all.first() {
            add(&mut total.published, *meters.limit.requests.lock());
        }
        total
    }
}

impl Registry {
    fn prune(&mut self, now: MonotonicTime) {
        let is_in_use = |meters: &Arc<TenantMeters>| {
            Arc::strong_count(meters) > 1
                || !meters.published.get().is_idle(now)
                || !meters.limit.requests.lock().is_idle(now)
                || meters.limit.debt_ms(false, now) > 0
        };
        self.tenants.retain(|_, all| all.iter().any(is_in_use));
        self.len_after_pruning = self.tenants.len();
    }
}

impl RateLimit {
    fn new(tenant: TenantId) -> Self {
        Self {
            tenant,
            policy_version: AtomicU64::new(0),
            update: Mutex::new(()),
            messages: Debt::default(),
            bytes: Debt::default(),
            small_bytes: Debt::default(),
            requests: Mutex::default(),
        }
    }

    /// Adopts the tenant's rates if the policy has changed. `current` returns it with its version.
    #[inline]
    pub(crate) fn follow(&self, version: u64, current: impl FnOnce() -> (Arc<Policy>, u64)) {
        if self.policy_version.load(Acquire) == version {
            return;
        }
        let _update = self.update.lock();
        let (policy, version) = current();
        self.set_rates(policy.tenants().quotas(self.tenant));
        self.policy_version.store(version, Release);
    }

    fn set_rates(&self, quotas: TenantQuotas) {
        self.messages.set_rate(quotas.max_message_rate);
        self.bytes.set_rate(quotas.max_byte_rate);
        self.small_bytes.set_rate(quotas.max_byte_rate);
    }

    /// Records a published message.
    #[inline]
    pub(crate) fn charge(&self, bytes: usize, now: MonotonicTime) {
        if self.is_small(bytes) && self.bytes.millis(now) >= MAX_DEBT_MS {
            let amount = (bytes as u64 * 100).div_ceil(SMALL_PERCENT);
            self.small_bytes.add(amount, now);
        }
        self.messages.add(1, now);
        self.bytes.add(bytes as u64, now);
    }

    /// `None` if a connection may publish a message of `bytes` now. `own` is its recent rate.
    #[inline]
    pub(crate) fn hold(
        &self,
        own: impl FnOnce() -> Rate,
        bytes: impl FnOnce() -> usize,
        now: MonotonicTime,
    ) -> Option<RateHold> {
        if self.debt_ms(false, now) + MAX_WEIGHT_MS < MAX_DEBT_MS {
            return None;
        }
        let own = own();
        let share = f64::max(
            self.messages.share(own.messages),
            self.bytes.share(own.bytes),
        );
        let hold = RateHold {
            weight_ms: (share.min(1.0) * MAX_WEIGHT_MS as f64) as u64,
            is_small: self.is_small(bytes()),
        };
        (!self.allows(hold, now)).then_some(hold)
    }

    /// Records a publish over HTTP of `bytes` in all, or returns the least time that it must wait.
    pub(crate) fn charge_request(
        &self,
        bytes: usize,
        payload: &[u8],
        now: MonotonicTime,
    ) -> Result<(), Duration> {
        let mut own = self.requests.lock();
        if let Some(hold) = self.hold(|| own.rate(u64::MAX, now), || bytes, now) {
            let debt_ms = self.debt_ms(hold.is_small, now);
            let excess_ms = (debt_ms + hold.weight_ms).saturating_sub(MAX_DEBT_MS);
            return Err(Duration::from_millis(excess_ms + 1));
        }
        self.charge(bytes, now);
        own.record(payload, now);
        Ok(())
    }

    #[inline]
    fn is_small(&self, bytes: usize) -> bool {
        bytes as u64 <= self.bytes.rate.load(Relaxed)
    }

    #[inline]
    fn allows(&self, hold: RateHold, now: MonotonicTime) -> bool {
        self.debt_ms(hold.is_small, now) + hold.weight_ms < MAX_DEBT_MS
    }

    /// The debt for which a message waits.
    #[inline]
    fn debt_ms(&self, is_small: bool, now: MonotonicTime) -> u64 {
        let mut bytes_ms = self.bytes.millis(now);
        if is_small && bytes_ms >= MAX_DEBT_MS {
            bytes_ms = self.small_bytes.millis(now);
        }
        bytes_ms.max(self.messages.millis(now))
    }
}

impl Debt {
    #[inline]
    fn millis(&self, now: MonotonicTime) -> u64 {
        (self.repaid_at.load(Relaxed) / NANOS_PER_MS).saturating_sub(now.millis())
    }

    /// A new rate starts without debt, so that raising a quota ends a long wait.
    fn set_rate(&self, quota: Option<u64>) {
        let rate = quota.map_or(0, |rate| rate.max(1));
        if self.rate.swap(rate, Relaxed) != rate {
            self.repaid_at.store(0, Relaxed);
        }
    }

    #[inline]
    fn add(&self, amount: u64, now: MonotonicTime) {
        let rate = self.rate.load(Relaxed);
        if rate == 0 {
            return;
        }
        let nanos = amount.saturating_mul(NANOS_PER_SECOND) / rate;
        let now = now.millis().saturating_mul(NANOS_PER_MS);
        if self.repaid_at.load(Relaxed) < now {
            self.repaid_at.fetch_max(now, Relaxed);
        }
        self.repaid_at.fetch_add(nanos, Relaxed);
    }

    fn share(&self, own: f64) -> f64 {
        match self.rate.load(Relaxed) {
            0 => 0.0,
            rate => own / rate as f64,
        }
    }
}

/// The connections of one reactor that wait for their tenant's rate. Each queue has one timer, so
/// that a wait costs no CPU per connection.
#[derive(Debug, Default)]
pub(crate) struct RateWaiters {
    queues: BTreeMap<TenantId, RateQueue>,
    arrivals: u64,
}

#[derive(Debug)]
struct RateQueue {
    limit: Arc<RateLimit>,
    /// By whether the message is small, the time at which the weight has decayed, and the number of
    /// the arrival.
    waiting: BTreeMap<(bool, MonotonicTime, u64), ConnectionKey>,
    len_after_pruning: usize,
}

impl RateWaiters {
    /// Returns the tenant if it has had no queue, so that the caller must set its timer.
    pub(crate) fn add(
        &mut self,
        limit: &Arc<RateLimit>,
        key: ConnectionKey,
        hold: RateHold,
        now: MonotonicTime,
    ) -> Option<TenantId> {
        let is_new = !self.queues.contains_key(&limit.tenant);
        let queue = self.queues.entry(limit.tenant);
        let queue = queue.or_insert_with(|| RateQueue {
            limit: Arc::clone(limit),
            waiting: BTreeMap::new(),
            len_after_pruning: 0,
        });
        // The registry may have replaced the limit since the queue's connections have closed.
        queue.limit = Arc::clone(limit);
        self.arrivals += 1;
        let decayed_at = now.plus_millis(hold.weight_ms * DECAY_FACTOR);
        queue
            .waiting
            .insert((hold.is_small, decayed_at, self.arrivals), key);
        is_new.then_some(limit.tenant)
    }

    /// The tenant's limit, and the number of its waiting connections.
    pub(crate) fn get(&self, tenant: TenantId) -> Option<(&RateLimit, usize)> {
        let queue = self.queues.get(&tenant)?;
        Some((&queue.limit, queue.waiting.len()))
    }

    /// Removes the lightest connection that may publish. It may have closed.
    pub(crate) fn pop(&mut self, tenant: TenantId, now: MonotonicTime) -> Option<ConnectionKey> {
        let queue = self.queues.get_mut(&tenant)?;
        let first_allowed = |is_small: bool| {
            let start = (is_small, MonotonicTime::from_millis(0), 0);
            let (&position, _) = queue.waiting.range(start..).next()?;
            let (is_small, decayed_at, _) = position;
            let weight_ms = decayed_at.millis().saturating_sub(now.millis()) / DECAY_FACTOR;
            let hold = RateHold {
                weight_ms,
                is_small,
            };
            queue.limit.allows(hold, now).then_some(position)
        };
        let allowed = [false, true].into_iter().filter_map(first_allowed);
        let lightest = allowed.min_by_key(|&(_, decayed_at, arrival)| (decayed_at, arrival))?;
        queue.waiting.remove(&lightest)
    }

    /// Ends the handling of a timer. Returns whether the caller must set it again.
    pub(crate) fn review(
        &mut self,
        tenant: TenantId,
        is_open: impl Fn(ConnectionKey) -> bool,
    ) -> bool {
        let Some(queue) = self.queues.get_mut(&tenant) else {
            return false;
        };
        let len = queue.waiting.len();
        if len < MIN_PRUNED_GROWTH || len >= 2 * queue.len_after_pruning {
            queue.waiting.retain(|_, key| is_open(*key));
            queue.len_after_pruning = queue.waiting.len();
        }
        let has_waiters = !queue.waiting.is_empty();
        if !has_waiters {
            self.queues.remove(&tenant);
        }
        has_waiters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId::new(1);
    const START: MonotonicTime = MonotonicTime::from_millis(10_000);

    fn limit_of(traffic: &TenantTraffic, reactor: usize) -> Arc<RateLimit> {
        let meters = traffic.meters(TENANT, ReactorNumber::new(reactor), || START);
        Arc::clone(&meters.unwrap().limit)
    }

    fn quotas(max_message_rate: Option<u64>, max_byte_rate: Option<u64>) -> TenantQuotas {
        TenantQuotas {
            max_message_rate,
            max_byte_rate,
            ..TenantQuotas::default()
        }
    }

    /// Publishes one message, unless the connection must wait.
    fn publish(limit: &RateLimit, own: &mut Meter, now: MonotonicTime) -> bool {
        let may_publish = limit
            .hold(|| own.rate(u64::MAX, now), || 100, now)
            .is_none();
        if may_publish {
            limit.charge(100, now);
            own.record(&[0; 100], now);
        }
        may_publish
    }

    #[test]
    fn flood_gets_what_a_light_sibling_on_another_reactor_leaves_of_the_rate() {
        for quotas in [quotas(Some(1_000), None), quotas(None, Some(100_000))] {
            let traffic = TenantTraffic::default();
            let limits = [0, 1].map(|reactor| limit_of(&traffic, reactor));
            limits[0].set_rates(quotas);
            let mut flood = Meter::default();
            let mut light = Meter::default();
            let mut total = 0;
            for tick in 0..2_000 {
                let now = START.plus_millis(tick * 10);
                while publish(&limits[0], &mut flood, now) {
                    total += 1;
                }
                assert!(publish(&limits[1], &mut light, now));
                total += 1;
            }
            assert!((20_000..21_000).contains(&total), "{total}");
        }
    }

    #[test]
    fn overdrawn_rate_holds_in_the_long_term_and_spares_a_light_connection() {
        let limit = limit_of(&TenantTraffic::default(), 0);
        limit.set_rates(quotas(None, Some(20_000)));
        let mut flood = Meter::default();
        let mut light = Meter::default();
        let mut large_count = 0;
        let mut total = 0;
        for tick in 0..60_000 {
            let now = START.plus_millis(tick * 10);
            // Each large message comes from a new connection.
            if limit.hold(Rate::default, || 900_000, now).is_none() {
                limit.charge(900_000, now);
                large_count += 1;
                total += 900_000;
            }
            while publish(&limit, &mut flood, now) {
                total += 100;
            }
            if tick % 100 == 99 {
                assert!(publish(&limit, &mut light, now), "{tick}");
                total += 100;
            }
        }
        assert!(large_count > 2, "{large_count}");
        // The last large message is not repaid yet.
        assert!(total <= 602 * 20_000 + 900_000, "{total}");
    }

    #[test]
    fn lightest_waiter_goes_first_and_a_new_rate_ends_the_wait() {
        let limit = limit_of(&TenantTraffic::default(), 0);
        limit.set_rates(quotas(None, Some(1)));
        limit.charge(1_000, START);
        let key = |slot| ConnectionKey {
            slot,
            generation: 0,
        };
        let hold = |weight_ms| RateHold {
            weight_ms,
            is_small: false,
        };
        let mut waiters = RateWaiters::default();
        assert_eq!(waiters.add(&limit, key(1), hold(400), START), Some(TENANT));
        assert_eq!(waiters.add(&limit, key(2), hold(0), START), None);
        assert_eq!(waiters.pop(TENANT, START), None);
        assert!(waiters.review(TENANT, |_| true));
        limit.set_rates(quotas(None, None));
        assert_eq!(waiters.pop(TENANT, START), Some(key(2)));
        assert_eq!(waiters.pop(TENANT, START), Some(key(1)));
        assert!(!waiters.review(TENANT, |_| true));
    }

    #[test]
    fn requests_get_what_a_light_connection_leaves_of_the_rate() {
        let traffic = TenantTraffic::default();
        let limit = limit_of(&traffic, 0);
        limit.set_rates(quotas(Some(1_000), None));
        let mut light = Meter::default();
        let mut requests = 0;
        for tick in 0..2_000 {
            let now = START.plus_millis(tick * 10);
            while limit.charge_request(100, &[], now).is_ok() {
                requests += 1;
            }
            assert!(publish(&limit, &mut light, now));
        }
        assert!((18_000..19_000).contains(&requests), "{requests}");
        let rates = traffic.rates(TENANT, START.plus_millis(20_000));
        assert!(rates.published.messages > 800.0, "{rates:?}");
    }
}
