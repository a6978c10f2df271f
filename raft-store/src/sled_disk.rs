//! File-level handling of a sled database: crash-safe creation, and the syncs that sled omits.
//!
//! sled is an embedded key-value database. Its directory holds the data file `db`, the settings
//! file `conf`, large values in `blobs`, and `snap.*` files. Those are snapshots of sled's own page
//! table, unrelated to Raft snapshots.
//!
//! sled's `flush` returns before the data would survive a power loss. [`SledDisk`] closes that gap;
//! see `docs/adr/0009-sled-durability.md`.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use crate::disk::{create_dir_durably, io_error, read_directory, sync_file};
use crate::watermark::Watermark;
use crate::{StoreError, disk};

/// The files of a sled database. Performs the syncs that sled omits: `fdatasync` of the data file,
/// and `fsync` of changed directories and of blob files, in which sled stores large values.
#[derive(Debug)]
pub(crate) struct SledDisk {
    directory: PathBuf,
    /// A separate handle to sled's data file. The kernel reports a failed write-back once per
    /// handle, and sled ignores some of the errors reported on sled's own handle.
    data_file: File,
    blob_directory: PathBuf,
    /// Names of the blob files that have already been synced.
    synced_blobs: Mutex<BTreeSet<String>>,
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

/// Prepares `directory` for sled to open. Creates it durably, and removes crash leftovers that sled
/// would reject: a partial sled snapshot, or a database whose creation was interrupted. A new
/// database also gets a *watermark* file, which records how many writes were acknowledged so that
/// lost writes can be detected.
pub(crate) fn prepare(directory: &Path) -> Result<(), StoreError> {
    create_dir_durably(directory)?;
    let marker = directory.join(CREATION_MARKER);
    let is_unfinished = marker.exists();
    let data_path = directory.join("db");
    let is_empty = read_directory(directory)?.next().is_none();
    if !is_empty && !is_unfinished && !data_path.exists() {
        // sled would create an empty data file, silently losing all acknowledged writes.
        return Err(StoreError::corrupt(data_path.display(), "it is missing"));
    }
    for entry in read_directory(directory)? {
        let entry = entry.map_err(|error| io_error("read", directory, &error))?;
        let (name, path) = (entry.file_name(), entry.path());
        let name = name.to_string_lossy();
        let is_partial_snapshot = name.starts_with("snap.") && name.ends_with(".generating");
        let result = match path.is_dir() {
            _ if path == marker => Ok(()),
            true if is_unfinished => fs::remove_dir_all(&path),
            false if is_unfinished || is_partial_snapshot => fs::remove_file(&path),
            _ => Ok(()),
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
        let path = directory.join("db");
        let data_file = File::open(&path).map_err(|error| io_error("open", &path, &error))?;
        let disk = Self {
            directory: directory.to_owned(),
            data_file,
            blob_directory: directory.join("blobs"),
            synced_blobs: Mutex::new(BTreeSet::new()),
        };
        sync_file(&directory.join("conf"))?;
        disk.data_file
            .sync_all()
            .map_err(|error| io_error("sync", &path, &error))?;
        disk.sync_blobs()?;
        sync_file(&disk.blob_directory)?;
        sync_file(directory)?;
        Ok(disk)
    }

    pub(crate) fn data_path(&self) -> PathBuf {
        self.directory.join("db")
    }

    pub(crate) fn blob_count(&self) -> Result<usize, StoreError> {
        Ok(read_directory(&self.blob_directory)?.count())
    }

    /// Makes durable everything that sled has passed to the kernel.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        // Sync blobs before the data that refers to them.
        self.sync_blobs()?;
        let path = self.data_path();
        self.data_file
            .sync_data()
            .map_err(|error| io_error("fdatasync", &path, &error))
    }

    /// Syncs new blob files. This is only a safeguard: the store splits large values into parts
    /// small enough that sled should create no blobs.
    fn sync_blobs(&self) -> Result<(), StoreError> {
        let mut names = BTreeSet::new();
        for entry in read_directory(&self.blob_directory)? {
            let entry = entry.map_err(|error| io_error("read", &self.blob_directory, &error))?;
            names.insert(entry.file_name().to_string_lossy().into_owned());
        }
        let mut synced = self
            .synced_blobs
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let new_blobs: Vec<_> = names.difference(&synced).collect();
        for name in &new_blobs {
            let path = self.blob_directory.join(name);
            match File::open(&path).and_then(|blob| blob.sync_all()) {
                // sled may delete a blob at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(|error| io_error("fsync", &path, &error))?,
            }
        }
        if !new_blobs.is_empty() {
            sync_file(&self.blob_directory)?;
        }
        *synced = names;
        Ok(())
    }
}
