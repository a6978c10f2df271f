//! Tests that a restarted Raft leader never serves a read older than a write that it acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::{MemoryNetwork, ReadError};
use quorate_raft_store::{Engine, MemoryEngine, Tree, Write};

use crate::support::*;

/// Size of the last value written. Only an append request that carries this value is larger, which
/// is how the test recognises such requests.
const LARGE_VALUE_BYTES: usize = 4 * 1024;
const COMMIT_INDEX_KEY: &[u8] = b"committed";

/// The commit index on disk may be stale, so a restarted leader must not resume its term and serve
/// reads at once. Here that index precedes the last write, and the followers' responses to appends
/// of that write are dropped. A read must wait rather than return the old value.
#[tokio::test]
async fn restarted_leader_reads_its_acknowledged_writes() {
    let network = MemoryNetwork::default();
    let mut engines: Vec<Arc<dyn Engine>> = Vec::new();
    let mut cores = Vec::new();
    for id in [1, 2, 3] {
        let engine = Arc::new(MemoryEngine::new());
        engines.push(engine.clone());
        cores.push(start(config(id, 1), engine, &network).await);
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    let leader = wait_until("a leader", || find_leader(&cores)).await.node();
    let id = leader.get();
    let leader_index = usize::try_from(id - 1).unwrap();
    let engine = engines.remove(leader_index);
    let leader_core = cores.remove(leader_index);
    // The commit index reaches the store only together with the next entry, so write twice to be
    // sure that one is stored.
    for value in ["older", "old"] {
        write_setting(&leader_core, "key", value).await;
    }
    // The followers can commit an entry before the leader has stored it.
    let stored_commit_index = || engine.get(Tree::Meta, COMMIT_INDEX_KEY).unwrap();
    let old_commit_index = Write::Put {
        tree: Tree::Meta,
        key: COMMIT_INDEX_KEY.to_vec(),
        value: wait_until("a stored commit index", stored_commit_index).await,
    };
    // Random, so that compression cannot make the entry small.
    let value = random_letters(LARGE_VALUE_BYTES, 1);
    write_setting(&leader_core, "key", &value).await;
    stop(leader_core, &network).await;
    // Roll the stored commit index back to before the last write.
    engine.write(vec![old_commit_index]).unwrap();

    let drop_responses = Arc::new(AtomicBool::new(true));
    let link_drop_responses = Arc::clone(&drop_responses);
    let should_drop = move |request: &Bytes| {
        link_drop_responses.load(Ordering::Relaxed) && request.len() > LARGE_VALUE_BYTES
    };
    let core = start_lossy(config(id, 2), engine, &network, should_drop).await;
    let short_timeout = Duration::from_secs(1);
    let early_read = core
        .read_with_timeout(short_timeout, |state| {
            state.view().setting("key").map(str::to_owned)
        })
        .await;
    match early_read {
        Err(ReadError::Timeout) => {}
        // A new election may already have committed the write again.
        Ok(read) if read.value.as_ref() == Some(&value) => {}
        stale => panic!("expected a timeout or the latest value, got {stale:?}"),
    }
    drop_responses.store(false, Ordering::Relaxed);
    assert_eq!(read_setting(&core, "key").await, value);
    cores.push(core);
    stop_all(cores, &network).await;
}
