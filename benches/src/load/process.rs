//! Finds and kills processes, and reads their CPU time, memory usage and disk writes from `/proc`.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity};

/// Processes whose resource usage is summed: the load generator itself, or all nodes of the broker.
#[derive(Clone, Debug)]
pub struct ProcessSet {
    pids: Vec<u32>,
}

impl ProcessSet {
    pub const fn new(pids: Vec<u32>) -> Self {
        Self { pids }
    }

    pub fn current() -> Self {
        Self::new(vec![std::process::id()])
    }

    /// Returns the user plus system CPU time of all threads, in seconds.
    pub fn cpu_s(&self) -> Result<f64> {
        let ticks = self.sum("stat", "CPU times", parse_cpu_ticks)?;
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        self.sum("status", "VmRSS", parse_resident_bytes)
    }

    /// Returns the bytes written to storage so far, including those still in the page cache.
    pub fn written_bytes(&self) -> Result<u64> {
        self.sum("io", "write_bytes", parse_written_bytes)
    }

    fn sum(&self, file: &str, field: &str, parse: fn(&str) -> Option<u64>) -> Result<u64> {
        let mut sum = 0;
        for pid in &self.pids {
            let path = format!("/proc/{pid}/{file}");
            let text = fs::read_to_string(&path).with_context(|| {
                format!("cannot read {path}: check that process {pid} runs on this machine")
            })?;
            sum += parse(&text).with_context(|| format!("no {field} in /proc/PID/{file}"))?;
        }
        Ok(sum)
    }
}

/// Returns the IDs of the direct children of process `parent`.
pub fn child_pids(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        parse_field(&status, "PPid:") == Some(u64::from(parent))
    })
    .collect()
}

/// Sends SIGKILL.
pub fn kill(pid: u32) -> Result<()> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let process = process.with_context(|| format!("{pid} is not a process ID"))?;
    kill_process(process, Signal::KILL).with_context(|| format!("cannot kill process {pid}"))
}

/// Measures how busy the CPUs are on which a process may run, whichever processes use them.
#[derive(Debug)]
pub struct CpuMeter {
    cpus: CpuSet,
    start: CpuTicks,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuMeter {
    /// Returns `None` if the set is empty, or its first process has exited.
    pub fn start(processes: &ProcessSet) -> Option<Self> {
        let pid = i32::try_from(*processes.pids.first()?).ok()?;
        let cpus = sched_getaffinity(Some(Pid::from_raw(pid)?)).ok()?;
        let start = read_cpu_ticks(&cpus)?;
        Some(Self { cpus, start })
    }

    /// Returns the share of the time in which the CPUs were not idle.
    pub fn stop(self) -> Option<f64> {
        let end = read_cpu_ticks(&self.cpus)?;
        let idle = end.idle.saturating_sub(self.start.idle);
        let total = end.total.saturating_sub(self.start.total);
        (total > 0).then(|| 1.0 - idle as f64 / total as f64)
    }
}

fn read_cpu_ticks(cpus: &CpuSet) -> Option<CpuTicks> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let is_selected = |cpu| cpu < CpuSet::MAX_CPU && cpus.is_set(cpu);
    Some(sum_cpu_ticks(&stat, is_selected))
}

fn sum_cpu_ticks(stat: &str, is_selected: impl Fn(usize) -> bool) -> CpuTicks {
    let mut sum = CpuTicks::default();
    for line in stat.lines() {
        let mut fields = line.split_whitespace();
        let cpu = fields
            .next()
            .and_then(|name| name.strip_prefix("cpu")?.parse().ok());
        if !cpu.is_some_and(&is_selected) {
            continue;
        }
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal.
        for (index, field) in fields.take(8).enumerate() {
            let ticks = field.parse().unwrap_or(0);
            sum.total += ticks;
            if matches!(index, 3 | 4) {
                sum.idle += ticks;
            }
        }
    }
    sum
}

/// Measures what this process and the broker use between `start` and `stop`.
#[derive(Debug)]
pub struct Meter {
    generator_cpu_s: f64,
    broker_cpu_s: Option<f64>,
    broker_memory: Option<u64>,
    broker_written_bytes: Option<u64>,
    broker_cpus: Option<CpuMeter>,
    broker: Option<ProcessSet>,
    start: Instant,
}

