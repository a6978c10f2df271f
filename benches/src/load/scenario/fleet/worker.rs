//! A child process of the `fleet` scenario, which runs each phase when its parent says so.

use std::io::{self, Write};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::Fleet;
use super::clients::Clients;
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::schedule::Schedule;

const POLL_TIMEOUT: Duration = Duration::from_millis(10);
const TRAFFIC_POLL_TIMEOUT: Duration = Duration::from_millis(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

struct Worker {
    index: usize,
    pool: ConnectionPool,
    clients: Clients,
    /// Yields one item for each line on stdin.
    phase_starts: Receiver<()>,
    stall_timeout: Duration,
}

/// Returns only on failure. Otherwise, the process exits when its stdin closes.
pub(super) fn run(options: &Fleet, target: &Target, index: usize) -> Result<!> {
    let share = options.share(index);
    let clients = Clients::new(options, target, share.clone())?;
    raise_fd_limit(clients.max_connections())?;
    let mut worker = Worker {
        index,
        pool: ConnectionPool::new(target.address()?, target.version())?,
        clients,
        phase_starts: watch_stdin(),
        stall_timeout: Duration::from_secs(2 * u64::from(options.timeout)),
    };

    worker.wait_for_parent()?;
    if !options.no_create {
        worker.clients.create_sessions();
        worker.complete("sessions to create", Clients::visits_left)?;
    }
    worker.reply("")?;

    worker.clients.connect_residents();
    worker.complete("clients to connect", Clients::residents_offline)?;
    worker.reply("")?;

    let duration = (!options.until_stdin_closes).then_some(options.duration());
    worker.publish(share.rate as u32, duration)?;
    let acknowledged = worker.clients.ledger.acknowledged();
    worker.reply(&acknowledged.to_string())?;

    // A stall from here on shows in the totals, as lost or unacknowledged messages.
    worker.wait_for("messages to acknowledge", |clients| {
        clients.ledger.unacknowledged()
    })?;
    worker.clients.collect_offline_messages();
    worker.wait_for("offline devices to drain", Clients::visits_left)?;
    worker.wait_for("messages to receive", |clients| {
        clients.ledger.undelivered()
    })?;
    let totals = worker.clients.ledger.finish().to_json()?;
    // Stay connected, because a mass disconnect would slow down the other workers' drain.
    worker.reply(&totals)?;
    bail!("the parent process started an unknown phase")
}

impl Worker {
    /// Reports the end of a phase, and returns when the next one starts.
    fn reply(&mut self, line: &str) -> Result<()> {
        writeln!(io::stdout(), "{line}")?;
        self.wait_for_parent()
    }

    fn wait_for_parent(&mut self) -> Result<()> {
        while self.phase_starts.try_recv().is_err() {
            self.clients.turn(&mut self.pool, POLL_TIMEOUT)?;
        }
        Ok(())
    }

    /// Like `wait_for`, but a stall is an error.
    fn complete(&mut self, what: &str, remaining: fn(&Clients) -> usize) -> Result<()> {
        let left = self.wait_for(what, remaining)?;
        ensure!(
            left == 0,
            "worker {}: no progress with {left} {what}; connections ended because of {:?}",
            self.index,
            self.clients.ledger.totals.close_causes
        );
        Ok(())
    }

    /// Serves the connections until `remaining` is zero or stops falling, and returns its value.
    fn wait_for(&mut self, what: &str, remaining: fn(&Clients) -> usize) -> Result<usize> {
        let mut lowest = usize::MAX;
        let mut last_progress = Instant::now();
        let mut last_log = Instant::now();
        loop {
            let left = remaining(&self.clients);
            if left < lowest {
                lowest = left;
                last_progress = Instant::now();
            }
            if left == 0 || last_progress.elapsed() > self.stall_timeout {
                return Ok(left);
            }
            if last_log.elapsed() > LOG_INTERVAL {
                last_log = Instant::now();
                // One write, so that the lines of different workers do not interleave.
                let line = format!("worker {}: {left} {what}\n", self.index);
                io::stderr().write_all(line.as_bytes())?;
            }
            self.clients.turn(&mut self.pool, POLL_TIMEOUT)?;
        }
    }

    /// Without a duration, publishes until the next line from the parent.
    fn publish(&mut self, rate: u32, duration: Option<Duration>) -> Result<()> {
        let mut now_ns = self.pool.now_ns();
        let end_ns = duration.map_or(u64::MAX, |duration| now_ns + duration.as_nanos() as u64);
        let mut schedule = Schedule::new(now_ns, rate);
        while now_ns < end_ns && self.phase_starts.try_recv().is_err() {
            now_ns = self.pool.now_ns();
            while let Some((index, intended_ns)) = schedule.pop_due(now_ns.min(end_ns - 1)) {
                self.clients.queue_command(index as usize, intended_ns);
            }
            self.clients.turn(&mut self.pool, TRAFFIC_POLL_TIMEOUT)?;
        }
        Ok(())
    }
}

/// Starts a thread that ends this process when stdin closes, which also happens if the parent dies.
fn watch_stdin() -> Receiver<()> {
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        for _ in io::stdin().lines().map_while(Result::ok) {
            // The receiver is gone only if the process is already exiting.
            let _ = sender.send(());
        }
        std::process::exit(0);
    });
    receiver
}
