//! Injects disk faults into a child process through an `LD_PRELOAD` library (the shim).

use std::path::{Path, PathBuf};

use quorate_faults::{FaultyDisk, preload};
use tempfile::TempDir;

/// A fault-injecting disk, with a temporary directory for the child's data.
pub struct Shim {
    directory: TempDir,
    disk: FaultyDisk,
}

impl Shim {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new(directory.path()).unwrap();
        Self { directory, disk }
    }

    /// The directory of the store called `name`, inside `data_dir`.
    pub fn database_dir(&self, name: &str) -> PathBuf {
        self.data_dir().join(name)
    }

    /// The parent directory of all stores that the child writes.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Selects the fault to inject, such as "eio" (I/O errors), "slow 100" (each sync takes 100 ms
    /// longer) or "none".
    pub fn set_fault(&self, fault: &str) {
        self.disk.set_fault(fault).unwrap();
    }

    /// Returns the environment variables that make a child load the shim and suffer faults on files
    /// under `root`.
    pub fn environment(&self, root: &Path) -> [(&'static str, String); 3] {
        let to_string = |path: &Path| path.to_str().unwrap().to_owned();
        let [control_var, root_var] = self.disk.environment(root);
        let library = preload(&[self.disk.library()]);
        [
            ("LD_PRELOAD", to_string(Path::new(&library))),
            (control_var.0, to_string(control_var.1)),
            (root_var.0, to_string(root_var.1)),
        ]
    }
}
