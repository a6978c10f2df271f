//! File system helpers shared by the storage engines. Those that create or rename something also
//! sync the parent directory, so that the change survives a power loss.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::StoreError;
use crate::engine::descriptors;

/// Creates `directory` and any missing ancestors, and makes their directory entries durable.
pub(crate) fn create_dir_durably(directory: &Path) -> Result<(), StoreError> {
    let parent = match directory.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    if directory.is_dir() {
        // Sync the parent anyway: an earlier process may have been killed after creating the
        // directory but before that sync. If the parent is unreadable, we did not create the
        // directory, so there is nothing to sync.
        return match File::open(parent) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            _ => sync_file(parent),
        };
    }
    create_dir_durably(parent)?;
    match fs::create_dir(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(io_error("create directory", directory, &error))
        }
        _ => sync_file(parent),
    }
}

/// Durably creates an empty file at `path`, unless one exists.
pub(crate) fn create_marker(path: &Path) -> Result<(), StoreError> {
    if path.exists() {
        return Ok(());
    }
    File::create(path).map_err(|error| io_error("create", path, &error))?;
    path.parent().map_or(Ok(()), sync_file)
}

/// Removes `directory` and its contents. Succeeds if it does not exist.
pub(crate) fn remove_directory(directory: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", directory, &error))
        }
        _ => Ok(()),
    }
}

/// Renames within one directory and returns once the new name is durable.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from, to).map_err(|error| io_error("rename", from, &error))?;
    to.parent().map_or(Ok(()), sync_file)
}

pub(crate) fn remove_file(path: &Path) -> Result<(), StoreError> {
    fs::remove_file(path).map_err(|error| io_error("remove", path, &error))
}

/// Returns the paths of the entries of `directory`, sorted by name.
pub(crate) fn list_directory(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let list = || -> io::Result<Vec<PathBuf>> {
        let entries = descriptors::open(|| fs::read_dir(directory))?;
        entries.map(|entry| Ok(entry?.path())).collect()
    };
    let mut paths = list().map_err(|error| io_error("read", directory, &error))?;
    paths.sort();
    Ok(paths)
}

/// Syncs a file or the entries of a directory.
pub(crate) fn sync_file(path: &Path) -> Result<(), StoreError> {
    let result = descriptors::open(|| File::open(path)).and_then(|file| file.sync_all());
    result.map_err(|error| io_error("fsync", path, &error))
}

/// Asks the kernel to forget the clean pages that it has cached of `range`.
pub(crate) fn drop_cached(file: &File, range: Range<usize>) {
    #[cfg(target_os = "linux")]
    {
        // The kernel keeps a page that is only partly in the range.
        const MAX_PAGE_BYTES: usize = 64 << 10;
        let start = range.start - range.start % MAX_PAGE_BYTES;
        let end = range.end.next_multiple_of(MAX_PAGE_BYTES);
        advise(file, start..end, rustix::fs::Advice::DontNeed);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (file, range);
}

/// Advice that fails costs only time or thoroughness.
#[cfg(target_os = "linux")]
pub(crate) fn advise(file: &File, range: Range<usize>, advice: rustix::fs::Advice) {
    if let Some(length) = std::num::NonZeroU64::new(range.len() as u64) {
        let _ = rustix::fs::fadvise(file, range.start as u64, Some(length), advice);
    }
}

pub(crate) fn io_error(operation: &'static str, path: &Path, error: &io::Error) -> StoreError {
    if descriptors::are_exhausted(error) {
        let location = path.display().to_string();
        return StoreError::OutOfDescriptors {
            operation,
            location,
        };
    }
    StoreError::disk(operation, path.display(), error)
}
