//! File locks and descriptor limits, which all tests in a process share.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Resource, getrlimit, setrlimit};

const UNLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until no `flock` is held on `path`. A missing file counts as unlocked.
///
/// A lock can briefly outlive its owner: sled's background threads keep the file open, and a
/// child forked by another test holds a copy of every descriptor until it calls `exec`.
///
/// # Panics
///
/// If the file is still locked after a minute.
pub fn wait_until_unlocked(path: &Path) {
    let Ok(file) = File::open(path) else {
        return;
    };
    let deadline = Instant::now() + UNLOCK_TIMEOUT;
    // Unlock explicitly, because this descriptor can leak into a child too.
    let probe = || {
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        flock(&file, FlockOperation::Unlock)
    };
    while let Err(error) = probe() {
        assert!(
            Instant::now() < deadline,
            "cannot lock {}: {error}",
            path.display()
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Raises the soft limit on open files, often 1,024, to the hard limit.
pub fn raise_open_file_limit() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}
