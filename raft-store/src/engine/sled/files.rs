//! File-level handling of a sled database: crash-safe creation, and the syncs that sled omits.
//!
//! sled is an embedded key-value database. Its directory holds the data file `db`, the settings
//! file `conf`, large values in `blobs`, and `snap.*` files. Those are snapshots of sled's own page
//! table, unrelated to Raft snapshots.
//!
//! sled's `flush` returns before the data would survive a power loss. [`SledDisk`] closes that gap;
//! see `docs/design/storage.md`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use rustix::fs::Dir;

use crate::StoreError;
use crate::engine::descriptors;
use crate::engine::disk::{self, create_dir_durably, io_error, list_directory, sync_file};
use crate::engine::watermark::Watermark;

/// The files of a sled database. Performs the syncs that sled omits: `fdatasync` of the data file,
/// and `fsync` of changed directories and of blob files, in which sled stores large values.
#[derive(Debug)]
pub(crate) struct SledDisk {
    pub(crate) data_path: PathBuf,
    /// A separate handle to sled's data file. The kernel reports a failed write-back once per
    /// handle, and sled ignores some of the errors reported on sled's own handle.
    data_file: File,
    blob_directory: PathBuf,
    /// Kept open, so that a sync needs no new file descriptor.
    blob_listing: Mutex<Dir>,
    synced_blobs: Mutex<BTreeSet<PathBuf>>,
}

/// Marker file that exists while the database is being created. sled could mistake the files of an
/// interrupted creation for corruption, so `prepare` deletes them if it finds the marker.
const CREATION_MARKER: &str = "unfinished";

/// Whether [`prepare`] would keep what is in `directory` rather than start a new database.
pub(crate) fn exists(directory: &Path) -> bool {
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some() && !directory.join(CREATION_MARKER).exists(),
        // Opening the database reports any other error.
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Prepares `directory` for sled to open. Creates it durably, with a watermark, and removes crash
/// leftovers that sled would reject: a partial sled snapshot, or a half-created database.
pub(crate) fn prepare(directory: &Path) -> Result<(), StoreError> {
    create_dir_durably(directory)?;
    let marker = directory.join(CREATION_MARKER);
    let is_unfinished = marker.exists();
    let data_path = directory.join("db");
    let paths = list_directory(directory)?;
    let is_empty = paths.is_empty();
    if !is_empty && !is_unfinished && !data_path.exists() {
        // sled would create an empty data file, silently losing all acknowledged writes.
        return Err(StoreError::corrupt(data_path.display(), "it is missing"));
    }
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_partial_snapshot = name.starts_with("snap.") && name.ends_with(".generating");
        let is_leftover = is_unfinished || (is_partial_snapshot && !path.is_dir());
        if path == marker || !is_leftover {
            continue;
        }
        let result = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        result.map_err(|error| io_error("remove", &path, &error))?;
    }
    if is_empty || is_unfinished {
        disk::create_marker(&marker)?;
        Watermark::create(directory)?;
    }
    verify_conf(&directory.join("conf"))
}

/// sled ignores a wrong checksum in its `conf` file, and would report a damaged setting as an
/// incompatible layout. This reports it as corruption instead. A missing or empty file is accepted,
/// because sled safely recreates it.
fn verify_conf(path: &Path) -> Result<(), StoreError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result.map_err(|error| io_error("read", path, &error))?,
    };
    match bytes.split_last_chunk() {
        Some((settings, crc)) if crc32fast::hash(settings) != u32::from_le_bytes(*crc) => Err(
            StoreError::corrupt(path.display(), "its checksum does not match"),
        ),
        _ => Ok(()),
    }
}

/// Removes the creation marker. Call this once the database is durable.
pub(crate) fn finish_creation(directory: &Path) -> Result<(), StoreError> {
    let marker = directory.join(CREATION_MARKER);
    match fs::remove_file(&marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => {
            result.map_err(|error| io_error("remove", &marker, &error))?;
            sync_file(directory)
        }
    }
}

impl SledDisk {
    /// Opens and syncs the files that sled created. Call this after sled has opened the database
    /// and before the first write.
    pub(crate) fn open(directory: &Path) -> Result<Self, StoreError> {
        let data_path = directory.join("db");
        let data_file = File::open(&data_path);
        let data_file = data_file.map_err(|error| io_error("open", &data_path, &error))?;
        let blob_directory = directory.join("blobs");
        let listing = File::open(&blob_directory).and_then(|file| Ok(Dir::new(file)?));
        let listing = listing.map_err(|error| io_error("open", &blob_directory, &error))?;
        let disk = Self {
            data_path,
            data_file,
            blob_directory,
            blob_listing: Mutex::new(listing),
            synced_blobs: Mutex::default(),
        };
        sync_file(&directory.join("conf"))?;
        let result = disk.data_file.sync_all();
        result.map_err(|error| io_error("sync", &disk.data_path, &error))?;
        disk.sync_blobs()?;
        sync_file(&disk.blob_directory)?;
        sync_file(directory)?;
        Ok(disk)
    }

    pub(crate) fn blob_count(&self) -> Result<usize, StoreError> {
        Ok(self.list_blobs()?.len())
    }

    fn list_blobs(&self) -> Result<BTreeSet<PathBuf>, StoreError> {
        let mut listing = self.blob_listing.lock();
        listing.rewind();
        let mut blobs = BTreeSet::new();
        for entry in &mut *listing {
            let entry =
                entry.map_err(|error| io_error("read", &self.blob_directory, &error.into()))?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                blobs.insert(self.blob_directory.join(name));
            }
        }
        Ok(blobs)
    }

    /// Makes durable everything that sled has passed to the kernel.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        // Sync blobs before the data that refers to them.
        self.sync_blobs()?;
        let result = self.data_file.sync_data();
        result.map_err(|error| io_error("fdatasync", &self.data_path, &error))
    }

    /// Syncs new blob files. This is only a safeguard: the store splits large values into parts
    /// small enough that sled should create no blobs.
    fn sync_blobs(&self) -> Result<(), StoreError> {
        let blobs = self.list_blobs()?;
        let mut synced = self.synced_blobs.lock();
        let new_blobs: Vec<_> = blobs.difference(&synced).collect();
        for path in &new_blobs {
            match descriptors::open(|| File::open(path)).and_then(|blob| blob.sync_all()) {
                // sled may delete a blob at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(|error| io_error("fsync", path, &error))?,
            }
        }
        if !new_blobs.is_empty() {
            sync_file(&self.blob_directory)?;
        }
        *synced = blobs;
        Ok(())
    }
}

/// Classifies an error that occurred while opening or scanning the database.
pub(crate) fn open_error(path: &Path, error: &sled::Error) -> StoreError {
    match error {
        // Segment size is the only setting checked by sled that can differ between builds.
        sled::Error::Unsupported(_) => StoreError::IncompatibleLayout {
            location: path.display().to_string(),
        },
        // sled's index refers to a page that the file no longer has.
        sled::Error::ReportableBug(_) => StoreError::corrupt(path.display(), error),
        sled::Error::Io(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => {
            StoreError::corrupt(path.display(), "it is truncated")
        }
        other => sled_error("open", path, other),
    }
}

pub(crate) fn sled_error(operation: &'static str, path: &Path, error: &sled::Error) -> StoreError {
    match error {
        sled::Error::Corruption { .. } => StoreError::corrupt(path.display(), error),
        // Unwrap the I/O error so that the message matches other disk errors.
        sled::Error::Io(cause) => io_error(operation, path, cause),
        other => StoreError::disk(operation, path.display(), other),
    }
}
