//! The plan of a fault-injection test run: its settings, client scripts and fault schedule. A plan
//! is generated deterministically from the seed and saved as `plan.json` before the run starts.
//!
//! The *workload* decides what the clients do, and the *nemesis* which faults are injected.
//!
//! - `script`: the operations of one client.
//! - `right`: the grant and revocation of one right.
//! - `builder`: the API with which workloads generate scripts.

mod builder;
mod right;
mod script;

use anyhow::ensure;
use clap::Args;
use quorate_checkers::rng::Rng;
use serde::{Deserialize, Serialize};

pub(crate) use self::builder::ScriptBuilder;
pub(crate) use self::right::PlannedRight;
pub(crate) use self::script::{Op, Script, Step, Subscription};
use crate::nemesis::{self, DiskFault, FaultKind, PlannedFault, Target};
use crate::tier::Tier;
use crate::workload;

#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// Workload that the clients run
    #[arg(long, default_value = "mixed", value_parser = workload::value_parser())]
    pub(crate) workload: String,
    /// Faults to inject during the load
    #[arg(long, default_value = "all", value_parser = nemesis::value_parser())]
    pub(crate) nemesis: String,
    /// Number of core nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub(crate) cores: u32,
    /// Number of replicant nodes, which serve the clients
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=20))]
    pub(crate) replicants: u32,
    /// Total number of clients; each workload gets at least six
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub(crate) clients: u32,
    /// Total client operations per second
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) rate: u32,
    /// Duration of the load in seconds, excluding recovery and final checks
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..=86_400))]
    pub(crate) time: u64,
    /// Seed from which the plan is generated; random if omitted
    #[arg(long, default_value_t = random_seed())]
    pub(crate) seed: u64,
    /// Isolation level, which determines the available faults; see `jepsen doctor`
    #[arg(long, default_value = "auto")]
    pub(crate) tier: Tier,
    /// Mutant (deliberately injected bug) to enable on all nodes; see testing/mutants
    #[arg(long, alias = "plant", hide = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mutant: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) settings: Settings,
    /// May be omitted from a plan file, because the scripts can be regenerated from the settings.
    #[serde(default)]
    pub(crate) scripts: Vec<Script>,
    /// Generated together with the scripts. If there are none, the cluster has no users or rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rights: Vec<PlannedRight>,
    pub(crate) faults: Vec<PlannedFault>,
}

impl Plan {
    pub(crate) fn has_fault(&self, predicate: impl Fn(&FaultKind) -> bool) -> bool {
        self.faults.iter().any(|fault| predicate(&fault.kind))
    }

    pub(crate) fn new(settings: Settings) -> Self {
        // The label `2` selects a random stream of its own, independent of the client scripts.
        let faults = nemesis::generate_faults(&settings, &mut Rng::derive(settings.seed, &[2]));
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
        for fault in &self.faults {
            let (start_ms, end_ms) = (fault.start_ms, fault.end_ms);
            ensure!(
                start_ms < end_ms,
                "invalid plan: a fault starts at {start_ms} ms but ends at {end_ms} ms"
            );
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

/// Returns a seed of at most nine digits, so that it is easy to retype.
fn random_seed() -> u64 {
    let now = std::time::SystemTime::now();
    let since_epoch = now.duration_since(std::time::UNIX_EPOCH);
    let nanos = since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos() as u64);
    Rng::new(nanos ^ u64::from(std::process::id())).below(1_000_000_000)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Settings, Tier};

    pub(crate) fn settings(workload: &str, nemesis: &str, seed: u64) -> Settings {
        Settings {
            workload: workload.to_owned(),
            nemesis: nemesis.to_owned(),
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
}
