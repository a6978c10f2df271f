//! Measures when the test machine is *starved*: it has no CPU to spare, the harness is not
//! scheduled, or the disk stalls. The checkers do not count that time towards their limits.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_checkers::history::{Event, NOISE_SAMPLE};
use rustix::param::clock_ticks_per_second;
use rustix::thread::sched_getaffinity;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::recorder::Recorder;

const SAMPLE: Duration = Duration::from_micros(NOISE_SAMPLE);
/// A sample that takes longer was held up by the scheduler, a CPU quota or the disk.
const SLOW_SAMPLE: Duration = Duration::from_micros(NOISE_SAMPLE * 3 / 2);
/// With fewer idle CPUs than this on average, threads queue for them.
const MIN_IDLE_CPUS: f64 = 0.25;

/// Records the starved periods until it is cancelled. `dir` must be on the nodes' disk.
pub(crate) async fn measure(dir: PathBuf, recorder: Recorder) -> anyhow::Result<()> {
    let probe = File::create(dir.join("disk-probe"))?;
    let mut start = Instant::now();
    let mut idle_before = idle_seconds()?;
    loop {
        sleep(SAMPLE).await;
        block_in_place(|| {
            probe.write_all_at(&[0], 0)?;
            probe.sync_data()
        })?;
        let idle = idle_seconds()?;
        let elapsed = start.elapsed();
        let idle_cpus = (idle - idle_before) / elapsed.as_secs_f64();
        if elapsed > SLOW_SAMPLE || idle_cpus < MIN_IDLE_CPUS {
            let duration = elapsed.as_micros() as u64;
            recorder.record(Event::Starved { duration });
        }
        start += elapsed;
        idle_before = idle;
    }
}

/// The total idle time of the CPUs that the harness and its nodes may use.
fn idle_seconds() -> anyhow::Result<f64> {
    let allowed = sched_getaffinity(None)?;
    let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    let cpus = stat.lines().filter_map(parse_idle_ticks);
    let ticks: u64 = cpus
        .filter(|(cpu, _)| allowed.is_set(*cpu))
        .map(|(_, ticks)| ticks)
        .sum();
    Ok(ticks as f64 / clock_ticks_per_second() as f64)
}

/// Parses `cpuN user nice system idle iowait ...` into `N` and the sum of the last two.
fn parse_idle_ticks(line: &str) -> Option<(usize, u64)> {
    let mut fields = line.split_whitespace();
    let cpu = fields.next()?.strip_prefix("cpu")?.parse().ok()?;
    let idle: u64 = fields.nth(3)?.parse().ok()?;
    let iowait: u64 = fields.next()?.parse().ok()?;
    Some((cpu, idle + iowait))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_single_cpus_count() {
        assert_eq!(parse_idle_ticks("cpu3 1 2 3 40 5 6 7"), Some((3, 45)));
        assert_eq!(parse_idle_ticks("cpu  1 2 3 40 5 6 7"), None);
        assert_eq!(parse_idle_ticks("ctxt 12"), None);
    }
}
