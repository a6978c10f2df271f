//! The `retained` workload: many clients publish retained messages to the same topics. Tests that
//! all nodes converge on the same retained messages.

use crate::plan::{Op, ScriptBuilder};

/// Adds each client's script, the sequence of operations to perform: 80% of the clients publish to
/// 20 topics, at `builder.rate` messages a second in total, and 20% subscribe to all topics at
/// QoS 1. There is at least one client of each kind.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let writers = builder.client_share(80, 1);
    for _ in 0..writers {
        builder.add_client("writer");
        builder.add_steps(f64::from(builder.rate) / f64::from(writers), |rng| {
            Op::Publish {
                topic: format!("retained/{}", rng.below(20)),
                qos: rng.below(3) as u8,
                retain: true,
            }
        });
    }
    for _ in 0..builder.client_share(20, 1) {
        builder.add_client("sub").subscribe("retained/#", 1);
    }
}
