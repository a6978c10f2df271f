//! Chooses a replicant's upstream core. No I/O; time is an argument.

use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::time::Instant;

/// How long a failed core is avoided, so that replicants do not switch back and forth each time an
/// unstable core fails and recovers.
const COOLDOWN: Duration = Duration::from_secs(20);

/// Spreads replicants over the cores without coordination, by rendezvous hashing: each replicant
/// ranks the cores by a hash of both node IDs and uses the best one that has not failed recently.
/// The cores of its own zone rank above all others.
#[derive(Debug)]
pub(crate) struct CoreSelector {
    node: NodeId,
    in_own_zone: Vec<NodeId>,
    /// Failed cores and the end of their cooldown, earliest failure first.
    failed: Vec<(NodeId, Instant)>,
    /// The current core and when it was chosen.
    current: Option<(NodeId, Instant)>,
}

impl CoreSelector {
    pub(crate) const fn new(node: NodeId) -> Self {
        Self {
            node,
            in_own_zone: Vec::new(),
            failed: Vec::new(),
            current: None,
        }
    }

    pub(crate) fn set_own_zone(&mut self, cores: Vec<NodeId>) {
        self.in_own_zone = cores;
    }

    /// Returns the core to use now, or `None` if `cores` is empty.
    pub(crate) fn choose(&mut self, cores: &[NodeId], now: Instant) -> Option<NodeId> {
        self.failed.retain(|(_, until)| now < *until);
        let preferred = self.best(cores, |core| !self.has_failed(core));
        // If all have failed, the one that failed first has had the most time to recover.
        let by_failure_time = || self.failed.iter().map(|(core, _)| *core);
        let chosen = preferred.or_else(|| by_failure_time().find(|core| cores.contains(core)))?;

        // Stay on a working core for at least `min_stay`, even if a better one is available.
        if let Some((current, since)) = self.current
            && current != chosen
            && cores.contains(&current)
            && !self.has_failed(current)
            && now.duration_since(since) < self.min_stay()
        {
            return Some(current);
        }
        if self.current.is_none_or(|(current, _)| current != chosen) {
            self.current = Some((chosen, now));
        }
        Some(chosen)
    }

    pub(crate) fn mark_failed(&mut self, core: NodeId, now: Instant) {
        self.failed.retain(|(failed, _)| *failed != core);
        self.failed.push((core, now + COOLDOWN));
        if self.current.is_some_and(|(current, _)| current == core) {
            self.current = None;
        }
    }

    /// Treats a lagging core as failed, unless all other cores have failed too: a lagging core is
    /// better than none. Returns whether to switch.
    pub(crate) fn avoid(&mut self, core: NodeId, cores: &[NodeId], now: Instant) -> bool {
        self.failed.retain(|(_, until)| now < *until);
        let alternative = self.best(cores, |other| other != core && !self.has_failed(other));
        if alternative.is_some() {
            self.mark_failed(core, now);
        }
        alternative.is_some()
    }

    /// Treats `core` as failed and moves to the best of the cores that are known to be `ahead` of
    /// it, even to one that has failed recently. Returns `false` if there is none.
    pub(crate) fn move_ahead(&mut self, core: NodeId, ahead: &[NodeId], now: Instant) -> bool {
        let Some(next) = self.best(ahead, |_| true) else {
            return false;
        };
        self.mark_failed(core, now);
        self.failed.retain(|(failed, _)| *failed != next);
        self.current = Some((next, now));
        true
    }

    /// How long to stay on a working core before moving to a preferred one. Varies by node, so that
    /// replicants that failed over together do not return together.
    fn min_stay(&self) -> Duration {
        let jitter_ms = mix(self.node.get()) % COOLDOWN.as_millis() as u64;
        COOLDOWN + Duration::from_millis(jitter_ms)
    }

    pub(crate) fn has_failed(&self, core: NodeId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == core)
    }

    /// The eligible core that this node ranks highest.
    fn best(&self, cores: &[NodeId], is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let eligible = cores.iter().copied().filter(|core| is_eligible(*core));
        eligible.max_by_key(|core| {
            let hash = mix(self.node.get() ^ mix(core.get()));
            (self.in_own_zone.contains(core), hash)
        })
    }
}

