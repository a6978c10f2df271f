//! Creates, recycles and names segment files. At most one spare file is kept ready, so that
//! starting a new segment does not usually wait for a file to be zero-filled.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::StoreError;
use crate::engine::descriptors;
use crate::engine::disk::{io_error, list_directory, remove_file, rename};
use crate::engine::segments::SegmentOptions;
use crate::engine::segments::file::{SegmentFile, SegmentWriter};
use crate::engine::segments::frame::{BLOCK_BYTES, SegmentHeader};

const SPARE_EXTENSION: &str = "spare";
const SEGMENT_EXTENSION: &str = "segment";
/// A lack of disk space shrinks new segments down to this size.
const MIN_SHRUNK_BYTES: u64 = 4 << 20;

/// Supplies the file for the next segment: either a recycled segment, or a new file that is
/// zero-filled in the background while the newest segment still has space.
#[derive(Debug)]
pub(crate) struct SpareSegments {
    directory: PathBuf,
    options: SegmentOptions,
    /// Size in bytes of the next file to create. See [`Self::grow_with`].
    next_size: usize,
    /// An obsolete segment file that is kept as the spare. Never set together with `preallocation`.
    recycled: Option<PathBuf>,
    /// The thread that is zero-filling a new file, if any.
    preallocation: Option<JoinHandle<Result<PathBuf, StoreError>>>,
    /// Gives each spare file a unique name.
    name_counter: u64,
}

impl SpareSegments {
    /// Deletes any spare files left by an earlier process.
    pub(crate) fn open(directory: &Path, options: SegmentOptions) -> Result<Self, StoreError> {
        for path in list_with_extension(directory, SPARE_EXTENSION)? {
            remove_file(&path)?;
        }
        Ok(Self {
            directory: directory.to_owned(),
            options,
            next_size: BLOCK_BYTES.max(options.initial_segment_bytes as usize),
            recycled: None,
            preallocation: None,
            name_counter: 0,
        })
    }

    /// Doubles the size of the next file, up to the maximum, until it exceeds a quarter of
    /// `total_bytes`, the size of all segments. Disk use thus follows the length of the log, not
    /// the amount ever written. The size never shrinks, so that old files can be recycled.
    pub(crate) fn grow_with(&mut self, total_bytes: usize) {
        let limit = self.options.max_segment_bytes as usize;
        while self.next_size < limit && self.next_size <= total_bytes / 4 {
            self.next_size = limit.min(self.next_size * 2);
        }
    }

    /// `next_size`, or less on a small or nearly full disk, which has no room for unused space.
    fn affordable_size(&self) -> usize {
        let Ok(disk) = rustix::fs::statvfs(&self.directory) else {
            return self.next_size;
        };
        let share = disk.f_bavail.saturating_mul(disk.f_frsize) / 32;
        let bytes = 1_u64 << share.max(MIN_SHRUNK_BYTES).ilog2();
        bytes.min(self.next_size as u64) as usize
    }

    /// Starts zero-filling a file in the background, unless there already is a spare.
    pub(crate) fn start_preallocation(&mut self) -> Result<(), StoreError> {
        if self.recycled.is_some() || self.preallocation.is_some() {
            return Ok(());
        }
        let path = self.next_spare_path();
        let bytes = self.affordable_size();
        let builder = thread::Builder::new().name(String::from("quorate-segment"));
        let handle = builder.spawn(move || create_zeroed(&path, bytes).map(|()| path));
        let handle =
            handle.map_err(|error| io_error("prepare a file in", &self.directory, &error))?;
        self.preallocation = Some(handle);
        Ok(())
    }

