//! The plan of a fault-injection test run: its settings, client scripts and fault schedule. A plan
//! is generated deterministically from the seed and saved as `plan.json` before the run starts.
//!
//! The *workload* decides what the clients do, and the *nemesis* which faults are injected.
//!
//! - `settings`, `overrides`: the flags of the run, and the configuration keys that follow from them.
//! - `script`, `right`: the operations of one client; the grant and revocation of one right.
//! - `workload`, `builder`: generate the scripts and rights.
//! - `fault`, `schedule`: the kinds of fault; generates the faults of a run.

mod builder;
pub(crate) mod fault;
pub(crate) mod overrides;
mod right;
pub(crate) mod schedule;
mod script;
mod settings;
pub(crate) mod workload;

use anyhow::ensure;
use quorate_abuse::Abuse;
use quorate_checkers::rng::Rng;
use serde::{Deserialize, Serialize};

use self::builder::ScriptBuilder;
use self::fault::{DiskFault, FaultKind, PlannedFault, Target};
pub(crate) use self::right::PlannedRight;
pub(crate) use self::script::{Op, Script, Step, default_keep_alive_s};
pub(crate) use self::settings::Settings;
use crate::tier::Tier;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) settings: Settings,
    /// May be omitted from a plan file, because the scripts can be regenerated from the settings.
    #[serde(default)]
    pub(crate) scripts: Vec<Script>,
    /// Generated together with the scripts. If there are none, the cluster has no users or rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rights: Vec<PlannedRight>,
    /// Sorted by start time.
    pub(crate) faults: Vec<PlannedFault>,
}

impl Plan {
    pub(crate) fn has_fault(&self, predicate: impl Fn(&FaultKind) -> bool) -> bool {
        self.faults.iter().any(|fault| predicate(&fault.kind))
    }

    /// Divides the faults into *episodes*: groups that overlap, with a healthy cluster in between.
    pub(crate) fn episodes(&self) -> Vec<&[PlannedFault]> {
        let mut episodes = Vec::new();
        let mut first = 0;
        let mut end_ms = 0;
        for (index, fault) in self.faults.iter().enumerate() {
            end_ms = fault.end_ms.max(end_ms);
            let next = self.faults.get(index + 1);
            if next.is_none_or(|next| end_ms <= next.start_ms) {
                episodes.push(&self.faults[first..=index]);
                first = index + 1;
            }
        }
        episodes
    }

    pub(crate) fn new(mut settings: Settings) -> Self {
        if settings.random {
            draw_options(&mut settings);
        }
        // The label `2` selects a random stream of its own, independent of the client scripts.
        let faults = schedule::generate_faults(&settings, &mut Rng::derive(settings.seed, &[2]));
        let plan = Self {
            settings,
            scripts: Vec::new(),
            rights: Vec::new(),
            faults,
        };
        plan.with_scripts()
    }

    /// Rejects faults that cannot be injected with these settings, as a hand-written plan may
    /// contain.
    pub(crate) fn validated(self) -> anyhow::Result<Self> {
        let settings = &self.settings;
        ensure!(
            self.faults.is_sorted_by_key(|fault| fault.start_ms),
            "invalid plan: the faults are not sorted by start_ms"
        );
        for episode in self.episodes() {
            schedule::check_episode(episode, settings)?;
        }
        for fault in &self.faults {
            let start_ms = fault.start_ms;
            let end_ms = fault.end_ms;
            ensure!(
                start_ms < end_ms,
                "invalid plan: a fault starts at {start_ms} ms but ends at {end_ms} ms"
            );
            if let FaultKind::Abuse { name, .. } = &fault.kind {
                let is_known = Abuse::find(name).is_some();
                ensure!(is_known, "invalid plan: there is no abuse called {name:?}");
            }
            let FaultKind::Disk { mode, target } = &fault.kind else {
                continue;
            };
            ensure!(
                !matches!(target, Target::Replicant(_)),
                "invalid plan: disk fault on {target}, but only cores support disk faults"
            );
            ensure!(
                *mode != DiskFault::PowerLoss || settings.tier == Tier::Root,
                "invalid plan: power loss faults need the `root` tier"
            );
        }
        for target in self.faults.iter().flat_map(|fault| fault.kind.targets()) {
            let exists = match target {
                Target::Leader => true,
                Target::Core(index) => index < settings.cores,
                Target::Replicant(index) => index < settings.replicants,
            };
            ensure!(
                exists,
                "invalid plan: a fault targets {target}, which is not in the cluster"
            );
        }
        Ok(self)
    }

    /// Generates the client scripts if the plan has none.
    pub(crate) fn with_scripts(mut self) -> Self {
        if self.scripts.is_empty() {
            let mut builder = ScriptBuilder::new(&self.settings);
            workload::generate(&mut builder);
            (self.scripts, self.rights) = builder.finish();
        }
        self
    }
}

/// Makes the choices that `--random` leaves to the seed.
fn draw_options(settings: &mut Settings) {
    let mut rng = Rng::derive(settings.seed, &[4]);
    for option in [
        &mut settings.mqtt3,
        &mut settings.tls,
        &mut settings.both_roles,
    ] {
        *option |= rng.percent(50);
    }
    // Unlike `all`, `mixed` tests a cluster without users or rules.
    if rng.percent(50) && settings.workload == workload::ALL {
        workload::MIXED.clone_into(&mut settings.workload);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use super::settings::DEFAULT_FLEET_SIZE;
    use super::{Plan, Settings, Tier};
    use crate::results::read_json;

    pub(crate) fn settings(workload: &str, nemesis: &str, seed: u64) -> Settings {
        Settings {
            workload: workload.to_owned(),
            nemesis: nemesis.to_owned(),
            abuse: None,
            mqtt3: false,
            tls: false,
            both_roles: false,
            random: false,
            overrides: Vec::new(),
            fleet_size: DEFAULT_FLEET_SIZE,
            cores: 3,
            replicants: 3,
            clients: 20,
            rate: 200,
            time: 60,
            seed,
            tier: Tier::Process,
            mutant: None,
        }
    }

    #[test]
    fn corpus_is_valid() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
        for entry in corpus.read_dir().unwrap() {
            let path = entry.unwrap().path();
            let result = read_json::<Plan>(&path).and_then(Plan::validated);
            assert!(result.is_ok(), "{}: {result:?}", path.display());
        }
    }

    #[test]
    fn random_mode_draws_every_option_and_saves_it_in_the_plan() {
        let plans = (0..20).map(|seed| {
            let mut settings = settings("all", "all", seed);
            settings.random = true;
            settings.rate = 10;
            Plan::new(settings)
        });
        let plans: Vec<Plan> = plans.collect();
        let options: [fn(&Plan) -> bool; 4] = [
            |plan| plan.scripts.iter().any(|script| script.is_mqtt3),
            |plan| plan.scripts.iter().any(|script| script.uses_tls),
            |plan| plan.settings.both_roles,
            |plan| plan.rights.is_empty(),
        ];
        for option in options {
            assert!(plans.iter().any(option) && !plans.iter().all(option));
        }
        for plan in plans {
            let mut saved = serde_json::to_value(&plan).unwrap();
            saved.as_object_mut().unwrap().remove("scripts");
            let loaded: Plan = serde_json::from_value(saved).unwrap();
            assert_eq!(loaded.with_scripts(), plan);
        }
    }
}
