//! The `fleet` scenario: millions of persistent sessions, some of them connected, that receive
//! commands while broker processes are killed.
//!
//! One process cannot hold enough sockets, so this one only coordinates: it starts copies of itself
//! as workers, each with its own `Share` of the devices. For each phase (create, connect, traffic,
//! drain), it writes a line to every worker's stdin and reads one from its stdout.
//!
//! - `worker`: runs the phases in a child process.
//! - `clients`: a worker's connections, which reconnect and retransmit.
//! - `topics`: the devices' topics and filters.
//! - `ledger`: what became of each message, and the totals that the workers report.

mod clients;
mod ledger;
mod topics;
mod worker;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::ledger::Totals;
use self::topics::Topics;
use crate::load::options::{Protocol, PublishOptions, Target};
use crate::load::process::{CpuMeter, ProcessSet, kill};
use crate::load::report::Report;

/// Leaves room for `--at-once` more under a limit of 20,000 open files.
const MAX_CONNECTED_PER_WORKER: usize = 15_000;
/// A worker's index is one byte of its source addresses.
const MAX_WORKERS: usize = 256;
/// Device IDs have eight digits.
const MAX_SESSIONS: usize = 100_000_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Create persistent sessions, keep some connected, and send them commands while nodes are killed
///
/// Always uses MQTT 5. The sessions expire after a week. Clients reconnect to another port, and
/// publishers retransmit, so closed connections and duplicates are not errors.
#[derive(Args, Clone, Debug)]
pub struct Fleet {
    /// Number of persistent sessions
    #[arg(long, default_value_t = 2_000_000, value_name = "COUNT")]
    sessions: usize,
    /// Number of sessions that stay connected, at most --sessions
    #[arg(long, default_value_t = 50_000, value_name = "COUNT")]
    connected: usize,
    #[command(flatten)]
    topics: Topics,
    /// Comma-separated MQTT ports of the nodes; with --publish-port, only devices use them
    /// [default: --port and --publish-port]
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    ports: Vec<u16>,
    /// Connect all devices to this one of the ports first, instead of spreading them
    #[arg(long, value_name = "PORT")]
    first_port: Option<u16>,
    /// Total QoS 1 commands per second
    #[arg(long, default_value_t = 2_000, value_name = "PER_SECOND")]
    rate: usize,
    /// Duration of the traffic
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Keep the traffic going until stdin closes
    #[arg(long, conflicts_with_all = ["seconds", "kills"])]
    until_stdin_closes: bool,
    /// Payload size; at least 16 bytes
    #[arg(long, default_value_t = 64, value_name = "BYTES")]
    payload: usize,
    /// Share of the commands that go to offline devices, if there are any
    #[arg(long, default_value_t = 10, value_name = "PERCENT")]
    offline_percent: usize,
    /// Send commands to all devices and their topics in turn, instead of at random
    #[arg(long, conflicts_with = "offline_percent")]
    in_turn: bool,
    /// Expect the broker to acknowledge the commands on this topic number, but not to deliver them
    #[arg(long, value_name = "NUMBER")]
    denied_topic: Option<usize>,
    /// Run this shell command once the devices are connected
    #[arg(long, value_name = "COMMAND")]
    before_traffic: Option<String>,
    /// Send SIGKILL to a process this many seconds into the traffic; may be repeated
    #[arg(long = "kill", value_name = "PID@SECONDS", value_parser = parse_kill)]
    kills: Vec<Kill>,
    /// Use the sessions that an earlier run created
    #[arg(long)]
    no_create: bool,
    /// Concurrent connection attempts per worker; overrides --concurrent
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    at_once: usize,
    /// Time to wait for a connection or for an offline device's messages; a phase is abandoned
    /// after twice this time without progress
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    timeout: u32,
    /// Number of worker processes, each with one publisher per port [default: one per 15,000
    /// connected devices]
    #[arg(long, value_name = "COUNT")]
    workers: Option<usize>,
    /// Run as the worker with this index
    #[arg(long, hide = true)]
    worker: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kill {
    pid: u32,
    after: Duration,
}

/// One worker's part of the load.
#[derive(Clone, Debug)]
struct Share {
    worker: usize,
    device_ids: Range<usize>,
    /// This many devices, from the start of `device_ids`, stay connected.
    connected: usize,
    rate: usize,
}

impl Fleet {
    pub fn run(&self, target: &Target) -> Result<Report> {
        self.validate()?;
        // MQTT 3.1.1 cannot ask for a session expiry.
        let target = Target {
            mqtt: Protocol::V5,
            ..target.clone()
        };
        match self.worker {
            Some(index) => worker::run(self, &target, index).map(|never| never),
            None => self.coordinate(&target),
        }
    }

