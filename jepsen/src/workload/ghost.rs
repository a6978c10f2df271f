//! The `ghost` workload of the fault-injection harness: clients with several subscriptions
//! repeatedly disconnect and reconnect to random replicants (the nodes that serve MQTT). Tests that
//! no stale ("ghost") subscription routes or client entries remain in the cluster state.

use crate::plan::{Op, ScriptBuilder};

/// Adds a script, the sequence of operations to perform, for each client.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.replicants);
    // 100 per cent of the workload's clients, and at least 2.
    let clients = builder.client_share(100, 2);
    for index in 0..clients {
        let script = builder.add_client("client");
        // Five subscriptions at QoS 1, made at the start of every session.
        for filter_index in 0..5 {
            script.subscribe(format!("ghost/{index}/{filter_index}"), 1);
        }
        // Disconnects per second: this client's share of the workload's rate, capped at 0.5.
        let disconnect_rate = (f64::from(builder.rate) / f64::from(clients)).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(50),
            offline_ms: rng.below(1_500),
            next_replicant: Some(rng.below(replicants) as u32),
        });
    }
}
