//! Block-aligned, synchronous I/O on one segment file.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::StoreError;
use crate::engine::disk::io_error;
use crate::engine::segments::frame::BLOCK_BYTES;

/// A fixed-size file that is written in whole blocks. A write is durable when it returns.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) path: PathBuf,
    writer: File,
    /// Reads use the page cache, while writes bypass it. This is coherent because each block is
    /// written once, and read only afterwards.
    reader: File,
    /// The file size in bytes, rounded down to whole blocks.
    pub(crate) size: usize,
}

impl SegmentFile {
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let open = || -> io::Result<Self> {
            let reader = File::open(path)?;
            let size = usize::try_from(reader.metadata()?.len()).unwrap_or(usize::MAX);
            // Disable read-ahead, which would cache stale copies of unwritten blocks.
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&reader, 0, None, rustix::fs::Advice::Random)?;
            Ok(Self {
                path: path.to_owned(),
                writer: open_writer(path)?,
                reader,
                size: size - size % BLOCK_BYTES,
            })
        };
        open().map_err(|error| io_error("open", path, &error))
    }

    /// Durably writes `bytes` at `offset`. Both must be block-aligned and lie within the file.
    pub(crate) fn write(&self, offset: usize, bytes: &[u8]) -> Result<(), StoreError> {
        assert!(
            offset.is_multiple_of(BLOCK_BYTES) && offset + bytes.len() <= self.size,
            "write of {} bytes at offset {offset} is unaligned or exceeds the file size {}",
            bytes.len(),
            self.size
        );
        let write = || {
            self.writer.write_all_at(bytes, offset as u64)?;
            // On Linux, `O_DSYNC` has already made the write durable.
            if cfg!(target_os = "linux") {
                return Ok(());
            }
            self.writer.sync_data()
        };
        write().map_err(|error| io_error("write", &self.path, &error))
    }

    pub(crate) fn read(&self, offset: usize, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        let result = self.reader.read_exact_at(&mut bytes, offset as u64);
        result.map_err(|error| io_error("read", &self.path, &error))?;
        Ok(bytes)
    }

    /// Syncs the file. Needed at startup, because the writes of a killed process can be readable
    /// without being durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let result = self.writer.sync_all();
        result.map_err(|error| io_error("fsync", &self.path, &error))
    }
}

/// Opens `path` for synchronous writes, bypassing the page cache if the file system supports it.
fn open_writer(path: &Path) -> io::Result<File> {
    let open = |flags: OFlags| {
        let flags = flags.bits().cast_signed();
        OpenOptions::new()
            .write(true)
            .custom_flags(flags)
            .open(path)
    };
    #[cfg(target_os = "linux")]
    match open(OFlags::DSYNC | OFlags::DIRECT) {
        // The file system does not support direct I/O.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
        result => return result,
    }
    open(OFlags::DSYNC)
}
