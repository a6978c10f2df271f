//! An ext4 file system on a loop device that can lose its power. Needs root.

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
/// Not even the journal is flushed: what a pulled plug leaves.
const NO_LOG_FLUSH: u32 = 2;

/// Unmounted and removed when dropped, whatever happened.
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
        // Everything initialised at once: no background writes to the image.
        let whole = "lazy_itable_init=0,lazy_journal_init=0";
        run("mkfs.ext4", &["-q", "-F", "-E", whole], &[&image])?;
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

    /// From here on nothing reaches the device any more.
    pub fn pull_the_plug(&self) -> io::Result<()> {
        let root = File::open(self.mount_point())?;
        let flag = NO_LOG_FLUSH;
        // SAFETY: the ioctl reads one u32 behind the pointer.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &raw const flag) };
        if result == 0 {
            return Ok(());
        }
        Err(io::Error::last_os_error())
    }

    /// Takes all the room that is left.
    pub fn fill(&self) -> io::Result<()> {
        let file = File::create(self.ballast())?;
        let mut length = 0;
        for step in [256 << 20, 1 << 20, 4_096] {
            while fallocate(&file, FallocateFlags::empty(), length, step).is_ok() {
                length += step;
            }
        }
        Ok(())
    }

    /// Gives it back.
    pub fn empty(&self) -> io::Result<()> {
        std::fs::remove_file(self.ballast())
    }

    fn ballast(&self) -> PathBuf {
        self.mount_point().join("ballast")
    }

    /// Unmounts and mounts: the journal is replayed like after a power loss.
    pub fn restart(&mut self) -> io::Result<()> {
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
        // A killed process lets go of its files a moment later.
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
            // The directory can't be removed then, which is all that can be said about it.
            let _ = self.unmount();
        }
    }
}

/// A small file system in memory, unmounted when dropped.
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

    pub fn grow(&self, megabytes: u64) -> io::Result<()> {
        let size = format!("remount,size={megabytes}m");
        run("mount", &["-o", &size], &[self.directory.path()])
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // As with the other one.
        let _ = run("umount", &["-l"], &[self.directory.path()]);
    }
}

fn run(program: &str, words: &[&str], paths: &[&Path]) -> io::Result<()> {
    let output = Command::new(program).args(words).args(paths).output();
    let output = output.map_err(|error| {
        io::Error::new(error.kind(), format!("{program} can't be run: {error}"))
    })?;
    if output.status.success() {
        return Ok(());
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    let complaint = complaint.trim();
    Err(io::Error::other(format!(
        "{program} {words:?} {paths:?}: {complaint}"
    )))
}
