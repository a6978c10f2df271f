//! The disk and clock of one node, with optional fault injection.
//!
//! Clock skew and disk errors come from shim libraries loaded with `LD_PRELOAD`. Power loss needs a
//! loop device. Both are optional and must be set up before the node starts.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use quorate_faults::{FaultyDisk, LoopDisk, SkewedClock, preload};

pub(crate) struct Machine {
    /// Holds the shims' files and the loop device's image.
    scratch_dir: PathBuf,
    data_dir: PathBuf,
    clock: Option<SkewedClock>,
    disk: Option<FaultyDisk>,
    /// Backs the data directory when power loss can be simulated.
    loop_disk: Option<LoopDisk>,
    /// Whether a disk fault that can make the node exit is active.
    pub(crate) is_disk_failing: bool,
    /// Whether `is_disk_failing` has been true at any time since the node last started. If so, the
    /// node was right to exit, and its exit is not reported as a crash.
    pub(super) had_disk_failure: bool,
}

impl Machine {
    pub(super) const fn new(scratch_dir: PathBuf, data_dir: PathBuf) -> Self {
        Self {
            scratch_dir,
            data_dir,
            clock: None,
            disk: None,
            loop_disk: None,
            is_disk_failing: false,
            had_disk_failure: false,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        match &self.loop_disk {
            Some(loop_disk) => loop_disk.mount_point().join("data"),
            None => self.data_dir.clone(),
        }
    }

    pub(super) fn install_clock_shim(&mut self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.scratch_dir)?;
        let clock = SkewedClock::new(&self.scratch_dir);
        self.clock = Some(clock.context("cannot set up the clock shim")?);
        Ok(())
    }

    pub(super) fn install_disk_shim(&mut self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.scratch_dir)?;
        let disk = FaultyDisk::new(&self.scratch_dir);
        self.disk = Some(disk.context("cannot set up the disk shim")?);
        Ok(())
    }

    pub(super) fn mount_loop_disk(&mut self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.scratch_dir)?;
        let disk = LoopDisk::new_in(&self.scratch_dir);
        self.loop_disk = Some(disk.context("cannot mount a loop device")?);
        Ok(())
    }

    /// Environment variables that load the installed shims into the node process.
    pub(super) fn environment(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = Vec::new();
        let mut libraries = Vec::new();
        if let Some(clock) = &self.clock {
            let (name, value) = clock.environment();
            variables.push((name, value.into()));
            libraries.push(clock.library());
        }
        if let Some(disk) = &self.disk {
            let data_dir = self.data_dir();
            let pairs = disk.environment(&data_dir);
            variables.extend(pairs.map(|(name, value)| (name, value.into())));
            libraries.push(disk.library());
        }
        if !libraries.is_empty() {
            variables.push(("LD_PRELOAD", preload(&libraries)));
        }
        variables
    }

    pub(crate) fn set_clock_offset(&self, offset_ms: i64) -> anyhow::Result<()> {
        let clock = self.clock.as_ref().context("the node has no clock shim")?;
        Ok(clock.set_offset(offset_ms)?)
    }

    pub(crate) fn delay_disk_syncs(&mut self, ms: u64) -> anyhow::Result<()> {
        self.set_disk_fault(&format!("slow {ms}"), false)
    }

    pub(crate) fn fail_disk_writes(&mut self) -> anyhow::Result<()> {
        self.set_disk_fault("eio", true)
    }

    pub(crate) fn clear_disk_fault(&mut self) -> anyhow::Result<()> {
        self.set_disk_fault("none", false)
    }

    /// Sets the fault that the disk shim injects, such as `eio` (writes and syncs fail), `slow 50`
    /// (syncs take 50 ms longer) or `none`. `is_fatal` says whether the fault can make the node
    /// exit.
    fn set_disk_fault(&mut self, fault: &str, is_fatal: bool) -> anyhow::Result<()> {
        self.is_disk_failing = is_fatal;
        self.had_disk_failure |= is_fatal;
        let disk = self.disk.as_ref().context("the node has no disk shim")?;
        Ok(disk.set_fault(fault)?)
    }

    /// Makes the disk full, or ends that fault. With a loop device, a file really uses up the free
    /// space. Without one, the disk shim makes writes fail with `ENOSPC`.
    pub(crate) fn set_disk_full(&mut self, is_full: bool) -> anyhow::Result<()> {
        self.is_disk_failing = is_full;
        self.had_disk_failure |= is_full;
        match (&self.loop_disk, is_full) {
            (Some(loop_disk), true) => Ok(loop_disk.fill()?),
            (Some(loop_disk), false) => Ok(loop_disk.free_space()?),
            (None, true) => self.set_disk_fault("enospc", true),
            (None, false) => self.clear_disk_fault(),
        }
    }

    /// Number of writes and syncs that the disk shim's faults have affected so far.
    pub(crate) fn faulted_disk_calls(&self) -> u64 {
        self.disk.as_ref().map_or(0, FaultyDisk::injected_count)
    }

    /// Stops all further writes from reaching the disk. Call this before killing the node.
    pub(crate) fn cut_power(&self) -> anyhow::Result<()> {
        let disk = self.loop_disk.as_ref();
        Ok(disk.context("the node has no loop device")?.cut_power()?)
    }

    pub(crate) fn restore_power(&mut self) -> anyhow::Result<()> {
        let disk = self.loop_disk.as_mut();
        Ok(disk.context("the node has no loop device")?.remount()?)
    }

    pub(crate) fn remove_data(&self) -> anyhow::Result<()> {
        let data_dir = self.data_dir();
        fs::remove_dir_all(&data_dir)
            .with_context(|| format!("cannot remove {}", data_dir.display()))
    }
}
