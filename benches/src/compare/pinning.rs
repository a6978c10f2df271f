//! CPU pinning for child processes, so that the broker and the load generator do not compete for a
//! CPU.

use std::process::{Child, Command};

use anyhow::{Context, Result};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Spawns `command`, pinned to `cpu` if one is given.
pub(super) fn spawn_pinned(command: &mut Command, cpu: Option<usize>) -> Result<Child> {
    let child = match cpu {
        Some(cpu) => with_cpu_affinity(cpu, || command.spawn())?,
        None => command.spawn(),
    };
    child.with_context(|| format!("cannot start {}", command.get_program().display()))
}

/// Pins this thread to `cpu`, calls `spawn`, and restores the thread's affinity. A process spawned
/// meanwhile inherits the affinity, so it is pinned from its first instruction.
fn with_cpu_affinity<T>(cpu: usize, spawn: impl FnOnce() -> T) -> Result<T> {
    let original = sched_getaffinity(None).context("cannot read the CPU affinity")?;
    let mut single_cpu = CpuSet::new();
    // `set` panics on a CPU number out of range. An empty set makes the next call fail instead.
    if cpu < CpuSet::MAX_CPU {
        single_cpu.set(cpu);
    }
    sched_setaffinity(None, &single_cpu)
        .with_context(|| format!("cannot pin to CPU {cpu}: check that it exists"))?;
    let result = spawn();
    sched_setaffinity(None, &original).context("cannot restore the CPU affinity")?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_to_one_cpu_and_restores_affinity() {
        let allowed = sched_getaffinity(None).unwrap();
        let cpu = (0..CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu));
        let cpu = cpu.unwrap();
        let pinned = with_cpu_affinity(cpu, || sched_getaffinity(None).unwrap()).unwrap();
        assert_eq!((pinned.count(), pinned.is_set(cpu)), (1, true));
        assert_eq!(sched_getaffinity(None).unwrap(), allowed);
        assert!(with_cpu_affinity(CpuSet::MAX_CPU, || ()).is_err());
    }
}
