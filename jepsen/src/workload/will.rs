//! The `will` workload: clients with wills disconnect, gracefully or abruptly. Tests that a will is
//! published exactly once after an abrupt disconnect and never after a graceful one.

use crate::plan::{Op, ScriptBuilder};

/// Adds the clients' scripts: 70% of the clients are devices with a will, and 30% subscribe to the
/// will topics. There is at least one of each.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let devices = builder.client_share(70, 1);
    for _ in 0..devices {
        builder.add_client("device").has_will = true;
        // The devices share `builder.rate`, in operations per second, but each disconnects at most
        // 0.5 times per second on average.
        let disconnect_rate = (f64::from(builder.rate) / f64::from(devices)).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(40),
            offline_ms: rng.below(1_000),
            // Reconnect to the same node.
            next_replicant: None,
        });
    }
    for _ in 0..builder.client_share(30, 1) {
        // The `1` is the QoS.
        builder.add_client("sub").subscribe("will/#", 1);
    }
}
