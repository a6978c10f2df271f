//! Writes settings through a member of the cluster, each once, and remembers
//! what was acknowledged.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::runtime::{NodeContext, lock};
use crate::tier::event::Observation;
use crate::tier::process::Process;

pub struct Writer {
    process: Arc<Process>,
    node: CoreNode,
    life: u64,
    written: u64,
}

impl Writer {
    pub fn new(process: Arc<Process>, node: CoreNode, life: u64) -> Self {
        Self {
            process,
            node,
            life,
            written: 0,
        }
    }

    pub async fn run(mut self) {
        while self.process.world.is_loading() {
            let pause = NodeContext::current().draw(|rng| rng.between(50, 250));
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.write().await;
        }
    }

    async fn write(&mut self) {
        let identity = self.node.identity();
        let cluster = identity.membership().map(|membership| membership.cluster);
        let (Some(core), Some(cluster)) = (self.node.core(), cluster) else {
            return;
        };
        if !self.process.is_in_target(&self.node) {
            return;
        }
        self.written += 1;
        let key = format!("{}/{}/{}", self.process.machine.id, self.life, self.written);
        let command = Command::SetSetting {
            key: key.clone(),
            value: key.clone(),
        };
        if let Ok(committed) = core.propose(command).await
            && committed.reply == Reply::Done
        {
            let revision = committed.revision.get();
            lock(&self.process.world.desk).written.push(key.clone());
            self.process.observe(Observation::Wrote {
                cluster,
                key,
                revision,
            });
        }
    }
}
