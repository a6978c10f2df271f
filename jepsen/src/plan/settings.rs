//! The settings from which a plan is generated. They are the flags of `jepsen run`.

use clap::Args;
use quorate_checkers::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::tier::Tier;

pub(super) const DEFAULT_FLEET_SIZE: u32 = 10_000;
pub(super) const ZONE_NEMESIS: &str = "zone";
pub(super) const ZONES: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// Workload that the clients run
    #[arg(long, default_value = "all")]
    pub(crate) workload: String,
    /// Faults to inject during the load
    #[arg(long, default_value = "all")]
    pub(crate) nemesis: String,
    /// The only abuse that the abuse nemesis runs [default: any]
    #[arg(long)]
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
    pub(crate) fn has_zones(&self) -> bool {
        self.nemesis == ZONE_NEMESIS
    }

    /// The nodes are numbered from the first core to the last replicant.
    pub(crate) fn zone(&self, node: usize) -> Option<usize> {
        self.has_zones().then_some(node % ZONES)
    }

    /// Whether each shard has a replica on every core, as it has on five by default.
    pub(crate) fn has_five_full_replicas(&self) -> bool {
        let mut overrides = self.overrides.iter();
        self.cores == 5 && !overrides.any(|text| text.starts_with("sessions.log_replicas"))
    }

    /// The number of nodes that serve clients. Scripts number the replicants first.
    pub(crate) const fn serving_nodes(&self) -> u32 {
        if self.both_roles {
            self.replicants + self.cores
        } else {
            self.replicants
        }
    }
}

/// Returns a seed of at most nine digits, so that it is easy to retype.
fn random_seed() -> u64 {
    let now = std::time::SystemTime::now();
    let since_epoch = now.duration_since(std::time::UNIX_EPOCH);
    let nanos = since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos() as u64);
    Rng::new(nanos ^ u64::from(std::process::id())).below(1_000_000_000)
}
