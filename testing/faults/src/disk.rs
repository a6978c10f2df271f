//! Injects disk errors and delays into a child process, using the `LD_PRELOAD` library in
//! `shim/disk_fault.c`.

use std::io;
use std::path::{Path, PathBuf};

use crate::preload::compile;

/// Controls the disk faults of a process that preloads `library()`. Only files under the directory
/// passed to `environment()` are affected.
#[derive(Debug)]
pub struct FaultyDisk {
    library: PathBuf,
    control_file: PathBuf,
}

impl FaultyDisk {
    /// Creates a disk with no active fault. The library and the control file are written to
    /// `directory`, which must outlive the process.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let disk = Self {
            library: compile(directory, "disk_fault", include_str!("shim/disk_fault.c"))?,
            control_file: directory.join("control"),
        };
        disk.set_fault("none")?;
        Ok(disk)
    }

    pub fn library(&self) -> &Path {
        &self.library
    }

    /// Sets the active fault. One of:
    ///
    /// - `none`: no fault.
    /// - `eio`: writes and syncs fail with `EIO`.
    /// - `eio-sync`: only syncs fail with `EIO`.
    /// - `enospc`: writes fail with `ENOSPC`.
    /// - `no-sync`: syncs do nothing, but report success.
    /// - `slow MILLISECONDS`: syncs take that much longer.
    pub fn set_fault(&self, fault: &str) -> io::Result<()> {
        // Replace the file atomically, so that the process never reads a partial write.
        let temporary = self.control_file.with_extension("new");
        std::fs::write(&temporary, fault)?;
        std::fs::rename(&temporary, &self.control_file)
    }

    /// Number of calls affected by a fault so far. The library appends one byte per call to a file.
    pub fn injected_count(&self) -> u64 {
        std::fs::metadata(self.control_file.with_extension("struck"))
            .map_or(0, |metadata| metadata.len())
    }

    /// The environment variables for a process that preloads the library and stores its data under
    /// `data_dir`.
    pub fn environment<'a>(&'a self, data_dir: &'a Path) -> [(&'static str, &'a Path); 2] {
        [
            ("DISK_FAULT_CONTROL", &self.control_file),
            ("DISK_FAULT_BELOW", data_dir),
        ]
    }
}
