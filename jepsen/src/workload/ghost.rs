//! The `ghost` workload: clients with several subscriptions repeatedly disconnect and reconnect to
//! random nodes. Tests that no stale ("ghost") subscription routes or client entries remain in the
//! cluster state.

use crate::plan::{Op, ScriptBuilder};

pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.replicants);
    let clients = builder.client_share(100, 2);
    for index in 0..clients {
        let script = builder.add_client("client");
        for filter_index in 0..5 {
            script.subscribe(format!("ghost/{index}/{filter_index}"), 1);
        }
        let disconnect_rate = (f64::from(builder.rate) / f64::from(clients)).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(50),
            offline_ms: rng.below(1_500),
            next_replicant: Some(rng.below(replicants) as u32),
        });
    }
}
