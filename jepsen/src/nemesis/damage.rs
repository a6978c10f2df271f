//! Damages the data directory of a stopped node.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_checkers::rng::Rng;

use crate::plan::fault::{Damage, FileKind};

const FLIPS: usize = 8;

impl FileKind {
    /// `path` is relative to the data directory. Files outside the current store, such as a damaged
    /// store that the node has set aside, have no kind.
    fn of(path: &Path) -> Option<Self> {
        let path = path.to_str()?;
        if path == "identity" {
            return Some(Self::Identity);
        }
        let (store, path) = path.strip_prefix("raft-")?.split_once('/')?;
        u64::from_str_radix(store, 16).ok()?;
        match path {
            "db" => Some(Self::Database),
            "conf" => Some(Self::DatabaseConfig),
            _ if path.starts_with("snap") || path.starts_with("blobs/") => Some(Self::Snapshot),
            _ if path.ends_with("watermark") => Some(Self::Watermark),
            _ if path.ends_with(".segment") => Some(Self::Segment),
            _ => None,
        }
    }
}

impl Damage {
    /// Returns a description of what was done.
    pub(super) fn apply(self, data_dir: &Path) -> anyhow::Result<String> {
        let (Self::FlipBits { file, seed } | Self::Truncate { file, seed }) = self else {
            fs::remove_dir_all(data_dir)?;
            return Ok("the data directory was deleted".to_owned());
        };
        let mut rng = Rng::new(seed);
        // A young store has no snapshot files, and holds their contents in its main file.
        let (name, mut bytes) = match pick_file(data_dir, file, &mut rng)? {
            None if file == FileKind::Snapshot => {
                pick_file(data_dir, FileKind::Database, &mut rng)?
            }
            picked => picked,
        }
        .with_context(|| format!("there is no {file:?} file"))?;
        // Files are padded with zeros, where damage would destroy no data.
        let data = (0..bytes.len()).filter(|offset| bytes[*offset] != 0);
        let mut data: Vec<usize> = data.collect();
        let description = if matches!(self, Self::Truncate { .. }) {
            let length = *rng.pick(&data);
            bytes.truncate(length);
            format!("{} was truncated to {length} bytes", name.display())
        } else {
            let flips = FLIPS.min(data.len());
            for _ in 0..flips {
                let offset = data.swap_remove(rng.below(data.len() as u64) as usize);
                bytes[offset] ^= 1_u8 << rng.below(8);
            }
            format!("{flips} bits of {} were flipped", name.display())
        };
        fs::write(data_dir.join(name), bytes)?;
        Ok(description)
    }
}

/// Returns the relative path and the contents of a random file of this kind that holds data.
fn pick_file(
    data_dir: &Path,
    kind: FileKind,
    rng: &mut Rng,
) -> anyhow::Result<Option<(PathBuf, Vec<u8>)>> {
    let mut files = list_files(data_dir, kind)?;
    rng.shuffle(&mut files);
    for path in files {
        let bytes = fs::read(data_dir.join(&path))?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(Some((path, bytes)));
        }
    }
    Ok(None)
}

/// Returns the sorted, relative paths of the files of this kind.
pub(super) fn list_files(data_dir: &Path, kind: FileKind) -> anyhow::Result<Vec<PathBuf>> {
    let mut dirs = vec![PathBuf::new()];
    let mut files = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(data_dir.join(&dir))? {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                dirs.push(path);
            } else if FileKind::of(&path) == Some(kind) {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_changes_the_data_of_exactly_one_file_of_its_kind() {
        let names = [
            "identity",
            "raft-1f/db",
            "raft-1f/conf",
            "raft-1f/snap.00A0",
            "raft-1f/messages/0/watermark",
            "raft-1f/messages/0/01.segment",
            "raft-1f.old/db",
        ];
        let data = b"some data";
        let padded = [&data[..], &[0; 1_000][..]].concat();
        for (file, expected) in FileKind::ALL.into_iter().zip(names) {
            let seed = 1;
            for damage in [
                Damage::FlipBits { file, seed },
                Damage::Truncate { file, seed },
            ] {
                let dir = tempfile::tempdir().unwrap();
                for path in names.map(|name| dir.path().join(name)) {
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(path, &padded).unwrap();
                }
                assert!(damage.apply(dir.path()).unwrap().contains(expected));
                for name in names {
                    let is_intact = fs::read(dir.path().join(name)).unwrap().starts_with(data);
                    assert_eq!(is_intact, name != expected, "{damage:?}: {name}");
                }
            }
        }
    }
}