    fn validate(&self) -> Result<()> {
        PublishOptions::with_payload(self.payload).validate()?;
        let workers = self.worker_count();
        ensure!(
            self.sessions <= MAX_SESSIONS,
            "--sessions must be at most {MAX_SESSIONS}"
        );
        ensure!(
            self.sessions.min(self.rate) >= workers.max(1),
            "--sessions and --rate must be at least 1 per worker"
        );
        ensure!(self.topics.count > 0, "--topics must be at least 1");
        ensure!(
            self.first_port
                .is_none_or(|port| self.ports.contains(&port)),
            "--first-port must be one of --ports"
        );
        ensure!(
            (1..=MAX_WORKERS).contains(&workers),
            "--workers must be between 1 and {MAX_WORKERS}"
        );
        ensure!(
            self.offline_percent <= 100,
            "--offline-percent must be at most 100"
        );
        ensure!(self.at_once > 0, "--at-once must be at least 1");
        ensure!(
            self.kills.iter().all(|kill| kill.after < self.duration()),
            "the time in --kill must be less than --seconds"
        );
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    fn connected_count(&self) -> usize {
        self.connected.min(self.sessions)
    }

    fn worker_count(&self) -> usize {
        let needed = self.connected_count().div_ceil(MAX_CONNECTED_PER_WORKER);
        self.workers.unwrap_or(needed.max(1))
    }

    fn device_ports(&self, target: &Target) -> Vec<u16> {
        let mut ports = self.ports.clone();
        if ports.is_empty() {
            ports.push(target.port);
            ports.extend(target.publish_port);
        }
        ports.sort_unstable();
        ports.dedup();
        ports
    }

    /// Returns the port of all publishers, unless they use the same ports as the devices.
    fn publisher_port(&self, target: &Target) -> Option<u16> {
        target.publish_port.filter(|_| !self.ports.is_empty())
    }

    fn share(&self, worker: usize) -> Share {
        let workers = self.worker_count();
        // The first workers take the remainder, so a smaller total never yields a larger part.
        let start =
            |total: usize, index: usize| total / workers * index + index.min(total % workers);
        let part = |total: usize| start(total, worker)..start(total, worker + 1);
        Share {
            worker,
            device_ids: part(self.sessions),
            connected: part(self.connected_count()).len(),
            rate: part(self.rate).len(),
        }
    }

    fn coordinate(&self, target: &Target) -> Result<Report> {
        let mut report = Report::for_target("fleet", target);
        report.add_count("sessions", "sessions", self.sessions as u64);
        report.add_count("connected", "connected", self.connected_count() as u64);
        report.add_count("workers", "worker processes", self.worker_count() as u64);
        // Fail on a wrong process ID now, not after the sessions have been created.
        let pids = self.kills.iter().map(|kill| kill.pid);
        ProcessSet::new(pids.chain(target.broker_pid.iter().copied()).collect()).cpu_s()?;
        let mut workers = Workers::spawn(self.worker_count())?;

        let (seconds, _) = workers.run_phase("create")?;
        let rate = (!self.no_create).then_some(self.sessions as f64 / seconds);
        report.add_optional("created_per_s", "sessions created per second", rate, 0);
        let (seconds, _) = workers.run_phase("connect")?;
        report.add_number("connect_s", "time to connect, s", seconds, 2);

        if let Some(command) = &self.before_traffic {
            run_shell_command(command)?;
        }
        workers.start_phase("traffic")?;
        let start = Instant::now();
        let cpu_s = self.watch_traffic(&target.broker_pid, &mut report);
        let duration = if self.until_stdin_closes {
            workers.start_phase("stop")?;
            start.elapsed()
        } else {
            self.duration()
        };
        let mut acknowledged = 0_u64;
        for line in workers.finish_phase()? {
            acknowledged += line.parse::<u64>().context("invalid reply from a worker")?;
        }
        let rate = acknowledged as f64 / duration.as_secs_f64();
        report.add_number("acknowledged_per_s", "acknowledged per second", rate, 0);
        add_broker_usage(&mut report, &target.broker_pid, &cpu_s, acknowledged);

        let (seconds, lines) = workers.run_phase("drain")?;
        report.add_number("drain_s", "drain time, s", seconds, 2);
        let mut totals = Totals::default();
        for line in lines {
            totals.merge_json(&line)?;
        }
        let mut ports = BTreeSet::from_iter(self.device_ports(target));
        ports.extend(self.publisher_port(target));
        totals.add_to_report(&mut report, &ports);
        Ok(report)
    }

    /// Carries out `--kill` until the traffic ends, and returns the CPU time that each of `pids`
    /// used meanwhile. A process that dies keeps its last sample.
    fn watch_traffic(&self, pids: &[u32], report: &mut Report) -> Vec<f64> {
        let sample = |pid: u32| ProcessSet::new(vec![pid]).cpu_s().ok();
        let before: Vec<_> = pids.iter().copied().map(sample).collect();
        let mut used = vec![0.0; pids.len()];
        let mut kills = self.kills.clone();
        let cpus = CpuMeter::start(&ProcessSet::new(pids.to_vec()));
        let start = Instant::now();
        let mut elapsed = Duration::ZERO;
        let stdin_reader = self
            .until_stdin_closes
            .then(|| std::thread::spawn(|| std::io::stdin().lines().map_while(Result::ok).count()));
        let has_ended = |elapsed: Duration| match &stdin_reader {
            Some(reader) => reader.is_finished(),
            None => elapsed >= self.duration(),
        };
        while !has_ended(elapsed) {
            std::thread::sleep(SAMPLE_INTERVAL);
            elapsed = start.elapsed();
            for (index, pid) in pids.iter().enumerate() {
                if let Some((before, now)) = before[index].zip(sample(*pid)) {
                    used[index] = now - before;
                }
            }
            for due in kills.extract_if(.., |kill| kill.after <= elapsed) {
                if let Err(error) = kill(due.pid) {
                    report.add_problem(format!("{error:#}"));
                }
            }
        }
        report.add_saturation(cpus.and_then(CpuMeter::stop));
        used
    }
}

/// Adds each process's CPU time during the traffic and its current memory, and their totals.
fn add_broker_usage(report: &mut Report, pids: &[u32], cpu_s: &[f64], messages: u64) {
    if pids.is_empty() {
        return;
    }
    let mut total_bytes = 0;
    for (pid, cpu_s) in pids.iter().zip(cpu_s) {
        let label = format!("process {pid}: CPU time, s");
        report.add_number(&format!("cpu_s_{pid}"), &label, *cpu_s, 2);
        // A killed process has no memory.
        let bytes = ProcessSet::new(vec![*pid]).resident_bytes().unwrap_or(0);
        let label = format!("process {pid}: memory, bytes");
        report.add_count(&format!("resident_bytes_{pid}"), &label, bytes);
        total_bytes += bytes;
    }
    report.add_count("broker_resident_bytes", "broker memory, bytes", total_bytes);
    let cpu_us = cpu_s.iter().sum::<f64>() * 1e6 / messages as f64;
    let label = "broker CPU time per message, µs";
    report.add_number("broker_cpu_us_per_message", label, cpu_us, 1);
}

fn run_shell_command(command: &str) -> Result<()> {
    let status = Command::new("sh")
        .args(["-c", command])
        // Stdout is reserved for the report.
        .stdout(std::io::stderr())
        .status()
        .context("cannot start a shell")?;
    ensure!(status.success(), "`{command}` failed: {status}");
    Ok(())
}

fn parse_kill(text: &str) -> Result<Kill> {
    let (pid, seconds) = text.split_once('@').context("expected PID@SECONDS")?;
    Ok(Kill {
        pid: pid.parse()?,
        after: Duration::try_from_secs_f64(seconds.parse()?)?,
    })
}

/// The worker processes. A worker exits when its stdin closes, so none outlives this process.
struct Workers {
    children: Vec<(Child, BufReader<ChildStdout>)>,
}

impl Workers {
    fn spawn(count: usize) -> Result<Self> {
        let program =
            std::env::current_exe().context("cannot determine the path of this program")?;
        let mut children = Vec::new();
        for index in 0..count {
            let mut child = Command::new(&program)
                .args(std::env::args_os().skip(1))
                .arg(format!("--worker={index}"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("cannot start a worker process")?;
            let stdout = child.stdout.take().context("the worker has no stdout")?;
            children.push((child, BufReader::new(stdout)));
        }
        Ok(Self { children })
    }

    /// Returns the duration of the phase in seconds, and the workers' replies.
    fn run_phase(&mut self, name: &str) -> Result<(f64, Vec<String>)> {
        let start = Instant::now();
        self.start_phase(name)?;
        let replies = self.finish_phase()?;
        Ok((start.elapsed().as_secs_f64(), replies))
    }

    fn start_phase(&mut self, name: &str) -> Result<()> {
        writeln!(std::io::stderr(), "phase: {name}")?;
        for (child, _) in &mut self.children {
            let stdin = child.stdin.as_mut().context("the worker has no stdin")?;
            writeln!(stdin, "{name}").context("a worker failed; see its error above")?;
        }
        Ok(())
    }

    fn finish_phase(&mut self) -> Result<Vec<String>> {
        let mut replies = Vec::new();
        for (_, stdout) in &mut self.children {
            let mut line = String::new();
            let bytes = stdout.read_line(&mut line)?;
            ensure!(bytes > 0, "a worker failed; see its error above");
            replies.push(line.trim_end().to_owned());
        }
        Ok(replies)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for (child, _) in &mut self.children {
            // `wait` first closes the child's stdin.
            let _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        fleet: Fleet,
    }

    #[test]
    fn shares_add_up_and_do_not_overlap() {
        let fleet = Arguments::parse_from(["fleet", "--sessions=50003", "--connected=50002"]).fleet;
        let mut next_id = 0;
        let mut connected = 0;
        let mut rate = 0;
        for worker in 0..fleet.worker_count() {
            let share = fleet.share(worker);
            assert_eq!(share.device_ids.start, next_id);
            assert!(share.connected <= share.device_ids.len().min(MAX_CONNECTED_PER_WORKER));
            next_id = share.device_ids.end;
            connected += share.connected;
            rate += share.rate;
        }
        assert_eq!((next_id, connected, rate), (50_003, 50_002, fleet.rate));
    }

    #[test]
    fn kill_needs_a_process_and_a_time() {
        let after = Duration::from_millis(1_500);
        assert_eq!(parse_kill("7@1.5").unwrap(), Kill { pid: 7, after });
        for text in ["7", "-7@1", "7@-1"] {
            assert!(parse_kill(text).is_err(), "{text}");
        }
    }
}
