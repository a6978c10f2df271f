//! Runs the phases of a message load (warm-up, measurement, draining) and returns the message
//! counts and resource usage of the measured interval.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{Counters, Pacing, Traffic};
use crate::load::options::PublishOptions;
use crate::load::pool::ConnectionPool;
use crate::load::process::Usage;
use crate::load::progress::{Goal, Progress};

/// A phase is abandoned if no message arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// Totals over the measured interval, which excludes the warm-up.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    pub published: u64,
    pub delivered: u64,
    pub usage: Usage,
}

/// Warms up, measures, and then waits for the messages still in flight.
pub fn measure(
    pool: &mut ConnectionPool,
    traffic: &mut Traffic,
    options: &PublishOptions,
) -> Result<Measurement> {
    let warm_up = Duration::from_secs_f64(options.warm_up);
    let duration = Duration::from_secs_f64(options.seconds);
    let goal = options
        .messages
        .map_or(Goal::Time(warm_up + duration), Goal::Count);
    let mut run = Run::new(pool, traffic, goal);
    let warm_up_start = Instant::now();
    run.publish(u64::MAX, |_| warm_up_start.elapsed() >= warm_up)?;
    run.traffic.latency.clear();
    let before = run.traffic.counters.clone();
    let meter = run.traffic.target.start_meter()?;
    let start = Instant::now();
    let max_messages = options.messages.unwrap_or(u64::MAX);
    run.publish(max_messages, |counters| match options.messages {
        Some(messages) => counters.published - before.published >= messages,
        None => start.elapsed() >= duration,
    })?;
    // With a message count, the measurement includes delivering them all. With a duration, it ends
    // on time.
    if options.messages.is_some() {
        run.drain()?;
    }
    let measurement = Measurement {
        published: run.traffic.counters.published - before.published,
        delivered: run.traffic.counters.delivered - before.delivered,
        usage: meter.stop()?,
    };
    run.drain()?;
    Ok(measurement)
}

/// Drives the event loop once all clients are connected and subscribed.
struct Run<'a> {
    pool: &'a mut ConnectionPool,
    traffic: &'a mut Traffic,
    progress: Progress,
    poll_timeout: Duration,
    /// When the last message arrived, and the delivery count at that time.
    last_delivery: (Instant, u64),
}

impl<'a> Run<'a> {
    fn new(pool: &'a mut ConnectionPool, traffic: &'a mut Traffic, goal: Goal) -> Self {
        // A fixed rate needs frequent wake-ups to publish on schedule. Windowed publishers send
        // until flow control stops them, and can only continue when a packet arrives.
        let poll_timeout = match traffic.pacing {
            Pacing::FixedRate { busy_poll, .. } if busy_poll => Duration::ZERO,
            Pacing::FixedRate { .. } => Duration::from_millis(1),
            Pacing::Windowed { .. } => POLL_TIMEOUT,
        };
        Self {
            pool,
            traffic,
            progress: Progress::new(goal),
            poll_timeout,
            last_delivery: (Instant::now(), 0),
        }
    }

    /// Publishes at most `max_messages`, until `is_finished` returns true or the run is stuck.
    fn publish(
        &mut self,
        max_messages: u64,
        mut is_finished: impl FnMut(&Counters) -> bool,
    ) -> Result<()> {
        let published_before = self.traffic.counters.published;
        while !is_finished(&self.traffic.counters) && !self.is_stuck() {
            let remaining =
                max_messages.saturating_sub(self.traffic.counters.published - published_before);
            self.traffic.publish_pending(self.pool, remaining);
            self.turn("publishing")?;
        }
        Ok(())
    }

    /// Waits until every message has been acknowledged and delivered, or the run is stuck.
    /// Fixed-rate messages that were due but could not be sent yet still go out.
    fn drain(&mut self) -> Result<()> {
        while !self.traffic.is_complete() && !self.is_stuck() {
            self.traffic.send_queued(self.pool);
            self.turn("waiting for the last messages")?;
        }
        Ok(())
    }

    /// Runs one iteration of the event loop and updates the progress bar, labelled with `phase`.
    fn turn(&mut self, phase: &str) -> Result<()> {
        self.pool.turn(self.traffic, Some(self.poll_timeout))?;
        let delivered = self.traffic.counters.delivered;
        if delivered != self.last_delivery.1 {
            self.last_delivery = (Instant::now(), delivered);
        }
        let published = self.traffic.counters.published;
        self.progress
            .update(published, || format!("{phase}: {delivered} delivered"));
        Ok(())
    }

    /// Whether deliveries have stalled or a connection has failed. After a failure, the run would
    /// wait in vain for that connection's messages.
    fn is_stuck(&self) -> bool {
        self.last_delivery.0.elapsed() > STALL_TIMEOUT
            || self.traffic.counters.first_failure().is_some()
    }
}
