//! Times the steps of a phase, apart from the work of generating their input.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_benches::load::process::ProcessSet;
use quorate_model::workers::{Task, Workers};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Phase {
    name: &'static str,
    busy: Duration,
    /// The part of `busy` that more threads could shorten.
    parallel: Duration,
    longest_step: Duration,
    next_progress: Instant,
}

struct TimedWorkers<'a> {
    workers: &'a dyn Workers,
    elapsed: Cell<Duration>,
}

impl Workers for TimedWorkers<'_> {
    fn count(&self) -> usize {
        self.workers.count()
    }

    fn run(&self, tasks: Vec<Task<'_>>) {
        let started_at = Instant::now();
        self.workers.run(tasks);
        self.elapsed.set(self.elapsed.get() + started_at.elapsed());
    }
}

impl Phase {
    pub(crate) fn start(name: &'static str) -> Self {
        Self {
            name,
            busy: Duration::ZERO,
            parallel: Duration::ZERO,
            longest_step: Duration::ZERO,
            next_progress: Instant::now() + PROGRESS_INTERVAL,
        }
    }

    pub(crate) fn step<T>(&mut self, step: impl FnOnce() -> T) -> T {
        let started_at = Instant::now();
        let result = step();
        let elapsed = started_at.elapsed();
        self.busy += elapsed;
        self.longest_step = self.longest_step.max(elapsed);
        result
    }

    /// Like `step`, for one that passes tasks to `workers`.
    pub(crate) fn step_on<T>(
        &mut self,
        workers: &dyn Workers,
        step: impl FnOnce(&dyn Workers) -> T,
    ) -> T {
        let timed = TimedWorkers {
            workers,
            elapsed: Cell::default(),
        };
        let result = self.step(|| step(&timed));
        self.parallel += timed.elapsed.get();
        result
    }

    pub(crate) fn progress(&mut self, done: u32, total: u32) {
        if Instant::now() >= self.next_progress {
            self.next_progress = Instant::now() + PROGRESS_INTERVAL;
            eprintln!("{}: {done} of {total}", self.name);
        }
    }

    pub(crate) fn finish(self, count: u32) {
        let each_us = self.busy.as_secs_f64() * 1e6 / f64::from(count);
        let serial_us = each_us - self.parallel.as_secs_f64() * 1e6 / f64::from(count);
        println!(
            "{:<34}{count:>10} x {each_us:>9.2} µs = {:>8.1?}, longest step {:.1?}, \
             serial {serial_us:.2} µs",
            self.name, self.busy, self.longest_step
        );
    }
}

pub(crate) fn resident_bytes() -> Result<u64> {
    ProcessSet::current().resident_bytes()
}

pub(crate) fn print_size(name: &str, bytes: u64, sessions: u32) {
    let each = bytes as f64 / f64::from(sessions);
    let megabytes = bytes / 1_000_000;
    println!("{name:<34}{sessions:>10} x {each:>9.1} B  = {megabytes:>5} MB");
}
