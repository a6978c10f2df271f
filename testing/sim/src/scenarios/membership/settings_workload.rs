//! Each member proposes settings with unique keys and records the acknowledged ones, so that lost
//! writes can be detected.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::engine::runtime::{NodeContext, lock};
use crate::scenarios::membership::Process;
use crate::scenarios::membership::event::Observation;

pub struct SettingsWorkload {
    process: Arc<Process>,
    node: CoreNode,
    sequence: u64,
}

impl SettingsWorkload {
    pub fn new(process: Arc<Process>, node: CoreNode) -> Self {
        Self {
            process,
            node,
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
            self.process.machine.id, self.process.boot_count, self.sequence
        );
        let command = Command::SetSetting {
            key: key.clone(),
            value: key.clone(),
        };
        if let Ok(committed) = core.propose(command).await
            && committed.reply == Reply::Done
        {
            let revision = committed.revision.get();
            lock(&self.process.world.state.admin)
                .acked_keys
                .push(key.clone());
            self.process.observe(Observation::WriteAcked {
                cluster,
                key,
                revision,
            });
        }
    }
}
