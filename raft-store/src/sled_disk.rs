use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use crate::disk::{create_durably, failed, read_directory, sync_file};
use crate::watermark::Watermark;
use crate::{StoreError, disk};

/// The files under a sled database, and what sled leaves out to make them
/// durable: `fdatasync` of the data, `fsync` of directories whose entries
/// changed and of values that sled moved to files of their own.
#[derive(Debug)]
pub(crate) struct SledDisk {
    directory: PathBuf,
    /// Our own handle: the kernel reports a failed write-back once to each
    /// handle, and what sled's handle is told, sled partly ignores.
    data: File,
    blobs: PathBuf,
    synced_blobs: Mutex<BTreeSet<String>>,
}

/// There while sled makes a database. What a kill leaves of that, sled may take for damage.
const UNFINISHED: &str = "unfinished";

/// Whether [`prepare`] would keep what is in `directory` rather than start a new database.
pub(crate) fn exists(directory: &Path) -> bool {
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some() && !directory.join(UNFINISHED).exists(),
        // Opening the database reports any other error.
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Creates `directory` and makes its entry durable; removes what a crash left that sled would
/// refuse to open: half a snapshot of its own, or a database that was never there as a whole.
pub(crate) fn prepare(directory: &Path) -> Result<(), StoreError> {
    create_durably(directory)?;
    let mark = directory.join(UNFINISHED);
    let is_unfinished = mark.exists();
    let data = directory.join("db");
    let is_empty = read_directory(directory)?.next().is_none();
    if !is_empty && !is_unfinished && !data.exists() {
        return Err(StoreError::corrupt(data.display(), "it is missing"));
    }
    for entry in read_directory(directory)? {
        let entry = entry.map_err(|error| failed("read", directory, &error))?;
        let (name, path) = (entry.file_name(), entry.path());
        let name = name.to_string_lossy();
        let is_half_a_snapshot = name.starts_with("snap.") && name.ends_with(".generating");
        let removed = match path.is_dir() {
            _ if path == mark => Ok(()),
            true if is_unfinished => fs::remove_dir_all(&path),
            false if is_unfinished || is_half_a_snapshot => fs::remove_file(&path),
            _ => Ok(()),
        };
        removed.map_err(|error| failed("remove", &path, &error))?;
    }
    if is_empty || is_unfinished {
        disk::mark(&mark)?;
        Watermark::create(directory)?;
    }
    verify_conf(&directory.join("conf"))
}

/// sled ignores a wrong checksum in its `conf` file, and would report a damaged setting as an
/// incompatible layout. It recreates a missing or empty file, which is harmless.
fn verify_conf(path: &Path) -> Result<(), StoreError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|error| failed("read", path, &error))?,
    };
    match bytes.split_last_chunk() {
        Some((settings, crc)) if crc32fast::hash(settings) != u32::from_le_bytes(*crc) => Err(
            StoreError::corrupt(path.display(), "its checksum does not match"),
        ),
        _ => Ok(()),
    }
}

/// The database is there, and durable.
pub(crate) fn finish(directory: &Path) -> Result<(), StoreError> {
    let mark = directory.join(UNFINISHED);
    match fs::remove_file(&mark) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => {
            removed.map_err(|error| failed("remove", &mark, &error))?;
            sync_file(directory)
        }
    }
}

impl SledDisk {
    /// Called after sled opened, before anything is written: whatever sled
    /// created is made durable here.
    pub(crate) fn open(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join("db");
        let data = File::open(&path).map_err(|error| failed("open", &path, &error))?;
        let disk = Self {
            directory: directory.to_owned(),
            data,
            blobs: directory.join("blobs"),
            synced_blobs: Mutex::new(BTreeSet::new()),
        };
        sync_file(&directory.join("conf"))?;
        disk.data
            .sync_all()
            .map_err(|error| failed("sync", &path, &error))?;
        disk.sync_blobs()?;
        sync_file(&disk.blobs)?;
        sync_file(directory)?;
        Ok(disk)
    }

    pub(crate) fn data_path(&self) -> PathBuf {
        self.directory.join("db")
    }

    pub(crate) fn blob_count(&self) -> Result<usize, StoreError> {
        Ok(read_directory(&self.blobs)?.count())
    }

    /// Makes everything durable that sled handed to the kernel.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        // Blobs before the data that refers to them.
        self.sync_blobs()?;
        let path = self.data_path();
        self.data
            .sync_data()
            .map_err(|error| failed("fdatasync", &path, &error))
    }

    /// There are none as long as values stay small, see `parts`. Should sled
    /// write one all the same, it is made durable like the rest.
    fn sync_blobs(&self) -> Result<(), StoreError> {
        let mut names = BTreeSet::new();
        for entry in read_directory(&self.blobs)? {
            let entry = entry.map_err(|error| failed("read", &self.blobs, &error))?;
            names.insert(entry.file_name().to_string_lossy().into_owned());
        }
        let mut synced = self
            .synced_blobs
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let fresh: Vec<_> = names.difference(&synced).collect();
        for name in &fresh {
            let path = self.blobs.join(name);
            match File::open(&path).and_then(|blob| blob.sync_all()) {
                // sled removes blobs at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(|error| failed("fsync", &path, &error))?,
            }
        }
        if !fresh.is_empty() {
            sync_file(&self.blobs)?;
        }
        *synced = names;
        Ok(())
    }
}
