//! Measures the PUBACK of a message for a persistent session when the nodes are far apart.

use std::time::Duration;

use crate::engine::driver::Stepper;
use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::plan::FullClusterPlan;
use crate::scenarios::full_cluster::run::Cluster;

const WARM_UP: Duration = Duration::from_secs(2);
const MEASURE_DURATION: Duration = Duration::from_secs(10);

/// Returns the sorted latencies of clients that publish about every `interval_ms`, or `None` if the
/// cluster fails. Clients have no delay to their own node.
pub fn measure(round_trip: Duration, interval_ms: u64) -> Option<Vec<Duration>> {
    let mut plan = FullClusterPlan::for_core_load(3, 2, 4);
    plan.benchmark_rate = None;
    for client in &mut plan.clients {
        if let Some(publishing) = &mut client.publishing {
            publishing.interval_ms = interval_ms;
        }
    }
    let mut cluster = Cluster::new(plan, false);
    cluster.driver.set_fixed_latency(round_trip / 2);
    cluster.wait_for_nodes()?;
    cluster.start_clients();
    cluster.run_for(WARM_UP)?;
    let start = lock(&cluster.world.oracle).now();
    cluster.run_for(MEASURE_DURATION)?;
    let history = cluster.history();
    let messages = history.messages.values();
    let mut latencies: Vec<Duration> = messages
        .filter(|sent| sent.sent_at >= start && sent.message.qos == 1)
        .filter_map(|sent| Some(Duration::from_micros(sent.acknowledged_at? - sent.sent_at)))
        .collect();
    latencies.sort_unstable();
    Some(latencies)
}