/// The broker's figures are `None` unless `--broker-pid` was given.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub seconds: f64,
    pub generator_cpu_s: f64,
    pub broker_cpu_s: Option<f64>,
    /// See [`CpuMeter::stop`].
    pub busy_share: Option<f64>,
    /// Resident bytes before and after. Also `None` if the broker has crashed, which the scenario
    /// reports through its closed connections.
    pub broker_memory: Option<(u64, u64)>,
    /// Also `None` if the broker belongs to another user.
    pub broker_written_bytes: Option<u64>,
}

impl Meter {
    pub fn start(broker: Option<ProcessSet>) -> Result<Self> {
        Ok(Self {
            generator_cpu_s: ProcessSet::current().cpu_s()?,
            broker_cpu_s: broker.as_ref().map(ProcessSet::cpu_s).transpose()?,
            broker_memory: broker.as_ref().and_then(|set| set.resident_bytes().ok()),
            broker_written_bytes: broker.as_ref().and_then(|set| set.written_bytes().ok()),
            broker_cpus: broker.as_ref().and_then(CpuMeter::start),
            broker,
            start: Instant::now(),
        })
    }

    pub fn stop(self) -> Result<Usage> {
        let seconds = self.start.elapsed().as_secs_f64();
        let end = Self::start(self.broker)?;
        let broker_cpu_s = self.broker_cpu_s.zip(end.broker_cpu_s);
        let written_bytes = self.broker_written_bytes.zip(end.broker_written_bytes);
        Ok(Usage {
            seconds,
            generator_cpu_s: end.generator_cpu_s - self.generator_cpu_s,
            broker_cpu_s: broker_cpu_s.map(|(before, after)| after - before),
            busy_share: self.broker_cpus.and_then(CpuMeter::stop),
            broker_memory: self.broker_memory.zip(end.broker_memory),
            broker_written_bytes: written_bytes.map(|(before, after)| after.saturating_sub(before)),
        })
    }
}

impl Usage {
    pub fn broker_cpu_us_per(&self, count: u64) -> Option<f64> {
        Some(self.broker_cpu_s? / count as f64 * 1e6)
    }

    /// Returns the growth of the broker's memory, divided by `count`.
    pub fn broker_bytes_per(&self, count: u64) -> Option<f64> {
        let (before, after) = self.broker_memory?;
        Some(after.saturating_sub(before) as f64 / count as f64)
    }
}

pub fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    // Skip the second field, the process name, which may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    // `utime` and `stime` are the 12th and 13th of the remaining fields.
    let mut fields = fields.split_whitespace().skip(11);
    let mut next_ticks = || fields.next()?.parse::<u64>().ok();
    Some(next_ticks()? + next_ticks()?)
}

fn parse_resident_bytes(status: &str) -> Option<u64> {
    Some(parse_field(status, "VmRSS:")? * 1024)
}

fn parse_written_bytes(io: &str) -> Option<u64> {
    parse_field(io, "write_bytes:")
}

fn parse_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ticks_of_the_selected_cpus_count() {
        let stat = "cpu 9 9 9 9\ncpu0 1 0 2 30 4 0 0 3 7\ncpu1 50 0 0 0 0 0 0 0 0\nintr 5";
        let ticks = sum_cpu_ticks(stat, |cpu| cpu == 0);
        assert_eq!((ticks.idle, ticks.total), (34, 40));
    }

    #[test]
    fn parses_proc_files() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 9 0 0 0 120 34 5 6 20 0 1 0 8\n";
        assert_eq!(parse_cpu_ticks(stat), Some(154));
        assert_eq!(parse_cpu_ticks("7 (a) S 1"), None);
        assert_eq!(
            parse_resident_bytes("VmHWM: 9 kB\nVmRSS:\t  12 kB\n"),
            Some(12_288)
        );
        let io = "wchar: 9\nread_bytes: 0\nwrite_bytes: 4096\ncancelled_write_bytes: 1\n";
        assert_eq!(parse_written_bytes(io), Some(4_096));
    }

    #[test]
    fn finds_and_kills_child() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let is_found = child_pids(std::process::id()).contains(&child.id());
        let killed = kill(child.id());
        let status = child.wait().unwrap();
        assert!(is_found && killed.is_ok() && !status.success());
        assert!(kill(0).is_err());
    }

    #[test]
    fn reads_usage_of_current_process() {
        let before = ProcessSet::current().cpu_s().unwrap();
        let mut busy_work = 1_u64;
        while ProcessSet::current().cpu_s().unwrap() <= before {
            busy_work = std::hint::black_box(busy_work.wrapping_mul(3));
        }
        assert!(ProcessSet::current().resident_bytes().unwrap() > 100_000);
        assert!(ProcessSet::new(vec![u32::MAX]).cpu_s().is_err());
    }
}
