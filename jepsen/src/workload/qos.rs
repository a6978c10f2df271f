//! The `qos` workload: clients publish at every QoS, and those with persistent sessions disconnect
//! and resume. Tests that acknowledged messages arrive and that QoS 2 messages arrive exactly once.

use crate::plan::{Op, ScriptBuilder};

/// Adds the workload's clients to `builder`. Each `add_steps` call schedules an operation for the
/// client added last, at the given average rate per second.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    // Half of the clients publish and half subscribe, with at least one of each.
    let publishers = builder.client_share(50, 1);
    for index in 0..publishers {
        let is_persistent = index % 3 == 2;
        builder.add_client("pub").is_persistent = is_persistent;
        // The publishers share `builder.rate`, the workload's operations per second.
        builder.add_steps(f64::from(builder.rate) / f64::from(publishers), |rng| {
            Op::Publish {
                topic: format!("qos/{}", rng.below(4)),
                qos: rng.below(3) as u8,
                retain: false,
            }
        });
        if is_persistent {
            // `next_replicant: None` reconnects to the same broker node.
            builder.add_steps(0.2, |rng| Op::Disconnect {
                graceful: false,
                offline_ms: rng.below(500),
                next_replicant: None,
            });
        }
    }
    for index in 0..builder.client_share(50, 1) {
        let is_persistent = index % 2 == 1;
        let qos = builder.rng.between(1, 2) as u8;
        builder
            .add_client("sub")
            .subscribe("qos/#", qos)
            .is_persistent = is_persistent;
        if is_persistent {
            builder.add_steps(0.15, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(2_000),
                next_replicant: None,
            });
        }
    }
}
