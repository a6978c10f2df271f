use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::StoreError;
use crate::disk::{failed, read_directory, rename};
use crate::segments::SegmentOptions;
use crate::segments::file::SegmentFile;
use crate::segments::frame::SegmentHead;

const SPARE: &str = "spare";
const SEGMENT: &str = "segment";

/// Files for segments to come: one that is done with, or one that is being filled with zeroes
/// while the newest segment still has room.
#[derive(Debug)]
pub(crate) struct SpareSegments {
    directory: PathBuf,
    options: SegmentOptions,
    /// How large the next one is made.
    next_bytes: usize,
    ready: Option<PathBuf>,
    being_made: Option<JoinHandle<Result<PathBuf, StoreError>>>,
    /// Names are not used twice.
    made: u64,
}

impl SpareSegments {
    /// Removes what an earlier process had in stock.
    pub(crate) fn open(directory: &Path, options: SegmentOptions) -> Result<Self, StoreError> {
        for entry in read_directory(directory)? {
            let path = entry
                .map_err(|error| failed("read", directory, &error))?
                .path();
            if path.extension().is_some_and(|it| it == SPARE) {
                remove(&path)?;
            }
        }
        Ok(Self {
            directory: directory.to_owned(),
            options,
            next_bytes: options.first_bytes as usize,
            ready: None,
            being_made: None,
            made: 0,
        })
    }

    /// There is a segment of that size: the next one is to be larger.
    pub(crate) fn grow_from(&mut self, bytes: usize) {
        let larger = bytes.saturating_mul(2);
        let limit = self.options.largest_bytes as usize;
        self.next_bytes = self.next_bytes.max(larger).min(limit);
    }

    /// Has a file made if there is none.
    pub(crate) fn prepare(&mut self) -> Result<(), StoreError> {
        if self.ready.is_some() || self.being_made.is_some() {
            return Ok(());
        }
        let (path, bytes) = (self.new_path(), self.next_bytes);
        let builder = thread::Builder::new().name(String::from("quorate-segment"));
        let make = builder.spawn(move || make(&path, bytes).map(|()| path));
        let make = make.map_err(|error| failed("prepare a file in", &self.directory, &error))?;
        self.being_made = Some(make);
        Ok(())
    }

    /// A file with that head, and room for as many bytes after it.
    pub(crate) fn take(
        &mut self,
        head: SegmentHead,
        least_bytes: usize,
    ) -> Result<SegmentFile, StoreError> {
        let spare = self.take_prepared().map(|path| SegmentFile::open(&path));
        let spare = spare.transpose()?;
        let spare = match spare {
            Some(spare) if spare.bytes() >= least_bytes => spare,
            unfit => {
                if let Some(unfit) = unfit {
                    remove(unfit.path())?;
                }
                let path = self.new_path();
                // A disk that is nearly full may have room for what is needed now.
                make(&path, self.next_bytes.max(least_bytes))
                    .or_else(|_| make(&path, least_bytes))?;
                SegmentFile::open(&path)?
            }
        };
        spare.write(0, &head.encode())?;
        let path = self.directory.join(name(head.number));
        rename(spare.path(), &path)?;
        self.grow_from(spare.bytes());
        SegmentFile::open(&path)
    }

    /// The file is done with, unless somebody still reads it: then it is left to them.
    pub(crate) fn give_back(&mut self, file: Arc<SegmentFile>) -> Result<(), StoreError> {
        let has_one = self.ready.is_some() || self.being_made.is_some();
        let file = match Arc::try_unwrap(file) {
            Ok(file) if !has_one && file.bytes() >= self.next_bytes => file,
            Ok(file) => return remove(file.path()),
            Err(file) => return remove(file.path()),
        };
        let path = self.new_path();
        // It must not be found as a segment once it is written to.
        rename(file.path(), &path)?;
        self.ready = Some(path);
        Ok(())
    }

    fn take_prepared(&mut self) -> Option<PathBuf> {
        let Some(being_made) = self.being_made.take() else {
            return self.ready.take();
        };
        match being_made.join() {
            // It may have become possible since.
            Ok(made) => made.ok(),
            Err(_) => panic!("the thread that prepares segments panicked"),
        }
    }

    fn new_path(&mut self) -> PathBuf {
        self.made += 1;
        self.directory.join(format!("{}.{SPARE}", self.made))
    }
}

impl Drop for SpareSegments {
    fn drop(&mut self) {
        if let Some(being_made) = self.being_made.take() {
            // What it made, or why not, is of no use any more.
            let _ = being_made.join();
        }
    }
}

pub(crate) fn name(number: u64) -> String {
    format!("{number:016x}.{SEGMENT}")
}

/// The segments in the directory, oldest first.
pub(crate) fn segments(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut paths = Vec::new();
    for entry in read_directory(directory)? {
        let path = entry
            .map_err(|error| failed("read", directory, &error))?
            .path();
        if path.extension().is_some_and(|it| it == SEGMENT) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// Zeroes that are written, not promised: a block that has its place needs no note in the
/// file system when it is written to.
fn make(path: &Path, bytes: usize) -> Result<(), StoreError> {
    const CHUNK: &[u8] = &[0; 256 << 10];
    let make = || {
        let mut file = File::create(path)?;
        let mut left = bytes;
        while left > 0 {
            let length = left.min(CHUNK.len());
            file.write_all(&CHUNK[..length])?;
            left -= length;
        }
        file.sync_all()
    };
    make().map_err(|error| {
        // Half of a file helps nobody, and takes room from others.
        let _ = fs::remove_file(path);
        failed("write", path, &error)
    })
}

fn remove(path: &Path) -> Result<(), StoreError> {
    fs::remove_file(path).map_err(|error| failed("remove", path, &error))
}
