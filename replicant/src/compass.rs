//! Which core a replicant follows. Pure.

use std::time::Duration;

use quorate_model::ids::NodeId;
use tokio::time::Instant;

/// How long a core that was left is not gone back to, at least: one that comes and goes must
/// not move everybody each time.
const SETTLED: Duration = Duration::from_secs(20);

/// Replicants spread over the cores without speaking to each other: each has an order of its
/// own, drawn from the ids of both. It follows the first that answers.
#[derive(Debug)]
pub(crate) struct CoreSelector {
    node: NodeId,
    /// Those that failed, until when they are passed over.
    failed: Vec<(NodeId, Instant)>,
    /// Since when the present one is followed.
    present: Option<(NodeId, Instant)>,
}

impl CoreSelector {
    pub(crate) const fn new(node: NodeId) -> Self {
        Self {
            node,
            failed: Vec::new(),
            present: None,
        }
    }

    /// The core to follow now; none if there are none at all.
    pub(crate) fn choose(&mut self, cores: &[NodeId], now: Instant) -> Option<NodeId> {
        self.failed.retain(|(_, until)| now < *until);
        let first = self.best(cores, |core| !self.has_failed(core));
        // When all have failed, who failed first has had the most time to recover.
        let earliest = || self.failed.iter().map(|(core, _)| *core);
        let chosen = first.or_else(|| earliest().find(|core| cores.contains(core)));
        let chosen = chosen.or_else(|| cores.first().copied())?;
        if let Some((present, since)) = self.present
            && present != chosen
            && cores.contains(&present)
            && !self.has_failed(present)
            && now.duration_since(since) < self.settled()
        {
            return Some(present);
        }
        if self.present.is_none_or(|(present, _)| present != chosen) {
            self.present = Some((chosen, now));
        }
        Some(chosen)
    }

    pub(crate) fn fail(&mut self, core: NodeId, now: Instant) {
        self.failed.retain(|(failed, _)| *failed != core);
        self.failed.push((core, now + SETTLED));
        if self.present.is_some_and(|(present, _)| present == core) {
            self.present = None;
        }
    }

    /// Longer for some than for others: who was moved together does not go back together.
    fn settled(&self) -> Duration {
        let spread_ms = scatter(self.node.get()) % SETTLED.as_millis() as u64;
        SETTLED + Duration::from_millis(spread_ms)
    }

    fn has_failed(&self, core: NodeId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == core)
    }

    fn best(&self, cores: &[NodeId], is_open: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let open = cores.iter().copied().filter(|core| is_open(*core));
        open.max_by_key(|core| scatter(self.node.get() ^ scatter(core.get())))
    }
}

/// The finisher of splitmix64: close numbers come far apart.
const fn scatter(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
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
        let (cores, now) = (cores(&[11, 12, 13]), Instant::now());
        let mut followers = BTreeMap::<NodeId, u32>::new();
        for replicant in 0..3_000 {
            let mut compass = CoreSelector::new(NodeId::new(replicant));
            *followers
                .entry(compass.choose(&cores, now).unwrap())
                .or_default() += 1;
        }
        assert!(followers.values().all(|count| (900..1_100).contains(count)));
    }

    #[test]
    fn who_has_lost_its_core_goes_back_after_a_while() {
        let (cores, start) = (cores(&[11, 12, 13]), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut compass = CoreSelector::new(NodeId::new(7));
        let first = compass.choose(&cores, at(0)).unwrap();
        assert_eq!(compass.choose(&cores, at(1)), Some(first));
        compass.fail(first, at(1));
        let second = compass.choose(&cores, at(1)).unwrap();
        assert_ne!(second, first);
        // The first one may be well again, and nobody moves back at once.
        assert_eq!(compass.choose(&cores, at(20)), Some(second));
        assert_eq!(compass.choose(&cores, at(42)), Some(first));
    }

    #[test]
    fn somebody_is_asked_though_all_have_failed() {
        let (cores, now) = (cores(&[11, 12]), Instant::now());
        let mut compass = CoreSelector::new(NodeId::new(7));
        let first = compass.choose(&cores, now).unwrap();
        compass.fail(first, now);
        let second = compass.choose(&cores, now).unwrap();
        compass.fail(second, now);
        assert_eq!(compass.choose(&cores, now), Some(first));
        assert_eq!(compass.choose(&[], now), None);
    }
}
