//! Reads CPU steal time from `/proc/stat`: time in which a virtual CPU was runnable but the
//! hypervisor ran something else. High steal makes a benchmark run unreliable.

use std::fs;

use anyhow::{Context, Result};

/// Cumulative time of one or more CPUs, in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CpuTime {
    total: u64,
    /// The part of `total` that the hypervisor stole.
    steal: u64,
}

impl CpuTime {
    /// Returns the summed times of `cpus` since boot.
    pub(super) fn for_cpus(cpus: [usize; 2]) -> Result<Self> {
        let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
        let mut sum = Self::default();
        for cpu in cpus {
            let time = Self::parse(&stat, cpu);
            let time = time.with_context(|| format!("/proc/stat has no entry for CPU {cpu}"))?;
            sum.total += time.total;
            sum.steal += time.steal;
        }
        Ok(sum)
    }

    fn parse(stat: &str, cpu: usize) -> Option<Self> {
        let name = format!("cpu{cpu}");
        let mut lines = stat.lines().map(str::split_whitespace);
        let fields = lines.find_map(|mut fields| (fields.next()? == name).then_some(fields))?;
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal. The guest
        // columns that follow are already included in user and nice.
        let ticks: Vec<u64> = fields
            .take(8)
            .map_while(|field| field.parse().ok())
            .collect();
        let steal = *ticks.get(7)?;
        Some(Self {
            total: ticks.iter().sum(),
            steal,
        })
    }

    /// Returns the fraction of CPU time that was stolen since `before`.
    pub(super) fn steal_fraction_since(self, before: Self) -> f64 {
        let total = self.total.saturating_sub(before.total);
        let steal = self.steal.saturating_sub(before.steal);
        steal as f64 / total.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str = "cpu  9 9 9 9 9 9 9 9 9 9\n\
                        cpu1 1 2 3 4 5 6 7 8 9 10\n\
                        cpu10 10 0 0 70 0 0 0 20 0 0\n\
                        cpu2 1 2 3\n\
                        intr 1\n";

    #[test]
    fn parses_line_of_requested_cpu() {
        let time = |total, steal| Some(CpuTime { total, steal });
        assert_eq!(CpuTime::parse(STAT, 1), time(36, 8));
        assert_eq!(CpuTime::parse(STAT, 10), time(100, 20));
        assert_eq!(CpuTime::parse(STAT, 2), None);
        assert_eq!(CpuTime::parse(STAT, 3), None);
    }

    #[test]
    fn steal_fraction_covers_only_the_interval() {
        let time = |total, steal| CpuTime { total, steal };
        assert_eq!(time(300, 50).steal_fraction_since(time(100, 40)), 0.05);
        assert_eq!(time(100, 40).steal_fraction_since(time(100, 40)), 0.0);
    }
}
