//! The *open index*: the writes of the newest segment so far, saved by each scrub and at a clean
//! stop. Startup uses it only to get past a damaged frame, whose keys would otherwise be lost.
//!
//! Frames are never rewritten, so an old copy is still true. A missing or invalid one is ignored.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_model::protocol::frame::{self, Format};
use rkyv::{Archive, Deserialize, Serialize};

use crate::engine::segments::index_file::IndexFile;

const FORMAT: Format = Format::new(*b"QSOI", 1);
const FILE_NAME: &str = "newest.keys";

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct OpenIndex {
    /// What the segment's index file would be if it had been sealed then.
    pub(crate) index: IndexFile,
    /// Where the frame `index.seal.end_frame` starts.
    pub(crate) end_offset: u64,
}

impl OpenIndex {
    /// Reads the index that is stored beside `segment`. The caller must check that the two match.
    pub(crate) fn load(segment: &Path) -> Option<Self> {
        frame::decode(FORMAT, &fs::read(path_beside(segment)).ok()?).ok()
    }

    /// All frames that it lists must be durable. Returns whether it was written.
    pub(crate) fn store(&self, segment: &Path) -> bool {
        fs::write(path_beside(segment), frame::encode(FORMAT, self)).is_ok()
    }
}

fn path_beside(segment: &Path) -> PathBuf {
    segment.with_file_name(FILE_NAME)
}

#[cfg(test)]
mod tests {
    use quorate_faults::golden::GoldenFile;

    use super::*;
    use crate::Tree;
    use crate::engine::segments::index::Key;
    use crate::engine::segments::index_file::{IndexedWrite, Seal};

    #[test]
    fn encoding_matches_golden_file() {
        let key = Key::new(b"key").unwrap();
        let index = IndexFile {
            seal: Seal {
                number: 3,
                salt: 0x1122_3344_5566_7788,
                file_bytes: 1 << 20,
                end_frame: 90,
            },
            writes: vec![IndexedWrite::new(Tree::Points, key, None)],
        };
        let open_index = OpenIndex {
            index,
            end_offset: 8_192,
        };
        let mut file = GoldenFile::default();
        file.push("the index", &frame::encode(FORMAT, &open_index));
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "open-index-v4.bin");
    }
}
