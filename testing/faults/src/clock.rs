//! A wall clock that is wrong, for one process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::preload::compile;

/// Preloaded by a process. Clocks that only measure how much time passes stay right.
#[derive(Debug)]
pub struct WrongClock {
    library: PathBuf,
    offset: PathBuf,
}

impl WrongClock {
    /// Right at first. What it needs is put into `directory`, which has to stay.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let clock = Self {
            library: compile(directory, "clock", include_str!("shim/clock.c"))?,
            offset: directory.join("offset"),
        };
        std::fs::write(&clock.offset, [0; 8])?;
        Ok(clock)
    }

    pub fn library(&self) -> &Path {
        &self.library
    }

    /// From now on. The process has the file mapped, so it is written in place.
    pub fn set(&self, offset_ms: i64) -> io::Result<()> {
        let file = File::options().write(true).open(&self.offset)?;
        file.write_all_at(&(offset_ms * 1_000_000).to_ne_bytes(), 0)
    }

    /// For a process that preloads the library.
    pub fn environment(&self) -> (&'static str, &Path) {
        ("CLOCK_OFFSET", &self.offset)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::process::Command;

    use super::*;
    use crate::preload::preload;

    #[test]
    fn a_process_has_another_time_as_soon_as_it_is_set() {
        let directory = tempfile::tempdir().unwrap();
        let clock = WrongClock::new(directory.path()).unwrap();
        let time = || {
            let (name, value) = clock.environment();
            let mut date = Command::new("date");
            date.arg("+%s").env(name, value);
            date.env("LD_PRELOAD", preload(&[clock.library()]));
            let printed = String::from_utf8(date.output().unwrap().stdout).unwrap();
            printed.trim().parse::<i64>().unwrap()
        };
        let right = time();
        for offset_s in [-3_600, 7_200] {
            clock.set(offset_s * 1_000).unwrap();
            let seen = time() - right - offset_s;
            assert!((0..60).contains(&seen), "{seen} s");
        }
    }
}
