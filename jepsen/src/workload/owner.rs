//! The `owner` workload: clients take over their own sessions from other nodes while keeping the
//! old connections open. Tests that only a client's newest connection is served.

use crate::plan::{Op, ScriptBuilder};

/// Adds the clients' scripts. Every client subscribes at QoS 1 and publishes; together they send
/// `builder.rate` messages a second.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    // Use 100% of the workload's clients, and at least one.
    let clients = builder.client_share(100, 1);
    for _ in 0..clients {
        // The session is persistent because the harness's MQTT client for such sessions can keep
        // the old connection open after a takeover.
        builder
            .add_client("client")
            .subscribe("owner/0", 1)
            .is_persistent = true;
        builder.add_steps(f64::from(builder.rate) / f64::from(clients), |rng| {
            Op::Publish {
                topic: format!("owner/{}", rng.below(4)),
                qos: 1,
                retain: false,
            }
        });
        // 0.4 times a second, connect again to a random replicant (a node that serves MQTT
        // clients).
        let replicants = u64::from(builder.settings.replicants);
        builder.add_steps(0.4, |rng| Op::Takeover {
            replicant: rng.below(replicants) as u32,
        });
    }
}
