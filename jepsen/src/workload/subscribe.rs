//! The `subscribe` workload: clients subscribe and unsubscribe while others publish. Tests that a
//! subscription is effective on every node once its SUBACK has been sent.

use crate::plan::{Op, ScriptBuilder, Subscription};

const TOPIC_COUNT: u64 = 8;

/// Adds the clients' scripts. Publishers make up 40% of the clients and perform 80% of the
/// operations, which total `builder.rate` per second. The others alternately subscribe and
/// unsubscribe. There is at least one client of each kind.
///
/// Each call to `add_steps` fills the script of the client added last: it takes a rate in
/// operations per second and a closure that generates each operation.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(40, 1);
    for _ in 0..publishers {
        builder.add_client("pub");
        builder.add_steps(
            f64::from(builder.rate) * 0.8 / f64::from(publishers),
            |rng| Op::Publish {
                topic: format!("sub/{}", rng.below(TOPIC_COUNT)),
                qos: rng.below(2) as u8,
                retain: false,
            },
        );
    }
    let subscribers = builder.client_share(60, 1);
    for _ in 0..subscribers {
        builder.add_client("sub");
        let mut current_filter = None;
        builder.add_steps(
            f64::from(builder.rate) * 0.2 / f64::from(subscribers),
            |rng| match current_filter.take() {
                Some(filter) => Op::Unsubscribe { filter },
                None => {
                    let filter = format!("sub/{}", rng.below(TOPIC_COUNT));
                    current_filter = Some(filter.clone());
                    Op::Subscribe(Subscription { filter, qos: 1 })
                }
            },
        );
    }
}
