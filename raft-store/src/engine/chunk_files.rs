//! Stores the chunks of each Raft snapshot in a plain file, for an engine that cannot hold large
//! amounts of data cheaply. See `docs/design/storage.md`.
//!
//! The file `snapshot-SEQUENCE` is a series of chunks, each preceded by its length as a
//! little-endian `u64`. The chunks carry their own checksums.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::StoreError;
use crate::engine::descriptors;
use crate::engine::disk::{self, io_error};

const NAME_PREFIX: &str = "snapshot-";
const LENGTH_BYTES: u64 = 8;

/// The snapshot files in one directory. All methods block.
#[derive(Debug)]
pub struct ChunkFiles {
    directory: PathBuf,
    /// For each file that has been read, the offsets of its chunks as far as they are known.
    offsets: Mutex<BTreeMap<u64, Vec<u64>>>,
    /// The snapshot that was read last. The kernel reads ahead only while its file stays open.
    last_read: Mutex<Option<(u64, Arc<File>)>>,
}

impl ChunkFiles {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            offsets: Mutex::default(),
            last_read: Mutex::default(),
        }
    }

    /// Durably appends `chunks` to the file of snapshot `sequence`, creating it if necessary.
    pub(crate) fn append(&self, sequence: u64, chunks: &[Vec<u8>]) -> Result<(), StoreError> {
        let path = self.path(sequence);
        let is_new = !path.exists();
        let write = || -> io::Result<()> {
            let mut file =
                descriptors::open(|| OpenOptions::new().create(true).append(true).open(&path))?;
            for chunk in chunks {
                file.write_all(&(chunk.len() as u64).to_le_bytes())?;
                file.write_all(chunk)?;
            }
            file.sync_data()
        };
        write().map_err(|error| io_error("write", &path, &error))?;
        if is_new {
            disk::sync_file(&self.directory)
        } else {
            Ok(())
        }
    }

    /// Returns `None` if the file is missing or ends before the chunk does.
    pub(crate) fn read(&self, sequence: u64, index: u32) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.path(sequence);
        let read = || -> io::Result<Vec<u8>> {
            let file = self.open(sequence)?;
            let (start, end) = self.locate(&file, sequence, index as usize)?;
            let mut chunk = vec![0; (end - start) as usize];
            file.read_exact_at(&mut chunk, start)?;
            Ok(chunk)
        };
        match read() {
            Ok(chunk) => Ok(Some(chunk)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Ok(None),
                _ => Err(io_error("read", &path, &error)),
            },
        }
    }

    /// Makes the next reads of a snapshot show what the disk holds.
    pub(crate) fn reload(&self, sequence: u64) {
        self.offsets.lock().remove(&sequence);
        self.last_read.lock().take();
        if let Ok(file) = self.open(sequence)
            && let Ok(metadata) = file.metadata()
        {
            disk::drop_cached(&file, 0..metadata.len() as usize);
        }
    }

    fn open(&self, sequence: u64) -> io::Result<Arc<File>> {
        let mut last_read = self.last_read.lock();
        if let Some((last, file)) = &*last_read
            && *last == sequence
        {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(descriptors::open(|| File::open(self.path(sequence)))?);
        *last_read = Some((sequence, Arc::clone(&file)));
        Ok(file)
    }

    /// Returns the offsets at which the contents of a chunk start and end.
    fn locate(&self, file: &File, sequence: u64, index: usize) -> io::Result<(u64, u64)> {
        let file_bytes = file.metadata()?.len();
        let mut by_sequence = self.offsets.lock();
        let offsets = by_sequence.entry(sequence).or_insert_with(|| vec![0]);
        while offsets.len() < index + 2 {
            let offset = offsets[offsets.len() - 1];
            let mut length = [0; LENGTH_BYTES as usize];
            file.read_exact_at(&mut length, offset)?;
            let end = (offset + LENGTH_BYTES).saturating_add(u64::from_le_bytes(length));
            if end > file_bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            offsets.push(end);
        }
        Ok((offsets[index] + LENGTH_BYTES, offsets[index + 1]))
    }

    /// Succeeds if the file does not exist.
    pub(crate) fn remove(&self, sequence: u64) -> Result<(), StoreError> {
        self.offsets.lock().remove(&sequence);
        self.last_read.lock().take_if(|(last, _)| *last == sequence);
        let path = self.path(sequence);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error("remove", &path, &error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn remove_all_except(&self, kept: Option<u64>) -> Result<(), StoreError> {
        for path in disk::list_directory(&self.directory)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some(suffix) = name.strip_prefix(NAME_PREFIX)
                && let Ok(sequence) = suffix.parse::<u64>()
                && Some(sequence) != kept
            {
                self.remove(sequence)?;
            }
        }
        Ok(())
    }

    fn path(&self, sequence: u64) -> PathBuf {
        self.directory.join(format!("{NAME_PREFIX}{sequence}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_read_in_any_order_unless_truncated() {
        let directory = tempfile::tempdir().unwrap();
        let files = ChunkFiles::new(directory.path());
        let chunks = [vec![1; 10], vec![2; 100_000], vec![3; 1]];
        files.append(1, &chunks[..2]).unwrap();
        files.append(1, &chunks[2..]).unwrap();
        for index in [2_u32, 0, 1] {
            let chunk = files.read(1, index).unwrap();
            assert_eq!(chunk.as_ref(), Some(&chunks[index as usize]));
        }
        assert_eq!(files.read(1, 3), Ok(None));
        assert_eq!(files.read(2, 0), Ok(None));

        let bytes = fs::read(files.path(1)).unwrap();
        fs::write(files.path(1), &bytes[..1_000]).unwrap();
        let reopened = ChunkFiles::new(directory.path());
        assert_eq!(reopened.read(1, 1), Ok(None));
    }
}
