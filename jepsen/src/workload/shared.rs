//! The `shared` workload: two shared subscription groups, one with persistent and one with clean
//! sessions. Tests that each message reaches exactly one member of each group.

use crate::plan::{Op, ScriptBuilder};

/// Adds the clients' scripts: 40% of the clients (at least one) publish, at `builder.rate` messages
/// a second in total, and 60% (at least two) are group members that subscribe at QoS 2.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(40, 1);
    for _ in 0..publishers {
        builder.add_client("pub");
        builder.add_steps(f64::from(builder.rate) / f64::from(publishers), |rng| {
            Op::Publish {
                topic: format!("shared/{}", rng.below(4)),
                qos: rng.between(1, 2) as u8,
                retain: false,
            }
        });
    }
    // Replicants are the nodes that serve MQTT clients.
    let replicants = u64::from(builder.settings.replicants);
    for index in 0..builder.client_share(60, 2) {
        let is_persistent = index % 3 > 0;
        let group = if is_persistent { "blue" } else { "red" };
        builder
            .add_client("worker")
            .subscribe(format!("$share/{group}/shared/#"), 2)
            .is_persistent = is_persistent;
        // Half of the persistent members go offline about every ten seconds and reconnect to a
        // random node.
        if index % 3 == 1 {
            builder.add_steps(0.1, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(3_000),
                next_replicant: Some(rng.below(replicants) as u32),
            });
        }
    }
}
