//! Deterministic generator of realistic IoT topic filters and topics, for benchmarks of topic
//! matching.

use std::collections::HashSet;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

const TENANTS: u64 = 100;
const SITES_PER_TENANT: u64 = 100;
const DEVICES_PER_SITE: u64 = 100;
const METRICS: [&str; 16] = [
    "temperature",
    "humidity",
    "pressure",
    "voltage",
    "current",
    "power",
    "status",
    "command",
    "firmware",
    "battery",
    "position",
    "speed",
    "alarm",
    "config",
    "heartbeat",
    "log",
];

/// Generates filters and topics of the form `tenant/site/device/metric`, for 100 tenants with 100
/// sites of 100 devices with 16 metrics each. It models a million devices that mostly subscribe to
/// one or two topics of their own, plus services that watch one device, or one metric of many
/// devices. Device names are globally unique; the names at other levels repeat.
///
/// All filters are distinct and have four levels:
///
/// - 70 % have no wildcard
/// - 10 % `tenant/site/device/+`
/// - 5 % `tenant/site/+/metric`
/// - 5 % `tenant/+/device/metric`
/// - 10 % `tenant/site/device/#`
#[derive(Debug)]
pub struct FilterMix {
    rng: SplitMix64,
}

impl FilterMix {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: SplitMix64::seed_from_u64(seed),
        }
    }

    /// Returns `count` distinct filters in random order.
    pub fn filters(&mut self, count: usize) -> Vec<String> {
        let mut seen = HashSet::with_capacity(count);
        let mut filters = Vec::with_capacity(count);
        for index in 0..count {
            // Draw until the filter is new. This would never end if a shape (wildcard pattern) ran
            // out of distinct filters. The first to run out has 160,000 and makes up 5 % of the
            // mix, so `count` can be up to 3.2 million.
            let filter = loop {
                let filter = self.random_filter(index % 20);
                if seen.insert(filter.clone()) {
                    break filter;
                }
            };
            filters.push(filter);
        }
        self.shuffle(&mut filters);
        filters
    }

    /// Returns `count` random topics. Every second one equals a wildcard-free filter in `filters`;
    /// the others are drawn from all possible topics.
    pub fn topics(&mut self, filters: &[String], count: usize) -> Vec<String> {
        let exact: Vec<&String> = filters
            .iter()
            .filter(|filter| !filter.contains(['+', '#']))
            .collect();
        (0..count)
            .map(|index| match index % 2 {
                0 => exact[self.random_below(exact.len() as u64) as usize].clone(),
                _ => self.random_filter(0),
            })
            .collect()
    }

    /// Returns a random filter. `shape`, in `0..20`, selects the wildcard pattern. Each value is
    /// 5 % of the mix described on [`FilterMix`], so the first 14 have no wildcard.
    fn random_filter(&mut self, shape: usize) -> String {
        let tenant = self.random_below(TENANTS);
        let site = self.random_below(SITES_PER_TENANT);
        let device = (tenant * SITES_PER_TENANT + site) * DEVICES_PER_SITE
            + self.random_below(DEVICES_PER_SITE);
        let metric = METRICS[self.random_below(METRICS.len() as u64) as usize];
        match shape {
            0..14 => format!("tenant-{tenant:02}/site-{site:02}/device-{device:06}/{metric}"),
            14 | 15 => format!("tenant-{tenant:02}/site-{site:02}/device-{device:06}/+"),
            16 => format!("tenant-{tenant:02}/site-{site:02}/+/{metric}"),
            17 => format!("tenant-{tenant:02}/+/device-{device:06}/{metric}"),
            _ => format!("tenant-{tenant:02}/site-{site:02}/device-{device:06}/#"),
        }
    }

    fn shuffle(&mut self, filters: &mut [String]) {
        for end in (1..filters.len()).rev() {
            let other = self.random_below(end as u64 + 1) as usize;
            filters.swap(end, other);
        }
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }
}
