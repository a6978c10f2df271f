//! Compares a shard with the cluster state. Each store of a copy that was made while the core ran
//! can be valid, although they are of different ages.
//!
//! Either Raft group refers only to what the other has already committed. So a reference that is
//! read first must be found by a later linearizable read of the other group, however far this
//! core's replicas lag. See `docs/design/storage.md`.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::ObjectId;
use quorate_raft_store::StoreError;

use crate::message_log::Shard;
use crate::scrub::status::{Mismatch, Scrub};
use crate::state::core::Core;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A group cannot be read yet.
#[derive(Debug)]
pub(crate) struct Unavailable;

/// Makes the comparison once, and records a mismatch until this incarnation ends.
pub(crate) async fn run(scrub: Arc<Scrub>, core: Core, shard: Shard) {
    let found = loop {
        match find_mismatch(&core, &shard).await {
            Ok(found) => break found,
            Err(Unavailable) => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    if let Some(mismatch) = found {
        tracing::error!(
            %mismatch,
            "the stores of this core are of different ages; stop it, run `quorate backup create \
             FILE --from DIR` on its data directory, and restore that backup"
        );
        scrub.status.lock().mismatch = Some(mismatch);
    }
}

pub(crate) async fn find_mismatch(
    core: &Core,
    shard: &Shard,
) -> Result<Option<Mismatch>, Unavailable> {
    let number = shard.number;
    shard.replica.catch_up().await.map_err(|_| Unavailable)?;
    let routed_at = shard.index().map_err(|_| Unavailable)?.max_revision();
    let newest_object = shard.objects().ids().map(ObjectId::object).max();

    let read = core.read(|state| {
        let view = state.view();
        let catalog = view.catalog();
        let is_unknown = |id| !catalog.contains(id) && !catalog.is_deleted(id);
        if routed_at > state.revision() {
            return Err(Mismatch::Revision {
                shard: number,
                routed_at,
            });
        }
        if newest_object.is_some_and(|id| id != ObjectId::DELAYED && is_unknown(id)) {
            return Err(Mismatch::Object { shard: number });
        }
        // A closed shard gets no message that a cursor could skip, so a rebuild adds no jump to it.
        let is_closed = view.shard_map().is_some_and(|map| map.is_closed(number));
        if shard.stores_objects || is_closed {
            return Ok(None);
        }
        Ok(Some(state.sessions_snapshot()))
    });
    let sessions = match read.await.map_err(|_| Unavailable)?.value {
        Ok(Some(sessions)) => sessions,
        Ok(None) => return Ok(None),
        Err(mismatch) => return Ok(Some(mismatch)),
    };

    shard.replica.catch_up().await.map_err(|_| Unavailable)?;
    let end = shard.end_offset();
    let scan = shard.offload(move || Ok::<_, StoreError>(sessions.highest_cursor(number)));
    let cursor = scan.await.map_err(|_| Unavailable)?;
    Ok((cursor > end).then_some(Mismatch::Cursor {
        shard: number,
        end,
        cursor,
    }))
}
