//! From a seed to a plan. Pure.

use std::fmt;

use quorate_checkers::rng::Rng;

/// By then nothing fails any more, and everybody has found everybody.
pub const LOAD_MS: u64 = 30_000;
/// Discovery leads all to each other so soon: sooner than cores that are many wait.
const CROWD_FINDS_MS: u64 = 4_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstPlan {
    pub seed: u64,
    pub expects: u16,
    pub cores: u64,
    pub replicants: u64,
    /// When each node starts.
    pub starts_ms: Vec<u64>,
    /// From when on a node finds another one, by who looks and who is found.
    pub finds_ms: Vec<Vec<u64>>,
    pub loss_permille: u64,
    pub max_delay_ms: u64,
    pub max_sync_ms: u64,
    pub faults: Vec<FirstFault>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstFault {
    pub from_ms: u64,
    pub to_ms: u64,
    pub kind: FirstFaultKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstFaultKind {
    /// It starts again in the end.
    Crash(u64),
    /// These and the others do not reach each other.
    Cut(Vec<u64>),
}

impl FirstPlan {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[300]);
        let expects = *rng.pick(&[2_u16, 3, 3, 3, 5]);
        let few = u64::from(expects);
        // Of fewer than twice as many, no two clusters can come, whatever happens. More than that
        // are safe as long as they find each other in time, and nothing fails.
        let is_crowd = rng.percent(25);
        let cores = match is_crowd {
            true => rng.between(2 * few, 2 * few + 2),
            // With the most that there may be, two groups differ by one core.
            false if rng.percent(50) => 2 * few - 1,
            false => rng.between(few, 2 * few - 1),
        };
        let replicants = rng.below(4);
        let nodes = cores + replicants;
        let starts_ms = (0..nodes).map(|_| rng.below(1_000)).collect();
        let late = if is_crowd { CROWD_FINDS_MS } else { LOAD_MS };
        let finds = |rng: &mut Rng| match rng.percent(50) {
            true => 0,
            false => rng.below(late),
        };
        let finds_ms = (0..nodes)
            .map(|_| (0..nodes).map(|_| finds(&mut rng)).collect())
            .collect();
        let mut plan = Self {
            seed,
            expects,
            cores,
            replicants,
            starts_ms,
            finds_ms,
            loss_permille: if is_crowd {
                0
            } else {
                *rng.pick(&[0, 20, 200])
            },
            max_delay_ms: *rng.pick(&[2, 50, 400]),
            max_sync_ms: *rng.pick(&[2, 30, 300]),
            faults: Vec::new(),
        };
        if cores == 2 * few - 1 && rng.percent(30) {
            plan.split(&mut rng);
        }
        if !is_crowd {
            let count = rng.below(9);
            plan.faults = (0..count).map(|_| fault(&mut rng, cores)).collect();
        }
        plan
    }

    /// Two groups that do not find each other for long have one core in common, which finds but one
    /// of them. What it has promised is all that keeps them from forming a cluster each.
    fn split(&mut self, rng: &mut Rng) {
        let common = self.cores - 1;
        let side = |core: u64| core % 2;
        for (looks, finds) in (0..).zip(&mut self.finds_ms) {
            for (found, at_ms) in (0..self.cores).zip(finds) {
                let is_early = side(looks) == side(found) && looks != common
                    || found == common
                    || looks == common && side(found) == 1;
                *at_ms = if is_early {
                    0
                } else {
                    20_000 + rng.below(10_000)
                };
            }
        }
    }

    /// The plan with one fault less.
    pub fn without(&self, index: usize) -> Option<Self> {
        let mut shorter = self.clone();
        (index < self.faults.len()).then(|| {
            shorter.faults.remove(index);
            shorter
        })
    }
}

fn fault(rng: &mut Rng, cores: u64) -> FirstFault {
    // Most promises are given after five seconds.
    let from_ms = match rng.percent(60) {
        true => rng.between(5_000, 8_000),
        false => rng.below(LOAD_MS - 1_000),
    };
    let (kind, lasts) = match rng.percent(60) {
        true => {
            let crash = FirstFaultKind::Crash(rng.below(cores));
            (crash, *rng.pick(&[50, 500, 5_000]))
        }
        false => {
            let side = (0..cores).filter(|_| rng.percent(50));
            let cut = FirstFaultKind::Cut(side.collect());
            (cut, *rng.pick(&[500, 5_000, 20_000]))
        }
    };
    FirstFault {
        from_ms,
        to_ms: (from_ms + rng.between(1, lasts)).min(LOAD_MS),
        kind,
    }
}

impl fmt::Display for FirstPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "first starts, seed {}: {} cores that expect {}, {} replicants, {} permille lost, \
             delays up to {} ms, syncs up to {} ms",
            self.seed,
            self.cores,
            self.expects,
            self.replicants,
            self.loss_permille,
            self.max_delay_ms,
            self.max_sync_ms
        )?;
        let mut faults = self.faults.iter();
        faults.try_for_each(|fault| writeln!(f, "  {fault:?}"))
    }
}
