//! The `prefix` workload: clients constantly subscribe and unsubscribe, which changes the
//! replicated state. Tests that nodes that have applied the same prefix of the Raft log have the
//! same state.

use crate::plan::{Op, ScriptBuilder, Subscription};

/// Adds the workload's clients to the test run, each with a script of random operations.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    // 100% of the clients available to this workload, and at least one.
    let clients = builder.client_share(100, 1);
    for _ in 0..clients {
        // The client ID is `sub` followed by a number.
        builder.add_client("sub");
        let mut subscribed = Vec::<String>::new();
        // The clients share `rate`, the workload's operations per second. Each client holds at most
        // 21 filters at a time.
        builder.add_steps(f64::from(builder.rate) / f64::from(clients), |rng| {
            if subscribed.len() > 20 || !subscribed.is_empty() && rng.percent(40) {
                let filter = subscribed.remove(rng.below(subscribed.len() as u64) as usize);
                return Op::Unsubscribe { filter };
            }
            let filter = format!("prefix/{}/{}", rng.below(50), *rng.pick(&["+", "#", "a"]));
            subscribed.retain(|existing| *existing != filter);
            subscribed.push(filter.clone());
            Op::Subscribe(Subscription { filter, qos: 0 })
        });
    }
}
