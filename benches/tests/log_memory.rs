//! Measures the heap memory with which the segment engine locates the entries of a long log.
//! This binary has a single test, because the allocator counts the allocations of all threads.

use quorate_benches::counting_allocator::CountingAllocator;
use quorate_raft_store::{Engine, SegmentEngine, SegmentOptions, Tree, Write};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const ENTRIES: u64 = 40_000;
const BATCH_ENTRIES: u64 = 100;
const MAX_BYTES_PER_ENTRY: u64 = 8;
const SEGMENT_BYTES: u32 = 512 << 10;

/// The key of the entry's first part.
fn key(index: u64) -> Vec<u8> {
    [&index.to_be_bytes()[..], &[0, 0]].concat()
}

fn value(index: u64) -> Vec<u8> {
    vec![index as u8; (1 + index * 37 % 61) as usize]
}

#[test]
fn locating_an_entry_takes_a_few_bytes_of_memory() {
    let directory = tempfile::tempdir().unwrap();
    let options = SegmentOptions {
        initial_segment_bytes: SEGMENT_BYTES,
        max_segment_bytes: SEGMENT_BYTES,
    };
    let before = CountingAllocator::live_bytes();
    let check = |engine: &SegmentEngine| {
        let bytes = (CountingAllocator::live_bytes() - before) as u64;
        assert!(
            bytes <= ENTRIES * MAX_BYTES_PER_ENTRY,
            "{ENTRIES} entries take {bytes} bytes"
        );
        for index in (0..ENTRIES).step_by(97) {
            let stored = engine.get(Tree::Log, &key(index)).unwrap();
            assert_eq!(stored, Some(value(index)));
        }
    };

    let engine = SegmentEngine::open_with(directory.path(), options).unwrap();
    for batch in 0..ENTRIES / BATCH_ENTRIES {
        let indexes = batch * BATCH_ENTRIES..(batch + 1) * BATCH_ENTRIES;
        let writes = indexes.map(|index| Write::put(Tree::Log, key(index), value(index)));
        engine.write(writes.collect()).unwrap();
    }
    // Starts a new segment. The writes of the newest one are also kept for its index file.
    let large = Write::put(Tree::Log, key(ENTRIES), vec![0; SEGMENT_BYTES as usize]);
    engine.write(vec![large]).unwrap();
    engine.sync().unwrap();
    check(&engine);

    drop(engine);
    check(&SegmentEngine::open_with(directory.path(), options).unwrap());
}
