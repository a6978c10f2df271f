//! A disk that fails when a test says so, for a child.

use std::path::{Path, PathBuf};

use quorate_faults::{FaultyDisk, preload};
use tempfile::TempDir;

/// With a place for the child's data.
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

    pub fn database(&self, name: &str) -> PathBuf {
        self.data().join(name)
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn set(&self, fault: &str) {
        self.disk.set(fault).unwrap();
    }

    /// For a child whose files below `below` are struck.
    pub fn environment(&self, below: &Path) -> [(&'static str, String); 3] {
        let text = |path: &Path| path.to_str().unwrap().to_owned();
        let [control, below] = self.disk.environment(below);
        let library = preload(&[self.disk.library()]);
        [
            ("LD_PRELOAD", text(Path::new(&library))),
            (control.0, text(control.1)),
            (below.0, text(below.1)),
        ]
    }
}
