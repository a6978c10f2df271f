//! *Index files*, which let startup rebuild the in-memory index without reading old segments.
//!
//! A segment is *sealed* once a newer one exists. Its index file lists its writes in order, with
//! the positions of the values in place of the values. A segment whose index file is missing or
//! invalid is replayed instead, so the file is synced only when it is scrubbed.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_model::protocol::frame::{self, Format};
use rkyv::{Archive, Deserialize, Serialize};

use crate::engine::disk::{drop_cached, io_error, list_directory, remove_file};
use crate::engine::segments::index::{Key, ValueLocation};
use crate::{StoreError, Tree};

pub(crate) const FORMAT: Format = Format::new(*b"QSIX", 1);
const EXTENSION: &str = "index";

#[derive(Archive, Serialize, Deserialize, Debug, PartialEq, Eq)]
pub(crate) struct IndexFile {
    pub(crate) seal: Seal,
    pub(crate) writes: Vec<IndexedWrite>,
}

/// Identifies a sealed segment and its extent. An index file is valid only for an equal seal, so a
/// truncated segment is replayed, which reveals any lost frame.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) number: u64,
    pub(crate) salt: u64,
    pub(crate) file_bytes: u64,
    /// The number of the first frame in the next segment.
    pub(crate) end_frame: u64,
}

/// A write without its value.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexedWrite {
    pub(crate) tree: Tree,
    pub(crate) key: Key,
    /// The offset and length of the value in the segment file, or `None` for a removal.
    value: Option<(u32, u32)>,
}

impl IndexedWrite {
    pub(crate) fn new(tree: Tree, key: Key, location: Option<ValueLocation>) -> Self {
        let value = location.map(|location| (location.offset, location.length));
        Self { tree, key, value }
    }

    /// Where the value is, given that this write belongs to `segment`. `None` for a removal.
    pub(crate) fn location(self, segment: u64) -> Option<ValueLocation> {
        let (offset, length) = self.value?;
        Some(ValueLocation {
            segment,
            offset,
            length,
        })
    }
}

impl IndexFile {
    /// Reads the index file of the segment file at `segment`, if it has a valid one for `seal`.
    pub(crate) fn load(segment: &Path, seal: Seal) -> Option<Self> {
        let bytes = fs::read(index_path(segment)).ok()?;
        let index: Self = frame::decode(FORMAT, &bytes).ok()?;
        (index.seal == seal).then_some(index)
    }

    /// Writes this as the index file of the segment file at `segment`. A failure, as on a full
    /// disk, only makes the next startup slower, and is ignored.
    pub(crate) fn store(&self, segment: &Path) {
        let _ = fs::write(index_path(segment), frame::encode(FORMAT, self));
    }
}

/// Makes the index file of `segment` durable and uncached, and returns its size.
pub(crate) fn flush(segment: &Path) -> Result<usize, StoreError> {
    let path = index_path(segment);
    let flushed = fs::File::open(&path).and_then(|file| {
        file.sync_all()?;
        let bytes = file.metadata()?.len() as usize;
        drop_cached(&file, 0..bytes);
        Ok(bytes)
    });
    match flushed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        result => result.map_err(|error| io_error("fsync", &path, &error)),
    }
}

/// Deletes the index file of the segment file at `segment`, if it has one.
pub(crate) fn remove(segment: &Path) -> Result<(), StoreError> {
    let path = index_path(segment);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", &path, &error)),
        _ => Ok(()),
    }
}

/// Deletes the index files in `directory` that belong to none of the segment files in `segments`.
pub(crate) fn remove_orphans(directory: &Path, segments: &[PathBuf]) -> Result<(), StoreError> {
    let in_use: Vec<_> = segments.iter().map(|path| index_path(path)).collect();
    for path in list_directory(directory)? {
        let is_index = path.extension().is_some_and(|found| found == EXTENSION);
        if is_index && !in_use.contains(&path) {
            remove_file(&path)?;
        }
    }
    Ok(())
}

fn index_path(segment: &Path) -> PathBuf {
    segment.with_extension(EXTENSION)
}
