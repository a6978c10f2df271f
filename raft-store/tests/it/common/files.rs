//! Access to the files of the on-disk engines.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// The files that hold the writes: sled's `db` file, or the segment files, oldest first.
pub fn data_files(directory: &Path) -> Vec<PathBuf> {
    let mut paths = list_directory(directory);
    paths.retain(|path| path.ends_with("db") || path.to_string_lossy().ends_with(".segment"));
    paths
}

/// Copies an engine's files. sled's `blobs` directory is assumed to be empty.
pub fn copy_directory(directory: &Path) -> TempDir {
    let target = tempfile::tempdir().unwrap();
    for path in list_directory(directory) {
        let to = target.path().join(path.file_name().unwrap());
        if path.is_dir() {
            fs::create_dir(to).unwrap();
        } else {
            fs::copy(path, to).unwrap();
        }
    }
    target
}

pub fn edit_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}
