//! Shifts the wall clock of a child process, using the `LD_PRELOAD` library in `shim/clock.c`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::preload::compile;

/// Controls the wall-clock offset of a process that preloads `library()`. Monotonic clocks are
/// unaffected.
#[derive(Debug)]
pub struct SkewedClock {
    library: PathBuf,
    offset_file: PathBuf,
}

impl SkewedClock {
    /// Creates a clock with a zero offset. The library and the offset file are written to
    /// `directory`, which must outlive the process.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let clock = Self {
            library: compile(directory, "clock", include_str!("shim/clock.c"))?,
            offset_file: directory.join("offset"),
        };
        std::fs::write(&clock.offset_file, [0; 8])?;
        Ok(clock)
    }

    pub fn library(&self) -> &Path {
        &self.library
    }

    /// Sets the offset with immediate effect. The file is overwritten in place, because the process
    /// has it memory-mapped.
    pub fn set_offset(&self, offset_ms: i64) -> io::Result<()> {
        let file = File::options().write(true).open(&self.offset_file)?;
        file.write_all_at(&(offset_ms * 1_000_000).to_ne_bytes(), 0)
    }

    /// The environment variable to set for the process that preloads the library.
    pub fn environment(&self) -> (&'static str, &Path) {
        ("CLOCK_OFFSET", &self.offset_file)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::process::Command;

    use super::*;
    use crate::preload::preload;

    #[test]
    fn offset_shifts_wall_clock_of_child_process() {
        let directory = tempfile::tempdir().unwrap();
        let clock = SkewedClock::new(directory.path()).unwrap();
        let child_time = || {
            let (name, value) = clock.environment();
            let mut date = Command::new("date");
            date.arg("+%s").env(name, value);
            date.env("LD_PRELOAD", preload(&[clock.library()]));
            let stdout = String::from_utf8(date.output().unwrap().stdout).unwrap();
            stdout.trim().parse::<i64>().unwrap()
        };
        let real_time = child_time();
        for offset_s in [-3_600, 7_200] {
            clock.set_offset(offset_s * 1_000).unwrap();
            let error_s = child_time() - real_time - offset_s;
            assert!((0..60).contains(&error_s), "clock is off by {error_s} s");
        }
    }
}