/// The splitmix64 finaliser, which maps similar inputs to unrelated outputs.
const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn cores(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    #[test]
    fn replicants_spread_evenly() {
        let cores = cores(&[11, 12, 13]);
        let now = Instant::now();
        let mut replicants_per_core = BTreeMap::<NodeId, u32>::new();
        for replicant in 0..3_000 {
            let mut selector = CoreSelector::new(NodeId::new(replicant));
            *replicants_per_core
                .entry(selector.choose(&cores, now).unwrap())
                .or_default() += 1;
        }
        assert!(
            replicants_per_core
                .values()
                .all(|count| (900..1_100).contains(count))
        );
    }

    #[test]
    fn prefers_its_own_zone_unless_that_lags() {
        let cores = cores(&[11, 12, 13]);
        let now = Instant::now();
        for &near in &cores {
            let mut selector = CoreSelector::new(NodeId::new(7));
            selector.set_own_zone(vec![near]);
            assert_eq!(selector.choose(&cores, now), Some(near));
            assert!(selector.avoid(near, &cores, now));
            assert_ne!(selector.choose(&cores, now), Some(near));
            assert_eq!(selector.choose(&cores, now + 2 * COOLDOWN), Some(near));
        }
    }

    #[test]
    fn returns_to_the_preferred_core_after_the_cooldown() {
        let cores = cores(&[11, 12, 13]);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut selector = CoreSelector::new(NodeId::new(7));
        let first = selector.choose(&cores, at(0)).unwrap();
        assert_eq!(selector.choose(&cores, at(1)), Some(first));
        selector.mark_failed(first, at(1));
        let second = selector.choose(&cores, at(1)).unwrap();
        assert_ne!(second, first);
        // The first core may have recovered, but the replicant does not return immediately.
        assert_eq!(selector.choose(&cores, at(20)), Some(second));
        // The cooldown ends at 21 s. The minimum stay, which is under 40 s, ends before 41 s.
        assert_eq!(selector.choose(&cores, at(42)), Some(first));
    }

    #[test]
    fn leaves_a_lagging_core_only_for_one_that_has_not_failed() {
        let cores = cores(&[11, 12]);
        let now = Instant::now();
        let mut selector = CoreSelector::new(NodeId::new(7));
        let first = selector.choose(&cores, now).unwrap();
        assert!(selector.avoid(first, &cores, now));
        let second = selector.choose(&cores, now).unwrap();
        assert_ne!(second, first);
        assert!(!selector.avoid(second, &cores, now));
        assert_eq!(selector.choose(&cores, now), Some(second));
        assert!(selector.avoid(second, &cores, now + COOLDOWN));
    }

    #[test]
    fn leaves_a_cut_off_core_only_for_one_that_is_ahead() {
        let cores = cores(&[11, 12, 13]);
        let now = Instant::now();
        let mut selector = CoreSelector::new(NodeId::new(7));
        let failed = selector.choose(&cores, now).unwrap();
        selector.mark_failed(failed, now);
        let cut_off = selector.choose(&cores, now).unwrap();
        assert!(!selector.move_ahead(cut_off, &[], now));
        assert_eq!(selector.choose(&cores, now), Some(cut_off));
        assert!(selector.move_ahead(cut_off, &[failed], now));
        assert_eq!(selector.choose(&cores, now), Some(failed));
    }

    #[test]
    fn retries_the_earliest_failure_when_all_cores_have_failed() {
        let cores = cores(&[11, 12]);
        let now = Instant::now();
        let mut selector = CoreSelector::new(NodeId::new(7));
        let first = selector.choose(&cores, now).unwrap();
        selector.mark_failed(first, now);
        let second = selector.choose(&cores, now).unwrap();
        selector.mark_failed(second, now);
        // Both cores are in their cooldown, so the one that failed first is retried.
        assert_eq!(selector.choose(&cores, now), Some(first));
        assert_eq!(selector.choose(&[], now), None);
    }
}
