//! Runs the phases, checks the counts after each, and reports their costs.

use std::io::{self, Write};
use std::mem::{self, ManuallyDrop};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::runtime::Builder;

use super::fleet::{Fleet, SILENT_DEVICES};
use super::meter::Sample;
use super::node::Node;
use super::options::Options;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
const COMMAND_INTERVAL: Duration = Duration::from_millis(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A phase fails if it completes nothing for this long and two keep-alive periods.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Leaves the node running, so the process must exit afterwards.
pub(crate) fn run(options: Options) -> Result<()> {
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(io::stderr)
        .init();
    let directory = tempfile::tempdir()?;
    let cpus = std::thread::available_parallelism()?.get();
    let runtime = Builder::new_multi_thread()
        .worker_threads(cpus.max(2))
        .enable_all()
        .build()?;
    let runtime = ManuallyDrop::new(runtime);
    // One more client for the backend.
    let start = Node::start(directory.path(), options.connections + 1, options.reactors);
    let node = runtime.block_on(Box::pin(start))?;
    let mut run = Run {
        node: &node,
        options,
        fleet: Fleet::start(&node, options)?,
        initial_bytes: Sample::take()?.resident_bytes,
    };
    run.connect().context("connect failed")?;
    run.traffic().context("traffic failed")?;
    if options.broadcast {
        run.broadcast().context("broadcast failed")?;
    }
    run.disconnect().context("disconnect failed")
}

struct Run<'a> {
    node: &'a Node,
    options: Options,
    fleet: Fleet<'a>,
    initial_bytes: u64,
}

/// How far a phase has got.
struct Status {
    /// The connects, messages or wills by which the phase's CPU time is divided.
    units: u64,
    is_complete: bool,
}

impl<'a> Run<'a> {
    fn connect(&mut self) -> Result<()> {
        let devices = self.options.connections;
        self.phase("connect", "device", |fleet| {
            fleet.connect_more()?;
            Ok(Status {
                units: u64::from(fleet.counts.subscribed),
                is_complete: fleet.counts.subscribed == devices,
            })
        })?;
        self.check_stored_sessions()
    }

    fn traffic(&mut self) -> Result<()> {
        let node = self.node;
        let period = self.options.keep_alive_period();
        let rate = f64::from(self.options.rate);
        let survivors = self.options.connections - SILENT_DEVICES;
        let pings_due = self.fleet.counts.pings + u64::from(survivors);
        let started_at = Instant::now();
        self.phase("traffic", "message", |fleet| {
            let elapsed = started_at.elapsed();
            if elapsed < period {
                fleet.publish_up_to((elapsed.as_secs_f64() * rate) as u64);
            }
            let counts = fleet.counts;
            let is_delivered = elapsed >= period && fleet.outstanding() == 0;
            let are_silent_gone = counts.timed_out == SILENT_DEVICES
                && counts.wills == SILENT_DEVICES
                && node.connections() == survivors as usize + 1;
            Ok(Status {
                units: counts.delivered,
                is_complete: is_delivered && are_silent_gone && counts.pings >= pings_due,
            })
        })
    }

    fn broadcast(&mut self) -> Result<()> {
        let survivors = self.options.connections - SILENT_DEVICES;
        self.fleet.broadcast();
        let published = self.fleet.counts.published;
        let started_at = Instant::now();
        self.phase("broadcast", "device", |fleet| {
            // Commands to single devices go on, and show how long a bystander waits.
            if fleet.counts.broadcasts < survivors {
                let commands = started_at.elapsed().div_duration_f64(COMMAND_INTERVAL);
                fleet.publish_up_to(published + commands as u64);
            }
            Ok(Status {
                units: u64::from(fleet.counts.broadcasts),
                is_complete: fleet.counts.broadcasts == survivors && fleet.outstanding() == 0,
            })
        })
    }

