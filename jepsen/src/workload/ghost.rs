//! The `ghost` workload of the fault-injection harness: clients with several subscriptions
//! repeatedly disconnect and reconnect to random replicants (the nodes that serve MQTT). This
//! tries to leave stale ("ghost") entries in the cluster state: records of connected clients, and
//! *routes*, which record that a node has subscribers for a topic filter.
//!
//! This file only generates the load. The harness's `no stale entries` checker looks for such
//! entries at the end of the run.

use crate::plan::{Op, ScriptBuilder};

/// Adds a script, the sequence of operations to perform, for each client.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.replicants);
    // Other workloads divide their clients among roles such as publisher and subscriber. This one
    // has a single role, which gets 100 per cent of the clients, and at least 2.
    let clients = builder.client_share(100, 2);
    for index in 0..clients {
        // The argument is the prefix of the MQTT client ID.
        let script = builder.add_client("client");
        // Five subscriptions at QoS 1, made at the start of every session.
        for filter_index in 0..5 {
            script.subscribe(format!("ghost/{index}/{filter_index}"), 1);
        }
        // `rate` is the workload's total operations per second. This client's share is capped at
        // one disconnect every two seconds.
        let disconnect_rate = (f64::from(builder.rate) / f64::from(clients)).min(0.5);
        // Schedules the disconnects, at random times, in the script of the client just added.
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(50),
            offline_ms: rng.below(1_500),
            next_replicant: Some(rng.below(replicants) as u32),
        });
    }
}
