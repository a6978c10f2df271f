//! What a simulated node is configured to be.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::{BootstrapMode, NodeSettings};
use quorate_core::{CompactionConfig, CoreConfig};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::timing::Timing;
use quorate_transport::{CookieKey, NoForwarding, TransportConfig};

use crate::runtime::NodeContext;
use crate::tier::environment::environment;
use crate::tier::guide::Guide;
use crate::tier::machine::PORT;
use crate::tier::process::Process;
use quorate_checkers::rng::Rng;

/// Of machines that find each other.
const TOGETHER: &str = "together";

/// Derived once: that takes longer than much of a run, as it should.
static COOKIE: LazyLock<CookieKey> = LazyLock::new(|| CookieKey::derive("simulated", TOGETHER));

pub fn of(process: &Process) -> NodeSettings {
    let machine = &process.machine;
    let search = process.world.plan.search.as_ref();
    let name = match search {
        Some(_) => TOGETHER.to_owned(),
        None => format!("sim{}", machine.id),
    };
    let snapshots = process.world.plan.snapshots;
    NodeSettings {
        name: machine.name(),
        roles: Roles::Core,
        cluster_name: ClusterName::new(name).unwrap_or_else(|error| panic!("{error}")),
        advertise: vec![format!("{}:{PORT}", machine.address())],
        version: String::from("sim"),
        cookie: search.map(|_| COOKIE.clone()),
        pki: None,
        beginning: match search {
            Some(_) => BootstrapMode::Together(Arc::new(Guide::new(process))),
            None => BootstrapMode::Alone,
        },
        shards: 1,
        timing: Timing::DEFAULT,
        transport: TransportConfig {
            discovers_mtu: false,
            ..TransportConfig::default()
        },
        environment: environment(),
        courier: Arc::new(NoForwarding),
        clients: Arc::new(|| None),
        planted: process.world.plan.planted,
        tune: Box::new(move |config| CoreConfig {
            propose_deadline: Duration::from_secs(3),
            compaction: CompactionConfig {
                min_log_bytes: snapshots.min_log_bytes,
                tail_entries: snapshots.tail_entries,
                ..config.compaction
            },
            // No session reads the log here.
            max_log_bytes: None,
            hash_seed: NodeContext::current().draw(Rng::draw),
            ..config
        }),
    }
}
