//! The `register` workload: treats each retained topic as a register that is written by publishing
//! and read by subscribing. Tests that reads and writes are linearizable across nodes.

use quorate_checkers::rng::Rng;

use crate::plan::{Op, ScriptBuilder};

/// Spreads the writes out, because a read that overlaps a write to its topic proves little.
const TOPIC_COUNT: u64 = 20;

/// Adds the writing and reading clients, and their timed operations, to the test plan.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let random_topic = |rng: &mut Rng| format!("register/{}", rng.below(TOPIC_COUNT));
    // Writers are 30% of the clients (at least two) and make 15% of the operations per second.
    let writers = builder.client_share(30, 2);
    for _ in 0..writers {
        builder.add_client("writer");
        builder.add_steps(f64::from(builder.rate) * 0.15 / f64::from(writers), |rng| {
            Op::Publish {
                topic: random_topic(rng),
                qos: 1,
                retain: true,
            }
        });
    }
    // Readers are the other 70% (at least one) and make the other 85%.
    let readers = builder.client_share(70, 1);
    for reader in 0..u64::from(readers) {
        builder.add_client("reader");
        // Read the topics round-robin: a client cannot read a topic again until its previous read
        // completes.
        let mut topic_index = reader;
        builder.add_steps(f64::from(builder.rate) * 0.85 / f64::from(readers), |_| {
            topic_index += 1;
            Op::ReadRetained {
                topic: format!("register/{}", topic_index % TOPIC_COUNT),
            }
        });
    }
}
