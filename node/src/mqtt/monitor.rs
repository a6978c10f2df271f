//! The thread that drives the broker's monitor. It does not run on the async runtime, which may be
//! overloaded at the very time when memory is running out.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use quorate_broker::{Broker, MemoryUsage, Metrics, Monitor, Pressure};
use quorate_conf::MemoryLimit;

use crate::allocator;
use crate::memory::MemoryMeter;

/// Clients on a fast network can fill this much memory in a second.
const FILLED_BYTES_PER_SECOND: u64 = 1 << 30;
/// Applies once they could fill the free memory in a second.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Otherwise, the memory is measured this many times before they could fill it.
const TICKS_UNTIL_FULL: u32 = 10;
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// A longer gap between ticks means that the whole process was suspended.
const MAX_TICK_GAP: Duration = Duration::from_secs(1);
/// How often the allocator's free memory is released under pressure while no client is shed.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the thread when it is dropped.
pub(super) struct MonitorGuard {
    _stop: SyncSender<()>,
}

pub(super) fn start(broker: &Broker, limit: MemoryLimit) -> io::Result<MonitorGuard> {
    let meter = MemoryMeter::new(limit);
    match &meter {
        Some(meter) => tracing::debug!(limit_bytes = meter.limit, "memory limit set"),
        None if limit == MemoryLimit::Off => {}
        None => tracing::warn!("cannot determine the available memory; set node.max_memory"),
    }
    let monitor = broker.monitor();
    let metrics = Arc::clone(broker.metrics());
    let (stop, stopped) = mpsc::sync_channel(0);
    std::thread::Builder::new()
        .name("monitor".to_owned())
        .spawn(move || run(monitor, &metrics, meter.as_ref(), &stopped))?;
    Ok(MonitorGuard { _stop: stop })
}

fn run(mut monitor: Monitor, metrics: &Metrics, meter: Option<&MemoryMeter>, stop: &Receiver<()>) {
    let health = &metrics.health;
    let mut ticked_at = Instant::now();
    let mut released_at = Instant::now();
    let mut release_duration = Duration::ZERO;
    let mut shed_clients = 0;
    loop {
        // Memory that has been freed must not count, or more clients would be shed for it.
        let shed_now = health.shed_clients.load(Ordering::Relaxed);
        let mut usage = meter.and_then(MemoryMeter::sample);
        let is_release_due = if health.pressure() > Pressure::Normal {
            released_at.elapsed() >= RELEASE_INTERVAL
        } else {
            // Releasing stalls allocations, so it may take a tenth of the time at most.
            let has_rested = released_at.elapsed() >= 10 * release_duration;
            has_rested && usage.is_some_and(MemoryUsage::causes_pressure)
        };
        if shed_now != shed_clients || is_release_due {
            let started_at = Instant::now();
            allocator::release_free_memory();
            released_at = Instant::now();
            release_duration = released_at - started_at;
            shed_clients = shed_now;
            usage = meter.and_then(MemoryMeter::sample);
        }
        let now = Instant::now();
        monitor.tick(now.duration_since(ticked_at).min(MAX_TICK_GAP), usage);
        ticked_at = now;
        let interval = usage.map_or(MAX_INTERVAL, |usage| {
            interval(usage.limit.saturating_sub(usage.used))
        });
        if stop.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

fn interval(free_bytes: u64) -> Duration {
    if free_bytes < FILLED_BYTES_PER_SECOND {
        return MIN_INTERVAL;
    }
    let until_full = Duration::from_secs(free_bytes / FILLED_BYTES_PER_SECOND);
    MAX_INTERVAL.min(until_full / TICKS_UNTIL_FULL)
}
