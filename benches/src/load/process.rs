//! Reads the CPU time, memory usage and disk writes of processes from `/proc`.

use std::fs;

use anyhow::{Context, Result};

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
    pub fn cpu_s(self) -> Result<f64> {
        let mut ticks = 0;
        for pid in self.pids {
            let text = read_proc_file(pid, "stat")?;
            ticks += parse_cpu_ticks(&text).context("no CPU times in /proc/PID/stat")?;
        }
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Returns the resident set size.
    pub fn resident_bytes(self) -> Result<u64> {
        let mut bytes = 0;
        for pid in self.pids {
            let text = read_proc_file(pid, "status")?;
            bytes += parse_resident_bytes(&text).context("no VmRSS in /proc/PID/status")?;
        }
        Ok(bytes)
    }

    /// Returns the bytes written to storage so far, including those still in the page cache.
    pub fn written_bytes(self) -> Result<u64> {
        let mut bytes = 0;
        for pid in self.pids {
            let text = read_proc_file(pid, "io")?;
            bytes += parse_written_bytes(&text).context("no write_bytes in /proc/PID/io")?;
        }
        Ok(bytes)
    }
}

fn read_proc_file(pid: u32, file: &str) -> Result<String> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).with_context(|| {
        format!("cannot read {path}: check that process {pid} runs on this machine")
    })
}

fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    // Skip the second field, the process name, which may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    // `utime` and `stime` are the 12th and 13th of the remaining fields.
    let mut fields = fields.split_whitespace().skip(11);
    let mut next_ticks = || fields.next()?.parse::<u64>().ok();
    Some(next_ticks()? + next_ticks()?)
}

fn parse_resident_bytes(status: &str) -> Option<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

fn parse_written_bytes(io: &str) -> Option<u64> {
    let line = io
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes:"))?;
    line.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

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
