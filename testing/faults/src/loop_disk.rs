//! Temporary file systems for disk fault tests: ext4 on a loop device, which can simulate power
//! loss, and a size-limited tmpfs. Both need root.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use tempfile::TempDir;

const IMAGE_BYTES: u64 = 3 << 30;

/// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`.
const SHUTDOWN: libc::c_ulong = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: flush neither data nor journal, as in a power loss.
const NO_LOG_FLUSH: u32 = 2;

/// An ext4 file system on a loop device. It is unmounted and deleted on drop.
#[derive(Debug)]
pub struct LoopDisk {
    directory: TempDir,
    mounted: bool,
}

impl LoopDisk {
    pub fn new() -> io::Result<Self> {
        Self::new_in(&std::env::temp_dir())
    }

    pub fn new_in(parent: &Path) -> io::Result<Self> {
        let directory = tempfile::tempdir_in(parent)?;
        let image = directory.path().join("image");
        File::create(&image)?.set_len(IMAGE_BYTES)?;
        // Disable lazy initialisation, so that the kernel does not write in the background.
        let extended_options = "lazy_itable_init=0,lazy_journal_init=0";
        run(
            "mkfs.ext4",
            &["-q", "-F", "-E", extended_options],
            &[&image],
        )?;
        std::fs::create_dir(directory.path().join("mount"))?;
        let mut disk = Self {
            directory,
            mounted: false,
        };
        disk.mount()?;
        Ok(disk)
    }

    pub fn mount_point(&self) -> PathBuf {
        self.directory.path().join("mount")
    }

    /// Simulates a power loss: no further writes reach the device.
    pub fn cut_power(&self) -> io::Result<()> {
        let root = File::open(self.mount_point())?;
        let flag = NO_LOG_FLUSH;
        // SAFETY: the ioctl reads one u32 behind the pointer.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &raw const flag) };
        if result == 0 {
            return Ok(());
        }
        Err(io::Error::last_os_error())
    }

    /// Uses up all free space by allocating a ballast file.
    pub fn fill(&self) -> io::Result<()> {
        let file = File::create(self.ballast_path())?;
        let mut length = 0;
        for step in [256 << 20, 1 << 20, 4_096] {
            while fallocate(&file, FallocateFlags::empty(), length, step).is_ok() {
                length += step;
            }
        }
        Ok(())
    }

    /// Frees the space taken by `fill`.
    pub fn free_space(&self) -> io::Result<()> {
        std::fs::remove_file(self.ballast_path())
    }

    fn ballast_path(&self) -> PathBuf {
        self.mount_point().join("ballast")
    }

    /// Unmounts and mounts the file system, which replays the journal as after a power loss.
    pub fn remount(&mut self) -> io::Result<()> {
        self.unmount()?;
        self.mount()
    }

    fn mount(&mut self) -> io::Result<()> {
        let image = self.directory.path().join("image");
        run("mount", &["-o", "loop"], &[&image, &self.mount_point()])?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> io::Result<()> {
        // Retry, because a killed process releases its files with a short delay.
        for _ in 0..100 {
            if run("umount", &[], &[&self.mount_point()]).is_ok() {
                self.mounted = false;
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        self.mounted = false;
        run("umount", &["-l"], &[&self.mount_point()])
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if self.mounted {
            // `drop` cannot report errors; a failure only leaves the directory behind.
            let _ = self.unmount();
        }
    }
}

/// A size-limited tmpfs, unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    pub fn new(megabytes: u64) -> io::Result<Self> {
        let directory = tempfile::tempdir()?;
        let size = format!("size={megabytes}m");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs"],
            &[directory.path()],
        )?;
        Ok(Self { directory })
    }

    pub fn mount_point(&self) -> &Path {
        self.directory.path()
    }

    /// Changes the total size to `megabytes`.
    pub fn grow(&self, megabytes: u64) -> io::Result<()> {
        let size = format!("remount,size={megabytes}m");
        run("mount", &["-o", &size], &[self.directory.path()])
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // `drop` cannot report errors; a failure only leaves the directory behind.
        let _ = run("umount", &["-l"], &[self.directory.path()]);
    }
}

fn run(program: &str, args: &[&str], paths: &[&Path]) -> io::Result<()> {
    let output = Command::new(program).args(args).args(paths).output();
    let output = output
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.trim();
    Err(io::Error::other(format!(
        "{program} {args:?} {paths:?}: {stderr}"
    )))
}
