//! The `order` workload: publishers send bursts to two topics. Tests that subscribers receive each
//! publisher's messages in order.

use crate::plan::{Op, ScriptBuilder};

/// Adds publishers (30% of the clients) and QoS 2 subscribers (70%), at least one of each.
pub(super) fn generate(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(30, 1);
    for index in 0..publishers {
        builder.add_client("pub");
        // The publishers share the total rate (operations per second) equally, and send in bursts
        // of five messages.
        builder.add_bursts(f64::from(builder.rate) / f64::from(publishers), 5, |rng| {
            Op::Publish {
                topic: format!("order/{}", index % 2),
                qos: *rng.pick(&[0, 1, 1, 2]),
                retain: false,
            }
        });
    }
    for _ in 0..builder.client_share(70, 1) {
        let filter = *builder.rng.pick(&["order/#", "order/+", "order/0"]);
        builder.add_client("sub").subscribe(filter, 2);
    }
}
