//! A disk that fails when it is told to, for one process.

use std::io;
use std::path::{Path, PathBuf};

use crate::preload::compile;

/// Preloaded by a process, whose files below some directory it strikes.
#[derive(Debug)]
pub struct FaultyDisk {
    library: PathBuf,
    control: PathBuf,
}

impl FaultyDisk {
    /// All is well at first. What it needs is put into `directory`, which has to stay.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let disk = Self {
            library: compile(directory, "disk_fault", include_str!("shim/disk_fault.c"))?,
            control: directory.join("control"),
        };
        disk.set("none")?;
        Ok(disk)
    }

    pub fn library(&self) -> &Path {
        &self.library
    }

    /// What happens from now on, in the words of `shim/disk_fault.c`.
    pub fn set(&self, fault: &str) -> io::Result<()> {
        // Renamed, so that the process never reads half of it.
        let fresh = self.control.with_extension("new");
        std::fs::write(&fresh, fault)?;
        std::fs::rename(&fresh, &self.control)
    }

    /// Calls that have been struck so far.
    pub fn strikes(&self) -> u64 {
        std::fs::metadata(self.control.with_extension("struck")).map_or(0, |file| file.len())
    }

    /// For a process that preloads the library and keeps its data below that directory.
    pub fn environment<'a>(&'a self, below: &'a Path) -> [(&'static str, &'a Path); 2] {
        [
            ("DISK_FAULT_CONTROL", &self.control),
            ("DISK_FAULT_BELOW", below),
        ]
    }
}
