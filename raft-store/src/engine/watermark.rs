//! The watermark: a record, outside an engine's data files, of how many writes (sled batches or
//! segment frames) the engine has acknowledged.
//!
//! From the data files alone, recovery cannot tell damage to the newest writes from a write that a
//! crash interrupted. The watermark is advanced after the data is durable and before the write is
//! acknowledged, so recovering fewer writes than it records means that data was lost. Advancing it
//! does not sync, so after a power loss it may lag and miss damage to the latest writes. See
//! `docs/design/storage.md`.
//!
//! ```text
//! "QWMARK01" | writes (8) | first segment (8) | checksum (8)
//! ```
//!
//! Widths are in bytes and integers are little-endian. The file holds two copies of the record.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::StoreError;
use crate::engine::disk::{self, io_error};

const FILE_NAME: &str = "watermark";
const MAGIC: [u8; 8] = *b"QWMARK01";
const RECORD_BYTES: usize = 32;
/// The copies are in different blocks, so one torn or damaged block is harmless.
const COPY_OFFSETS: [usize; 2] = [0, 4096];

/// Neither field ever decreases, so the greater of two records is the newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    /// Durable sled batches or segment frames since the store was created.
    writes: u64,
    /// The number of the oldest segment file that must exist. Segments are numbered from 1. Unused
    /// by the sled engine.
    first_segment: u64,
}

impl Record {
    fn encode(self) -> [u8; RECORD_BYTES] {
        let mut bytes = [0; RECORD_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..16].copy_from_slice(&self.writes.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_segment.to_le_bytes());
        let checksum = xxh3_64(&bytes[..24]);
        bytes[24..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let field = |offset: usize| Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?));
        let record = Self {
            writes: field(8)?,
            first_segment: field(16)?,
        };
        // Encoding the fields again verifies both the magic and the checksum.
        bytes.starts_with(&record.encode()).then_some(record)
    }
}

#[derive(Debug)]
pub(crate) struct Watermark {
    path: PathBuf,
    file: File,
    record: Record,
}

impl Watermark {
    pub(crate) fn exists(directory: &Path) -> Result<bool, StoreError> {
        let path = directory.join(FILE_NAME);
        fs::exists(&path).map_err(|error| io_error("read", &path, &error))
    }

    /// Atomically creates the watermark of an empty store. Updates overwrite it in place.
    pub(crate) fn create(directory: &Path) -> Result<(), StoreError> {
        let path = directory.join(FILE_NAME);
        let temporary = path.with_extension("tmp");
        let record = Record {
            writes: 0,
            first_segment: 1,
        };
        File::create(&temporary)
            .and_then(|file| write_copies(&file, record).and_then(|()| file.sync_all()))
            .map_err(|error| io_error("write", &temporary, &error))?;
        disk::rename(&temporary, &path)
    }

    /// Opens the watermark and loads the newer of its valid copies. A missing file, or one without
    /// a valid copy, is corruption.
    pub(crate) fn open(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join(FILE_NAME);
        let bytes = fs::read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::corrupt(path.display(), "it is missing"),
            _ => io_error("read", &path, &error),
        })?;
        let record = COPY_OFFSETS
            .into_iter()
            .filter_map(|offset| Record::decode(bytes.get(offset..)?))
            .max()
            .ok_or_else(|| StoreError::corrupt(path.display(), "it has no valid record"))?;
        let file = OpenOptions::new().write(true).open(&path);
        let file = file.map_err(|error| io_error("open", &path, &error))?;
        Ok(Self { path, file, record })
    }

    pub(crate) fn writes(&self) -> u64 {
        self.record.writes
    }

    pub(crate) fn first_segment(&self) -> u64 {
        self.record.first_segment
    }

    /// Fails if fewer writes were recovered from `data_path` than were acknowledged.
    pub(crate) fn check(&self, data_path: &Path, recovered: u64) -> Result<(), StoreError> {
        let acknowledged = self.record.writes;
        if recovered < acknowledged {
            let detail = format!("only {recovered} of {acknowledged} acknowledged writes remain");
            return Err(StoreError::corrupt(data_path.display(), detail));
        }
        Ok(())
    }

    /// Records that a total of `writes` writes are durable. Does not sync: the page cache outlives
    /// the process, and the older value left by a power loss is still a valid lower bound.
    pub(crate) fn advance(&mut self, writes: u64) -> Result<(), StoreError> {
        assert!(
            writes >= self.record.writes,
            "the watermark must not decrease"
        );
        self.record.writes = writes;
        write_copies(&self.file, self.record).map_err(|error| io_error("write", &self.path, &error))
    }

    /// Like `advance`, and permits deleting the segments up to and including `segment`. Syncs,
    /// because with an older record, recovery would report the deleted segments as lost.
    pub(crate) fn release_segments_through(
        &mut self,
        segment: u64,
        writes: u64,
    ) -> Result<(), StoreError> {
        self.record.first_segment = self.record.first_segment.max(segment + 1);
        self.advance(writes)?;
        let result = self.file.sync_data();
        result.map_err(|error| io_error("fdatasync", &self.path, &error))
    }
}

impl Drop for Watermark {
    fn drop(&mut self) {
        // On failure, the value on disk is still a valid lower bound.
        let _ = self.file.sync_data();
    }
}

fn write_copies(file: &File, record: Record) -> io::Result<()> {
    let bytes = record.encode();
    COPY_OFFSETS
        .into_iter()
        .try_for_each(|offset| file.write_all_at(&bytes, offset as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_damaged_copy_does_not_lower_the_watermark() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE_NAME);
        Watermark::create(directory.path()).unwrap();
        let open = || Watermark::open(directory.path()).unwrap();
        open().advance(7).unwrap();
        let intact = fs::read(&path).unwrap();
        let copies = COPY_OFFSETS.map(|offset| offset..offset + RECORD_BYTES);
        for offset in copies.into_iter().flatten() {
            let mut bytes = intact.clone();
            bytes[offset] ^= 1;
            fs::write(&path, bytes).unwrap();
            let watermark = open();
            assert!(watermark.check(&path, 6).is_err(), "byte {offset}");
            assert!(watermark.check(&path, 7).is_ok(), "byte {offset}");
        }
    }

    #[test]
    fn record_matches_golden_file() {
        let record = Record {
            writes: 70,
            first_segment: 3,
        };
        let mut file = quorate_faults::golden::GoldenFile::default();
        file.push("the record", &record.encode());
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "watermark-v4.bin");
    }
}
