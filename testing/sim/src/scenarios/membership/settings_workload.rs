//! Each member proposes settings with unique keys and records the acknowledged ones, so that lost
//! writes can be detected.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::CoreNode;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;

use crate::engine::runtime::NodeContext;
use crate::scenarios::membership::Process;
use crate::scenarios::membership::event::Observation;

pub async fn run(process: Arc<Process>, node: CoreNode) {
    let mut sequence = 0_u64;
    while process.world.is_load_running() {
        let delay_ms = NodeContext::current().with_rng(|rng| rng.between(50, 250));
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let identity = node.identity();
        let cluster = identity.membership().map(|membership| membership.cluster);
        let (Some(core), Some(cluster)) = (node.core(), cluster) else {
            continue;
        };
        if !process.is_in_target_cluster(&node) {
            continue;
        }
        sequence += 1;
        let key = format!("{}/{}/{sequence}", process.machine.id, process.boot_count);
        let command = Command::SetSetting {
            key: key.clone(),
            value: key.clone(),
        };
        if let Ok(committed) = core.propose(command).await
            && committed.reply == Reply::Done
        {
            let revision = committed.revision.get();
            process.admin().acked_keys.push(key.clone());
            process.observe(Observation::WriteAcked {
                cluster,
                key,
                revision,
            });
        }
    }
}
