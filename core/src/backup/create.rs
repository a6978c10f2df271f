//! Streams a backup of the running cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::NodeId;
use quorate_model::message_log::ReplicaState;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::backup::export::{ExportService, Purpose, RaftGroup};
use crate::backup::file::{BackupHeader, Encoder};
use crate::backup::source::Source;
use crate::local::context::NodeContext;
use crate::state::core::Core;

/// How long to keep trying a shard's replicas, for example while it has no leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A reader that takes nothing for this long is abandoned.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const QUEUED_PARTS: usize = 4;

/// The consecutive parts of a backup file. Dropping the receiver cancels the backup.
pub type BackupStream = mpsc::Receiver<Bytes>;

/// Sends the stream to `started` once the contents of the backup are fixed, and then fills it.
pub(crate) async fn run(
    context: Arc<NodeContext>,
    exports: Arc<ExportService>,
    started: oneshot::Sender<Result<BackupStream, String>>,
) {
    let core = exports.peers.core().clone();
    let source = Source::new(exports, context.platform.random() as u64, Purpose::Backup);
    let work = async {
        match open(&context, &core, &source).await {
            Ok(header) => {
                let (sender, receiver) = mpsc::channel(QUEUED_PARTS);
                let _ = started.send(Ok(receiver));
                if stream(&header, &source, &sender).await.is_none() {
                    tracing::warn!("backup abandoned: its reader has left or stalled");
                }
            }
            Err(error) => drop(started.send(Err(error))),
        }
    };
    source.keep_alive(work).await;
    source.close().await;
}

async fn open(context: &NodeContext, core: &Core, source: &Source) -> Result<BackupHeader, String> {
    let clock_offset = core.read_local(|state| state.view().clock_offset());
    let started = clock_offset.to_wall(core.entry_time());
    let read = core.read(|state| {
        let view = state.view();
        let count = view.log_layout()?.shard_count();
        let shards = copy_order(count, |shard| view.is_object_shard(shard));
        Some((view.cluster()?.clone(), shards))
    });
    let read = read.await.map_err(|error| error.to_string())?;
    let (cluster, shards) = read.value.ok_or("the cluster is not formed yet")?;
    // This notes the sources' positions, which must not be ahead of the shards.
    source.start(core.node()).await?;
    for shard in shards {
        let opened = open_shard(core, source, shard).await;
        opened.map_err(|error| format!("cannot copy shard {shard}: {error}"))?;
    }
    // Copy the metadata after the shards. Otherwise a shard could trim messages in between that the
    // older copy of a session still needs.
    source.open(RaftGroup::Metadata, core.node()).await?;
    Ok(BackupHeader {
        cluster: cluster.id,
        cluster_name: cluster.name,
        cluster_version: core.read_local(|state| state.view().cluster_version()),
        release: context.settings.version.clone(),
        started,
    })
}

/// A delayed message, or one in a republishing sink, leaves its shard once the session shards
/// have stored it. If those were copied first, it could be in neither copy. The lowest object shard
/// has the delayed messages, which also go to the other object shards.
fn copy_order(count: u8, is_object_shard: impl Fn(u8) -> bool) -> Vec<u8> {
    let mut shards = Vec::from_iter(0..count);
    shards.sort_by_key(|shard| !is_object_shard(*shard));
    shards
}

async fn start_and_open(source: &Source, group: RaftGroup, core: NodeId) -> Result<(), String> {
    source.start(core).await?;
    source.open(group, core).await
}

/// Prefers this core's replica, which no other node's failure can interrupt.
async fn open_shard(core: &Core, source: &Source, shard: u8) -> Result<(), String> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    let mut error = String::from("no core stores it");
    while Instant::now() < deadline {
        let replicas = core.read_local(|state| {
            let placement = state.view().log_layout()?.shard(shard)?;
            Some(placement.nodes(ReplicaState::has_data).collect::<Vec<_>>())
        });
        let mut replicas = replicas.unwrap_or_default();
        replicas.sort_by_key(|replica| *replica != core.node());
        for replica in replicas {
            match start_and_open(source, RaftGroup::Shard(shard), replica).await {
                Ok(()) => return Ok(()),
                Err(reason) => error = reason,
            }
        }
        sleep(RETRY_DELAY).await;
    }
    Err(error)
}

/// Returns `None` if the reader has gone or stalled.
async fn stream(
    header: &BackupHeader,
    source: &Source,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let send = async |part: Vec<u8>| sender.send_timeout(part.into(), STALL_TIMEOUT).await.ok();
    let mut encoder = Encoder::default();
    send(encoder.start(header)).await?;
    let result = loop {
        match source.next().await {
            Ok(Some(record)) => send(encoder.record(record)).await?,
            end => break end.map(drop),
        }
        // A local replica is always ready, and this thread also runs Raft.
        tokio::task::yield_now().await;
    };
    match &result {
        Ok(()) => tracing::info!("backup finished"),
        Err(error) => tracing::warn!(%error, "backup failed"),
    }
    send(encoder.finish(result)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_shards_are_copied_before_session_shards() {
        let order = copy_order(6, |shard| [2, 5].contains(&shard));
        assert_eq!(order, [2, 5, 0, 1, 3, 4]);
    }
}