    /// Creates a segment file of at least `min_bytes` with the given header, using the spare file
    /// if it is large enough. The file gets its segment name only after the header is durable, so
    /// a crash cannot leave a segment without one.
    pub(crate) fn create_segment(
        &mut self,
        header: SegmentHeader,
        min_bytes: usize,
    ) -> Result<SegmentWriter, StoreError> {
        let spare = self.take_spare().map(|path| SegmentWriter::open(&path));
        let spare = spare.transpose()?;
        let spare = match spare {
            Some(spare) if spare.size >= min_bytes => spare,
            too_small => {
                if let Some(too_small) = too_small {
                    remove_file(&too_small.path)?;
                }
                let path = self.next_spare_path();
                // On a nearly full disk, fall back to the minimum size.
                create_zeroed(&path, self.affordable_size().max(min_bytes))
                    .or_else(|_| create_zeroed(&path, min_bytes))?;
                SegmentWriter::open(&path)?
            }
        };
        spare.write(0, &header.encode())?;
        let path = self.directory.join(segment_file_name(header.number));
        rename(&spare.path, &path)?;
        SegmentWriter::open(&path)
    }

    /// Keeps an obsolete segment as the spare file. Deletes it instead if its size is unfit, if there
    /// already is a spare, or if a reader still holds it and must not see it overwritten.
    pub(crate) fn recycle(&mut self, file: Arc<SegmentFile>) -> Result<(), StoreError> {
        let has_spare = self.recycled.is_some() || self.preallocation.is_some();
        let size = self.affordable_size();
        let is_too_large = size < self.next_size && file.size > 2 * size;
        let file = match Arc::try_unwrap(file) {
            Ok(file) if !has_spare && file.size >= size && !is_too_large => file,
            Ok(file) => return remove_file(&file.path),
            Err(file) => return file.delete(),
        };
        let path = self.next_spare_path();
        // Rename it first, so that recovery cannot mistake it for a segment once it is overwritten.
        rename(&file.path, &path)?;
        self.recycled = Some(path);
        Ok(())
    }

    /// Takes the spare file, if there is one. Blocks if the file is still being zero-filled.
    fn take_spare(&mut self) -> Option<PathBuf> {
        let Some(preallocation) = self.preallocation.take() else {
            return self.recycled.take();
        };
        match preallocation.join() {
            // Ignore a failure: the caller then tries to create a file itself.
            Ok(result) => result.ok(),
            Err(_) => panic!("the segment preallocation thread panicked"),
        }
    }

    fn next_spare_path(&mut self) -> PathBuf {
        self.name_counter += 1;
        self.directory
            .join(format!("{}.{SPARE_EXTENSION}", self.name_counter))
    }
}

impl Drop for SpareSegments {
    fn drop(&mut self) {
        if let Some(preallocation) = self.preallocation.take() {
            // The file is no longer needed, so the result does not matter.
            let _ = preallocation.join();
        }
    }
}

/// The number is zero-padded, so that sorting by name puts the oldest segment first.
fn segment_file_name(number: u64) -> String {
    format!("{number:016x}.{SEGMENT_EXTENSION}")
}

/// Lists the segment files in `directory`, oldest first.
pub(crate) fn list_segments(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    list_with_extension(directory, SEGMENT_EXTENSION)
}

fn list_with_extension(directory: &Path, extension: &str) -> Result<Vec<PathBuf>, StoreError> {
    let mut paths = list_directory(directory)?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    Ok(paths)
}

/// Creates a file of `bytes` zeroes. They are really written, unlike with `fallocate`, so that
/// overwriting a block later needs no file system metadata update.
fn create_zeroed(path: &Path, bytes: usize) -> Result<(), StoreError> {
    const ZEROES: &[u8] = &[0; 256 << 10];
    let write_zeroes = || {
        let mut file = descriptors::open(|| File::create(path))?;
        let mut remaining = bytes;
        while remaining > 0 {
            let length = remaining.min(ZEROES.len());
            file.write_all(&ZEROES[..length])?;
            remaining -= length;
        }
        file.sync_all()
    };
    write_zeroes().map_err(|error| {
        // Delete the partial file, which would only waste disk space.
        let _ = fs::remove_file(path);
        io_error("write", path, &error)
    })
}
