//! Runs the phases of a benchmark's message load (warm-up, measurement, draining) and returns the
//! message counts and CPU time of the measured interval.
//!
//! The load generator is this process. Its `ConnectionPool` holds the client sockets, `Traffic`
//! decides what the clients publish and counts what they receive, and `Target` describes the broker
//! under test.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::super::options::{PublishOptions, Target};
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::progress::{Goal, Progress};
use super::{Counters, Pacing, Traffic};

/// A phase is abandoned if no message arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// How long the warm-up and the measurement last.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    pub warm_up: Duration,
    pub duration: Duration,
    /// If set, the measurement ends after this many messages and `duration` is ignored.
    pub messages: Option<u64>,
}

/// The counters and CPU times at one instant.
#[derive(Clone, Debug)]
struct Snapshot {
    time: Instant,
    counters: Counters,
    /// `None` if the broker's processes are not known.
    broker_cpu_s: Option<f64>,
    generator_cpu_s: f64,
}

/// Totals over the measured interval, which excludes the warm-up.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    pub seconds: f64,
    pub published: u64,
    pub delivered: u64,
    pub broker_cpu_s: Option<f64>,
    pub generator_cpu_s: f64,
}

impl RunLimits {
    pub fn from_options(options: &PublishOptions) -> Self {
        Self {
            warm_up: options.warm_up_duration(),
            duration: options.duration(),
            messages: options.messages,
        }
    }
}

/// Warms up, measures, and then waits for the messages still in flight.
pub fn measure(
    pool: &mut ConnectionPool,
    traffic: &mut Traffic,
    target: &Target,
    limits: RunLimits,
) -> Result<Measurement> {
    // What the progress bar counts towards.
    let goal = match limits.messages {
        Some(messages) => Goal::Count(messages),
        None => Goal::Time(limits.warm_up + limits.duration),
    };
    let mut run = Run::new(pool, traffic, goal);
    let warm_up_start = Instant::now();
    run.publish(u64::MAX, |_| warm_up_start.elapsed() >= limits.warm_up)?;
    let start = Snapshot::capture(run.traffic, target)?;
    // Discard the latencies recorded during the warm-up.
    run.traffic.latency.clear();
    let max_messages = limits.messages.unwrap_or(u64::MAX);
    let published_before = start.counters.published;
    run.publish(max_messages, |counters| match limits.messages {
        Some(messages) => counters.published - published_before >= messages,
        None => start.time.elapsed() >= limits.duration,
    })?;
    // With a message count, the measurement includes delivering them all. With a duration, it ends
    // on time.
    if limits.messages.is_some() {
        run.drain()?;
    }
    let end = Snapshot::capture(run.traffic, target)?;
    run.drain()?;
    Ok(end.since(&start))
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
            Pacing::FixedRate {
                busy_poll: true, ..
            } => Duration::ZERO,
            Pacing::FixedRate {
                busy_poll: false, ..
            } => Duration::from_millis(1),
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

impl Snapshot {
    fn capture(traffic: &Traffic, target: &Target) -> Result<Self> {
        Ok(Self {
            time: Instant::now(),
            counters: traffic.counters.clone(),
            broker_cpu_s: target
                .broker_processes()
                .map(ProcessSet::cpu_s)
                .transpose()?,
            generator_cpu_s: ProcessSet::current().cpu_s()?,
        })
    }

    fn since(&self, start: &Self) -> Measurement {
        let broker_cpu = self.broker_cpu_s.zip(start.broker_cpu_s);
        Measurement {
            seconds: self.time.duration_since(start.time).as_secs_f64(),
            published: self.counters.published - start.counters.published,
            delivered: self.counters.delivered - start.counters.delivered,
            broker_cpu_s: broker_cpu.map(|(end, start)| end - start),
            generator_cpu_s: self.generator_cpu_s - start.generator_cpu_s,
        }
    }
}

impl Measurement {
    /// Returns the broker's CPU seconds per million delivered messages, if its CPU time was
    /// measured.
    pub fn broker_cpu_s_per_million(&self) -> Option<f64> {
        let per_message = self.broker_cpu_s? / self.delivered as f64;
        Some(per_message * 1e6)
    }
}
