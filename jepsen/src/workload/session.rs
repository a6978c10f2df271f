//! The `session` workload: clients with persistent sessions go offline or move between nodes while
//! messages are published. Tests that a session resumes on any node without losing messages.

use crate::plan::{Op, ScriptBuilder};

/// Adds publishers (40% of the clients, at least 2) and subscribers (60%, at least 3).
///
/// `add_steps(rate, op)` makes the most recently added client perform `op` at random times, `rate`
/// times per second on average. A replicant is a node that serves MQTT clients.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.replicants);
    let publishers = builder.client_share(40, 2);
    for index in 0..publishers {
        let is_persistent = index % 2 == 1;
        builder.add_client("pub").is_persistent = is_persistent;
        builder.add_steps(f64::from(builder.rate) / f64::from(publishers), |rng| {
            Op::Publish {
                topic: format!("session/{}", rng.below(4)),
                qos: rng.between(1, 2) as u8,
                retain: false,
            }
        });
        if is_persistent {
            builder.add_steps(0.1, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(500),
                next_replicant: Some(rng.below(replicants) as u32),
            });
        }
    }
    for index in 0..builder.client_share(60, 3) {
        let qos = builder.rng.between(1, 2) as u8;
        let subscriber = builder.add_client("sub").subscribe("session/#", qos);
        subscriber.is_persistent = true;
        match index % 3 {
            // Stays offline for several seconds at a time.
            0 => builder.add_steps(0.08, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.between(1_000, 8_000),
                next_replicant: Some(rng.below(replicants) as u32),
            }),
            // Roams between nodes without disconnecting, like a mobile client.
            1 => builder.add_steps(0.4, |rng| Op::Takeover {
                replicant: rng.below(replicants) as u32,
            }),
            // Drops its connection abruptly and reconnects quickly.
            _ => builder.add_steps(0.2, |rng| Op::Disconnect {
                graceful: false,
                offline_ms: rng.below(300),
                next_replicant: Some(rng.below(replicants) as u32),
            }),
        }
    }
}
