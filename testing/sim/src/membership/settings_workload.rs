//! Write workload of the membership simulation, in which Raft nodes join, leave and change address.
//! Each member proposes cluster settings (replicated key-value pairs) with unique keys and records
//! the acknowledged ones, so that lost writes can be detected.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::membership::event::Observation;
use crate::membership::process::Process;
use crate::runtime::{NodeContext, lock};

pub struct SettingsWorkload {
    /// The simulated process that runs the node. Its `world` is the state shared by the whole run.
    process: Arc<Process>,
    node: CoreNode,
    /// How many times the machine has started. Keeps keys unique across restarts.
    boot_count: u64,
    sequence: u64,
}

impl SettingsWorkload {
    pub fn new(process: Arc<Process>, node: CoreNode, boot_count: u64) -> Self {
        Self {
            process,
            node,
            boot_count,
            sequence: 0,
        }
    }

    pub async fn run(mut self) {
        while self.process.world.is_load_running() {
            let delay_ms = NodeContext::current().with_rng(|rng| rng.between(50, 250));
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            self.write().await;
        }
    }

    async fn write(&mut self) {
        let identity = self.node.identity();
        let cluster = identity.membership().map(|membership| membership.cluster);
        // Both are `None` while the node is not in a cluster. `core` is the handle to the
        // replicated state.
        let (Some(core), Some(cluster)) = (self.node.core(), cluster) else {
            return;
        };
        // Write only to the cluster that all machines are meant to join.
        if !self.process.is_in_target_cluster(&self.node) {
            return;
        }
        self.sequence += 1;
        let key = format!(
            "{}/{}/{}",
            self.process.machine.id, self.boot_count, self.sequence
        );
        let command = Command::SetSetting {
            key: key.clone(),
            value: key.clone(),
        };
        if let Ok(committed) = core.propose(command).await
            && committed.reply == Reply::Done
        {
            let revision = committed.revision.get();
            // `admin` is the simulated operators' shared state. At the end of the run, the keys
            // listed there are looked up on every member.
            lock(&self.process.world.admin).acked_keys.push(key.clone());
            self.process.observe(Observation::WriteAcked {
                cluster,
                key,
                revision,
            });
        }
    }
}
