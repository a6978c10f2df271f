//! Keeps the most recently read segment files open, so that an engine needs the same number of file
//! descriptors however long its log is.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::engine::descriptors;

const CAPACITY: usize = 4;

/// An evicted file stays open until the reads that use it have finished.
#[derive(Debug, Default)]
pub(crate) struct ReaderCache {
    /// Most recently used first. At most `CAPACITY`, with distinct paths.
    files: Mutex<VecDeque<CachedFile>>,
}

#[derive(Debug)]
struct CachedFile {
    path: PathBuf,
    file: Arc<File>,
}

impl ReaderCache {
    /// Calls for one `path` must not overlap, which the lock on `SegmentFile::pinned` ensures.
    pub(crate) fn get_or_open(&self, path: &Path) -> io::Result<Arc<File>> {
        let cached = match self.take(path) {
            Some(cached) => cached,
            None => descriptors::open(|| self.open(path))?,
        };
        let file = Arc::clone(&cached.file);
        let mut files = self.files.lock();
        files.push_front(cached);
        files.truncate(CAPACITY);
        Ok(file)
    }

    pub(crate) fn evict(&self, path: &Path) {
        self.take(path);
    }

    /// Closes the cached files if descriptors are short.
    fn open(&self, path: &Path) -> io::Result<CachedFile> {
        CachedFile::open(path).inspect_err(|error| {
            if descriptors::are_exhausted(error) {
                self.files.lock().clear();
            }
        })
    }

    fn take(&self, path: &Path) -> Option<CachedFile> {
        let mut files = self.files.lock();
        let position = files.iter().position(|cached| cached.path == path)?;
        files.remove(position)
    }
}

impl CachedFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // Disable read-ahead, which would cache stale copies of unwritten blocks.
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
        Ok(Self {
            path: path.to_owned(),
            file: Arc::new(file),
        })
    }
}
