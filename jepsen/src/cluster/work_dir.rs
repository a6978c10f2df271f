//! The temporary directory that holds the data of all nodes in a run. A file lock marks it as in
//! use, so that a later run can clean up after a harness that was killed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use rustix::fs::{FlockOperation, flock};
use tempfile::TempDir;

const DIR_PREFIX: &str = "jepsen-";
/// Locked for as long as the harness runs. It also marks the directory as one to delete, so its
/// name differs from that of the lock in a node's data directory.
const LOCK_FILE: &str = "harness.lock";

pub(super) struct WorkDir {
    directory: TempDir,
    _lock: File,
}

impl WorkDir {
    /// Creates a new directory, after removing those abandoned by killed runs.
    pub(super) fn new() -> anyhow::Result<Self> {
        let parent = std::env::temp_dir();
        Self::new_in(&parent).with_context(|| {
            let parent = parent.display();
            format!("cannot create a directory in {parent}; set TMPDIR to use another location")
        })
    }

    fn new_in(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent)?;
        let directory = tempfile::Builder::new()
            .prefix(DIR_PREFIX)
            .tempdir_in(parent)?;
        let temp_path = directory.path().join("lock.new");
        let lock = File::create(&temp_path)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        // Rename only after locking, so that another run never sees an unlocked lock file.
        fs::rename(&temp_path, directory.path().join(LOCK_FILE))?;
        Ok(Self {
            directory,
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Creates a file that only its owner can read, as nodes expect of secrets.
    pub(super) fn write_private(&self, name: &str, contents: &str) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(self.path().join(name))?;
        file.write_all(contents.as_bytes())
    }
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // A directory without a readable lock file belongs to someone else or is already gone.
        if name.starts_with(DIR_PREFIX)
            && let Ok(lock) = File::open(path.join(LOCK_FILE))
            && flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
        {
            // Ignore errors: another run may be removing the same directory.
            let _ = fs::remove_dir_all(&path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unlocked_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let [abandoned, in_use] = ["dead", "alive"].map(|name| {
            let dir = parent.path().join(format!("{DIR_PREFIX}{name}"));
            fs::create_dir(&dir).unwrap();
            (File::create(dir.join(LOCK_FILE)).unwrap(), dir)
        });
        flock(&in_use.0, FlockOperation::NonBlockingLockExclusive).unwrap();
        remove_abandoned(parent.path()).unwrap();
        assert!(in_use.1.exists() && !abandoned.1.exists());
    }

    #[test]
    fn data_directory_of_a_stopped_node_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(format!("{DIR_PREFIX}core1"));
        fs::create_dir(&dir).unwrap();
        File::create(dir.join("lock")).unwrap();
        remove_abandoned(parent.path()).unwrap();
        assert!(dir.exists());
    }
}