    fn disconnect(&mut self) -> Result<()> {
        let node = self.node;
        let devices = self.options.connections;
        let mut has_dropped = false;
        self.phase("disconnect", "will", |fleet| {
            if !mem::replace(&mut has_dropped, true) {
                fleet.drop_devices();
            }
            // Only the backend remains.
            let are_gone = fleet.counts.wills == devices && node.connections() == 1;
            Ok(Status {
                units: u64::from(fleet.counts.wills - SILENT_DEVICES),
                is_complete: are_gone && !node.has_stored_wills()?,
            })
        })?;
        self.check_stored_sessions()
    }

    fn check_stored_sessions(&self) -> Result<()> {
        let expected = if self.options.clean {
            0
        } else {
            self.options.connections as usize
        };
        let stored = self.node.stored_sessions()?;
        ensure!(
            stored == expected,
            "the core has {stored} sessions instead of {expected}"
        );
        Ok(())
    }

    /// Serves the clients and calls `step` until the phase is complete. Then reports on it.
    fn phase(
        &mut self,
        name: &str,
        unit: &str,
        step: impl FnMut(&mut Fleet<'a>) -> Result<Status>,
    ) -> Result<()> {
        let before = Sample::take()?;
        let pings_before = self.fleet.counts.pings;
        let started_at = Instant::now();
        let units = self.drive(name, unit, step)?;
        let seconds = started_at.elapsed().as_secs_f64();
        let after = Sample::take()?;

        let mut out = io::stdout().lock();
        let rate = units as f64 / seconds;
        let pings = self.fleet.counts.pings - pings_before;
        writeln!(
            out,
            "{name}: {units} {unit}s in {seconds:.1} s ({rate:.0}/s), and {pings} pings"
        )?;
        let per_unit = |cpu_s: f64| cpu_s * 1e6 / units.max(1) as f64;
        writeln!(
            out,
            "  CPU per {unit}: reactors {:.1} µs, core {:.1} µs, clients {:.1} µs",
            per_unit(after.reactors_s - before.reactors_s),
            per_unit(after.core_s - before.core_s),
            per_unit(after.clients_s - before.clients_s),
        )?;
        let growth = after.resident_bytes.saturating_sub(self.initial_bytes);
        writeln!(
            out,
            "  RSS: {} MiB, {} B per device for the broker and the core",
            after.resident_bytes >> 20,
            growth / u64::from(self.options.connections),
        )?;
        writeln!(
            out,
            "  worst probe: {} ms, longest turn: {} ms, worst delivery: {} ms",
            self.fleet.take_worst_probe().as_millis(),
            self.node.take_longest_turn().as_millis(),
            self.fleet.take_worst_delivery().as_millis(),
        )?;
        Ok(())
    }

    /// Returns the number of completed units.
    fn drive(
        &mut self,
        name: &str,
        unit: &str,
        mut step: impl FnMut(&mut Fleet<'a>) -> Result<Status>,
    ) -> Result<u64> {
        let stall_timeout = STALL_TIMEOUT + 2 * self.options.keep_alive_period();
        let mut units = 0;
        let mut advanced_at = Instant::now();
        let mut printed_at = Instant::now();
        loop {
            self.fleet.poll()?;
            let status = step(&mut self.fleet)?;
            self.node.wake()?;
            if status.is_complete {
                return Ok(status.units);
            }
            if status.units > units {
                units = status.units;
                advanced_at = Instant::now();
            }
            let connections = self.node.connections();
            let is_stalled = advanced_at.elapsed() >= stall_timeout;
            ensure!(
                !is_stalled,
                "stalled with {connections} connections, {:?} and drops {:?}",
                self.fleet.counts,
                self.node.admin.metrics().dropped(),
            );
            if printed_at.elapsed() >= PROGRESS_INTERVAL {
                printed_at = Instant::now();
                let mebibytes = Sample::take()?.resident_bytes >> 20;
                writeln!(
                    io::stderr(),
                    "[{name}] {units} {unit}s, {connections} connections, {mebibytes} MiB"
                )?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
