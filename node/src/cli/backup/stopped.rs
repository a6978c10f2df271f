//! Opens the data directories of stopped cores for a backup. Opening a store changes its files, so
//! each is first copied to a scratch directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_admin::api::{Code, Problem};
use quorate_core::{OfflineBackup, StoppedCore};
use quorate_raft_store::{Engine, OfflineStore, SegmentEngine, SledEngine, StoreError};

use crate::cli::progress::size;
use crate::data_dir::{DataDirError, MESSAGE_LOG_DIR, StoppedDir};

/// Adds a warning for each directory or store that the backup does not use. Blocks.
pub(super) fn plan(
    paths: &[PathBuf],
    scratch: &Path,
    warnings: &mut Vec<String>,
) -> Result<OfflineBackup, Problem> {
    let dirs = paths.iter().map(|path| StoppedDir::open(path));
    let dirs = dirs.collect::<Result<Vec<_>, _>>().map_err(dir_problem)?;
    check_space(&dirs, scratch)?;
    let mut copies = Copies {
        scratch,
        count: 0,
        warnings,
    };
    let cores = dirs.iter().map(|dir| copies.open_core(dir));
    let cores = cores.collect::<Result<Vec<_>, _>>()?;
    let backup = OfflineBackup::plan(cores, env!("CARGO_PKG_VERSION").to_owned());
    let backup = backup.map_err(|error| Problem::usage(error.to_string()))?;
    for (path, dir) in paths.iter().zip(&dirs) {
        if backup.superseded.contains(&dir.node) {
            let path = path.display();
            warnings.push(format!(
                "leaving out {path}: the cluster has gone on without it"
            ));
        }
    }
    Ok(backup)
}

fn dir_problem(error: DataDirError) -> Problem {
    match error {
        DataDirError::Locked(path) => Problem::new(
            Code::TryAgain,
            format!("a node is running in {}", path.display()),
        )
        .with_hint("stop it, or back up the running cluster without --from"),
        error => Problem::usage(error.to_string()),
    }
}

fn check_space(dirs: &[StoppedDir], scratch: &Path) -> Result<(), Problem> {
    let needed: u64 = dirs.iter().map(|dir| tree_size(&dir.store)).sum();
    let disk = rustix::fs::statvfs(scratch).map_err(|error| scratch_problem(scratch, error))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if needed > free {
        let reason = format!("{} are needed, and {} are free", size(needed), size(free));
        return Err(scratch_problem(scratch, reason));
    }
    Ok(())
}

pub(super) fn scratch_problem(scratch: &Path, reason: impl std::fmt::Display) -> Problem {
    let error = format!("cannot copy the data to {}: {reason}", scratch.display());
    Problem::new(Code::Configuration, error).with_hint("choose another directory with --scratch")
}

/// Leaves out what cannot be read, which the copy then reports.
fn tree_size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| tree_size(&entry.path()))
            .sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}

struct Copies<'a> {
    scratch: &'a Path,
    count: usize,
    warnings: &'a mut Vec<String>,
}

impl Copies<'_> {
    fn open_core(&mut self, dir: &StoppedDir) -> Result<StoppedCore, Problem> {
        let metadata = self.open_store(&dir.store, SledEngine::open)?;
        let mut shards = BTreeMap::new();
        for number in 0..=u8::MAX {
            let path = dir.store.join(MESSAGE_LOG_DIR).join(number.to_string());
            if path.exists()
                && let Some(store) = self.open_store(&path, SegmentEngine::open)?
            {
                shards.insert(number, store);
            }
        }
        Ok(StoppedCore {
            node: dir.node,
            identity: dir.identity.clone(),
            metadata,
            shards,
        })
    }

    /// Returns `None` if the store is empty or unreadable.
    fn open_store<E: Engine>(
        &mut self,
        original: &Path,
        open_engine: fn(&Path) -> Result<E, StoreError>,
    ) -> Result<Option<OfflineStore>, Problem> {
        self.count += 1;
        let copy = self.scratch.join(self.count.to_string());
        let opened = match copy_store(original, &copy, self.warnings) {
            Ok(()) => open_engine(&copy)
                .and_then(|engine| OfflineStore::open(Arc::new(engine)))
                .map_err(|error| error.to_string()),
            Err(error) => match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    return Err(scratch_problem(self.scratch, error));
                }
                _ => Err(error.to_string()),
            },
        };
        Ok(opened.unwrap_or_else(|reason| {
            let original = original.display();
            self.warnings
                .push(format!("leaving out the store {original}: {reason}"));
            None
        }))
    }
}

/// The shards lie within the metadata group's directory, but are stores of their own.
fn copy_store(from: &Path, to: &Path, warnings: &mut Vec<String>) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if !entry.path().is_dir() {
            if copy_file(&entry.path(), &target)? > 0 {
                warnings.push(format!("{} has unreadable blocks", entry.path().display()));
            }
        } else if entry.file_name() != MESSAGE_LOG_DIR {
            copy_store(&entry.path(), &target, warnings)?;
        }
    }
    Ok(())
}

/// Returns the number of unreadable blocks. They become zeroes, which the checksums then expose.
fn copy_file(from: &Path, to: &Path) -> io::Result<usize> {
    const BLOCK_BYTES: usize = 4_096;
    let mut source = File::open(from)?;
    let mut target = File::create(to)?;
    if io::copy(&mut source, &mut target).is_ok() {
        return Ok(0);
    }
    let length = source.metadata()?.len();
    let mut buffer = [0; BLOCK_BYTES];
    let mut unreadable = 0;
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let block = &mut buffer[..(length - offset).min(BLOCK_BYTES as u64) as usize];
        if source.read_exact_at(block, offset).is_err() {
            block.fill(0);
            unreadable += 1;
        }
        target.write_all_at(block, offset)?;
    }
    Ok(unreadable)
}
