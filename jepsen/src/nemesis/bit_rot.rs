//! Flips bits in different entries of the message log on all cores, which must be stopped.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_checkers::rng::Rng;

use super::damage::list_files;
use crate::plan::fault::FileKind;

const FLIPS_PER_CORE: usize = 8;
/// In a segment, an entry follows its tree (1), the lengths of its key (1) and its value (4), and
/// its key (10). It starts with its format (8) and its checksum (8).
const PREFIX_BYTES: usize = 16;
const FORMAT: &[u8] = b"QLOG\x01\0\0\0";

struct StoredEntry {
    core: usize,
    path: PathBuf,
    offset: u64,
    length: u32,
}

/// Damages only entries that at least two other cores have. Returns the number of flips, or `None`
/// if there is no such entry.
pub(super) fn apply(data_dirs: &[PathBuf], seed: u64) -> anyhow::Result<Option<usize>> {
    // The copies of each entry, by its shard, key and checksum.
    let mut entries = BTreeMap::<_, Vec<StoredEntry>>::new();
    for (core, data_dir) in data_dirs.iter().enumerate() {
        for name in list_files(data_dir, FileKind::Segment)? {
            let shard = name.iter().nth_back(1).map(ToOwned::to_owned);
            let path = data_dir.join(name);
            for (start, bytes) in fs::read(&path)?.windows(PREFIX_BYTES + 16).enumerate() {
                if bytes[0] != 1 || bytes[1] != 10 || !bytes[PREFIX_BYTES..].starts_with(FORMAT) {
                    continue;
                }
                let copies = entries.entry((shard.clone(), bytes.to_vec())).or_default();
                // A repair supersedes the earlier copy.
                copies.retain(|copy| copy.core != core);
                copies.push(StoredEntry {
                    core,
                    path: path.clone(),
                    offset: (start + PREFIX_BYTES) as u64,
                    length: u32::from_le_bytes(bytes[2..6].try_into()?),
                });
            }
        }
    }
    let mut entries: Vec<_> = entries
        .into_values()
        .filter(|copies| copies.len() >= 3)
        .collect();
    let mut rng = Rng::new(seed);
    rng.shuffle(&mut entries);
    entries.truncate(FLIPS_PER_CORE * data_dirs.len());
    for (turn, copies) in entries.iter().enumerate() {
        let copy = &copies[turn % copies.len()];
        let offset = copy.offset + rng.below(copy.length.into());
        let file = File::options().read(true).write(true).open(&copy.path)?;
        let mut byte = [0_u8];
        file.read_exact_at(&mut byte, offset)?;
        file.write_all_at(&[byte[0] ^ (1 << rng.below(8))], offset)?;
    }
    Ok((!entries.is_empty()).then_some(entries.len()))
}
