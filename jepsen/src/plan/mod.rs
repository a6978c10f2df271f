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
use quorate_abuse::Abuse;
use quorate_checkers::rng::Rng;
use serde::{Deserialize, Serialize};

pub(crate) use self::builder::ScriptBuilder;
pub(crate) use self::right::PlannedRight;
pub(crate) use self::script::{Op, Script, Step, Subscription, default_keep_alive_s};
use crate::nemesis::{self, DiskFault, FaultKind, PlannedFault, Target};
use crate::tier::Tier;
use crate::workload;

/// The only keys that every run sets besides addresses, paths, credentials, roles and discovery.
/// It reads the logs, in which `quorate_views` reports hashes of the replicated state.
const LOG_OVERRIDES: [&str; 2] = ["log.format=json", "log.level=info,quorate_views=trace"];
const LOG_LIMIT_KEY: &str = "sessions.max_log_bytes";
const DEFAULT_FLEET_SIZE: u32 = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// Workload that the clients run
    #[arg(long, default_value = "all", value_parser = workload::value_parser())]
    pub(crate) workload: String,
    /// Faults to inject during the load
    #[arg(long, default_value = "all", value_parser = nemesis::value_parser())]
    pub(crate) nemesis: String,
    /// The only abuse that the abuse nemesis runs [default: any]
    #[arg(long, value_parser = nemesis::abuse_parser())]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) abuse: Option<String>,
    /// Let half of the clients use MQTT 3.1.1 instead of 5.0
    #[arg(long)]
    #[serde(default)]
    pub(crate) mqtt3: bool,
    /// Let half of the clients connect over TLS
    #[arg(long)]
    #[serde(default)]
    pub(crate) tls: bool,
    /// Give the cores both roles, so that they serve clients too
    #[arg(long)]
    #[serde(default)]
    pub(crate) both_roles: bool,
    /// For long series of runs: let the seed turn on --mqtt3, --tls and --both-roles, and replace
    /// the workload `all` by `mixed`; the nemesis `all` then includes `abuse`
    #[arg(long)]
    #[serde(default)]
    pub(crate) random: bool,
    /// Override a configuration key on all nodes; can be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_override)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) overrides: Vec<String>,
    /// Number of core nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub(crate) cores: u32,
    /// Number of replicant nodes, which serve the clients
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=20))]
    pub(crate) replicants: u32,
    /// Total number of clients; each workload gets at least six
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(2..=1000))]
    pub(crate) clients: u32,
    /// Number of persistent sessions in the fleet workload
    #[arg(long, default_value_t = DEFAULT_FLEET_SIZE)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=100_000))]
    #[serde(default = "default_fleet_size")]
    pub(crate) fleet_size: u32,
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

const fn default_fleet_size() -> u32 {
    DEFAULT_FLEET_SIZE
}

fn parse_override(text: &str) -> Result<String, &'static str> {
    if text.contains('=') {
        Ok(text.to_owned())
    } else {
        Err("expected KEY=VALUE")
    }
}

impl Settings {
    /// The number of nodes that serve clients. Scripts number the replicants first.
    pub(crate) const fn serving_nodes(&self) -> u32 {
        if self.both_roles {
            self.replicants + self.cores
        } else {
            self.replicants
        }
    }

    /// Every departure of the nodes from the default configuration, as `KEY=VALUE`.
    pub(crate) fn all_overrides(&self) -> Vec<String> {
        let mut overrides = LOG_OVERRIDES.map(str::to_owned).to_vec();
        if let Some(bytes) = workload::log_limit(self) {
            overrides.push(format!("{LOG_LIMIT_KEY}={bytes}"));
        }
        overrides.extend_from_slice(&self.overrides);
        overrides
    }

    /// Rejects an override of the limit that the checkers take from the workload.
    pub(crate) fn check_overrides(&self) -> anyhow::Result<()> {
        let mut overrides = self.overrides.iter();
        let sets_log_limit = overrides.any(|text| text.starts_with(LOG_LIMIT_KEY));
        ensure!(
            !sets_log_limit || workload::log_limit(self).is_none(),
            "this workload sets {LOG_LIMIT_KEY} itself; remove the override"
        );
        Ok(())
    }

    /// Describes the nodes' configuration and the optional features of the run.
    pub(crate) fn describe_configuration(&self) -> String {
        let mut text = format!("default, except {}", self.all_overrides().join(" "));
        for (is_enabled, feature) in [
            (self.mqtt3, "; MQTT 3.1.1 clients"),
            (self.tls, "; TLS clients"),
            (self.both_roles, "; cores with both roles"),
        ] {
            if is_enabled {
                text += feature;
            }
        }
        text
    }

    /// Makes the choices that `--random` leaves to the seed.
    fn draw_options(&mut self) {
        let mut rng = Rng::derive(self.seed, &[4]);
        for option in [&mut self.mqtt3, &mut self.tls, &mut self.both_roles] {
            *option |= rng.percent(50);
        }
        // Unlike `all`, `mixed` tests a cluster without users or rules.
        if rng.percent(50) && self.workload == workload::ALL {
            workload::MIXED.clone_into(&mut self.workload);
        }
    }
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
            settings.draw_options();
        }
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
        ensure!(
            self.faults.is_sorted_by_key(|fault| fault.start_ms),
            "invalid plan: the faults are not sorted by start_ms"
        );
        for episode in self.episodes() {
            nemesis::check_episode(episode, settings)?;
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

/// Returns a seed of at most nine digits, so that it is easy to retype.
fn random_seed() -> u64 {
    let now = std::time::SystemTime::now();
    let since_epoch = now.duration_since(std::time::UNIX_EPOCH);
    let nanos = since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos() as u64);
    Rng::new(nanos ^ u64::from(std::process::id())).below(1_000_000_000)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use super::{DEFAULT_FLEET_SIZE, Plan, Settings, Tier};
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
