//! The `will` workload: clients with wills disconnect, gracefully or abruptly. Tests that a will is
//! published exactly once after an abrupt disconnect and never after a graceful one.

use crate::plan::{Op, ScriptBuilder};

pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let devices = builder.client_share(70, 1);
    for _ in 0..devices {
        builder.add_client("device").has_will = true;
        let disconnect_rate = (f64::from(builder.rate) / f64::from(devices)).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(40),
            offline_ms: rng.below(1_000),
            next_replicant: None,
        });
    }
    for _ in 0..builder.client_share(30, 1) {
        builder.add_client("sub").subscribe("will/#", 1);
    }
}
