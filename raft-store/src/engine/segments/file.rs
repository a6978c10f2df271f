//! Block-aligned, synchronous I/O on one segment file.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::StoreError;
use crate::engine::descriptors;
use crate::engine::disk::{self, io_error, remove_file};
use crate::engine::segments::frame::BLOCK_BYTES;
use crate::engine::segments::readers::ReaderCache;

/// A fixed-size file that is opened when it is read.
///
/// Reads use the page cache, while a [`SegmentWriter`] bypasses it. This is coherent because each
/// block is written once, and read only afterwards.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) path: PathBuf,
    /// The file size in bytes, rounded down to whole blocks.
    pub(crate) size: usize,
    readers: Arc<ReaderCache>,
    /// Set before the file is deleted under its readers. A reader holds this lock while it opens
    /// `path`, so it never finds the file gone.
    pinned: Mutex<Option<Arc<File>>>,
}

impl SegmentFile {
    pub(crate) fn new(path: &Path, readers: &Arc<ReaderCache>) -> Result<Self, StoreError> {
        Ok(Self {
            path: path.to_owned(),
            size: usable_size(path)?,
            readers: Arc::clone(readers),
            pinned: Mutex::new(None),
        })
    }

    pub(crate) fn read(&self, offset: usize, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        let result = self.reader()?.read_exact_at(&mut bytes, offset as u64);
        result.map_err(|error| {
            // A bad sector reads as `EIO`, and so does a bad block on a file system with checksums.
            let is_bad_block = Errno::from_io_error(&error) == Some(Errno::IO);
            if is_bad_block || error.kind() == io::ErrorKind::UnexpectedEof {
                let detail = format!("{length} bytes at offset {offset} are unreadable: {error}");
                return StoreError::corrupt(self.path.display(), detail);
            }
            io_error("read", &self.path, &error)
        })?;
        Ok(bytes)
    }

    /// Drops `range`, which must have been written, from the page cache, and reads ahead its start.
    pub(crate) fn reload(&self, range: Range<usize>) {
        let Ok(file) = self.reader() else {
            return;
        };
        disk::drop_cached(&file, range.clone());
        #[cfg(target_os = "linux")]
        {
            let end = range.end.min(range.start + crate::engine::SCRUB_STEP_BYTES);
            disk::advise(&file, range.start..end, rustix::fs::Advice::WillNeed);
        }
    }

    pub(crate) fn check_size(&self) -> Result<(), StoreError> {
        let is_missing = matches!(fs::exists(&self.path), Ok(false));
        if is_missing || usable_size(&self.path)? != self.size {
            return Err(StoreError::corrupt(
                self.path.display(),
                "it is missing or truncated",
            ));
        }
        Ok(())
    }

    /// Deletes the file, which remains readable until `self` is dropped.
    pub(crate) fn delete(&self) -> Result<(), StoreError> {
        let reader = self.reader()?;
        *self.pinned.lock() = Some(reader);
        remove_file(&self.path)
    }

    fn reader(&self) -> Result<Arc<File>, StoreError> {
        let pinned = self.pinned.lock();
        if let Some(file) = &*pinned {
            return Ok(Arc::clone(file));
        }
        let result = self.readers.get_or_open(&self.path);
        result.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::corrupt(self.path.display(), "it is missing"),
            _ => io_error("open", &self.path, &error),
        })
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        // An open descriptor would keep the disk space of a deleted file.
        self.readers.evict(&self.path);
    }
}

/// Writes a fixed-size file in whole blocks. A write is durable when it returns.
#[derive(Debug)]
pub(crate) struct SegmentWriter {
    pub(crate) path: PathBuf,
    /// The file size in bytes, rounded down to whole blocks.
    pub(crate) size: usize,
    file: File,
}

impl SegmentWriter {
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            path: path.to_owned(),
            size: usable_size(path)?,
            file: descriptors::open(|| open_writer(path))
                .map_err(|error| io_error("open", path, &error))?,
        })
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
            self.file.write_all_at(bytes, offset as u64)?;
            // On Linux, `O_DSYNC` has already made the write durable.
            if cfg!(target_os = "linux") {
                return Ok(());
            }
            self.file.sync_data()
        };
        write().map_err(|error| io_error("write", &self.path, &error))
    }
}

fn usable_size(path: &Path) -> Result<usize, StoreError> {
    let metadata = fs::metadata(path).map_err(|error| io_error("open", path, &error))?;
    let size = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    Ok(size - size % BLOCK_BYTES)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_file_remains_readable_after_its_eviction() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("segment");
        fs::write(&path, [7; BLOCK_BYTES]).unwrap();
        let readers = Arc::default();
        let file = SegmentFile::new(&path, &readers).unwrap();
        file.delete().unwrap();
        readers.evict(&path);
        assert!(!path.exists());
        assert_eq!(file.read(0, 2).unwrap(), [7, 7]);
    }
}
