//! This node's statistics under `$SYS/broker/`, with the topics and formats of mosquitto.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_broker::BrokerAdmin;
use quorate_wiring::ClusterHandle;
use tokio::time::{Instant, sleep};

use crate::process::ResourceUsage;

const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The periods of the load averages, in minutes.
const PERIODS: [u32; 3] = [1, 5, 15];

/// Exponential moving averages of a total's growth per minute.
#[derive(Clone, Copy, Default)]
struct Load {
    total: u64,
    averages: [f64; PERIODS.len()],
}

impl Load {
    fn update(&mut self, total: u64, elapsed: Duration) {
        let minutes = elapsed.as_secs_f64() / 60.0;
        let rate = total.saturating_sub(self.total) as f64 / minutes;
        for (average, period) in self.averages.iter_mut().zip(PERIODS) {
            *average = rate + (-minutes / f64::from(period)).exp() * (*average - rate);
        }
        self.total = total;
    }
}

/// Updates the statistics at every `interval`, if there is one. Never returns.
pub(super) async fn publish(
    broker: BrokerAdmin,
    cluster: &ClusterHandle,
    interval: Option<Duration>,
) -> ! {
    let Some(interval) = interval else {
        std::future::pending().await
    };
    let metrics = broker.metrics();
    let started_at = Instant::now();
    let interval = interval.max(MIN_INTERVAL);
    let mut loads = [Load::default(); 8];
    let mut maximum = 0;
    loop {
        let connected = metrics.clients.load(Relaxed) as u64;
        let sessions = metrics.sessions.load(Relaxed) as u64;
        maximum = connected.max(maximum);
        let mut retained = 0;
        let mut retained_bytes = 0;
        cluster.view(|view| {
            retained = view.retained_count() as u64;
            retained_bytes = view.retained_bytes();
        });
        // Each total has a topic, and a name under `load/`.
        let totals = [
            (
                "messages/received",
                "messages/received",
                metrics.packets_received.load(Relaxed),
            ),
            (
                "messages/sent",
                "messages/sent",
                metrics.packets_sent.load(Relaxed),
            ),
            (
                "bytes/received",
                "bytes/received",
                metrics.bytes_received.load(Relaxed),
            ),
            ("bytes/sent", "bytes/sent", metrics.bytes_sent.load(Relaxed)),
            (
                "publish/messages/received",
                "publish/received",
                metrics.published.load(Relaxed),
            ),
            (
                "publish/messages/sent",
                "publish/sent",
                metrics.delivered.load(Relaxed),
            ),
            (
                "publish/messages/dropped",
                "publish/dropped",
                metrics.dropped().iter().map(|(_, count)| count).sum(),
            ),
            (
                "connections/count",
                "connections",
                metrics.connects.load(Relaxed),
            ),
        ];
        let gauges = [
            ("clients/connected", connected),
            ("clients/disconnected", sessions.saturating_sub(connected)),
            ("clients/total", sessions),
            ("clients/maximum", maximum),
            ("clients/expired", metrics.expired_sessions.load(Relaxed)),
            ("subscriptions/count", broker.subscription_count() as u64),
            ("retained messages/count", retained),
            ("store/messages/count", retained),
            ("store/messages/bytes", retained_bytes),
            (
                "heap/current",
                ResourceUsage::read().map_or(0, |usage| usage.resident_bytes),
            ),
        ];
        let mut values = Vec::new();
        let mut set =
            |topic: &str, value: String| values.push((format!("$SYS/broker/{topic}"), value));
        set(
            "version",
            format!("quorate version {}", env!("CARGO_PKG_VERSION")),
        );
        set(
            "uptime",
            format!("{} seconds", started_at.elapsed().as_secs()),
        );
        for (topic, value) in gauges {
            set(topic, value.to_string());
        }
        for ((topic, name, total), load) in totals.into_iter().zip(&mut loads) {
            set(topic, total.to_string());
            load.update(total, interval);
            for (average, period) in load.averages.into_iter().zip(PERIODS) {
                set(&format!("load/{name}/{period}min"), format!("{average:.2}"));
            }
        }
        broker.set_statistics(values);
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_converges_on_the_rate_per_minute() {
        let mut load = Load::default();
        (1..=6).for_each(|step| load.update(step * 100, Duration::from_secs(10)));
        let expected = 600.0 * (1.0 - (-1.0_f64).exp());
        assert!(
            (load.averages[0] - expected).abs() < 0.01,
            "{:?}",
            load.averages
        );
    }
}
