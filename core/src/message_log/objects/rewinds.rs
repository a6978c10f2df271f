//! Puts the catalog's stream sinks into effect in the object shard. The leader compares the two in
//! every step, so a creation or rewind completes whichever node fails after its commit.

use std::time::Duration;

use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{Attachment, ObjectCommand, Rewind};
use quorate_model::object::StreamStart;
use quorate_model::protocol::feed::FeedRefusal;
use tokio::time::timeout;

use super::read::in_cluster_time;
use super::snapshot::{ObjectSnapshot, SeekTarget};
use crate::message_log::Shard;
use crate::message_log::index::IndexError;
use crate::state::core::Core;

/// Several steps of the leader.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The next command for each sink whose attachment is missing or outdated.
pub(super) async fn commands(
    core: &Core,
    shard: &Shard,
) -> Result<Vec<(ObjectId, ObjectCommand)>, IndexError> {
    let catalog = core.read_local(|state| state.view().catalog_of(shard.number));
    let Some(catalog) = catalog else {
        return Ok(Vec::new());
    };
    let tables = shard.objects();
    let mut commands = Vec::new();
    for sink in catalog.connectors() {
        if let Some(input) = sink.spec.input()
            && !tables.is_attached(sink.id, input.rewinds)
            && let Some(stream) = catalog.whole().stream_of(&sink.spec)
        {
            let attachment = Attachment {
                stream: stream.id,
                rewinds: input.rewinds,
            };
            let start = in_cluster_time(core, input.start);
            let snapshot = ObjectSnapshot::of(shard)?;
            let build = move || command(&snapshot, attachment, start);
            commands.push((sink.id, shard.offload(build).await?));
        }
    }
    Ok(commands)
}

/// A start outside the stream stands for its nearest end.
fn command(
    snapshot: &ObjectSnapshot,
    attachment: Attachment,
    start: StreamStart,
) -> Result<ObjectCommand, IndexError> {
    let progress = snapshot.progress(attachment.stream);
    let target = match start {
        StreamStart::Earliest => SeekTarget::Ordinal(0),
        StreamStart::Latest => SeekTarget::Ordinal(progress.appended.messages),
        StreamStart::Offset(offset) => SeekTarget::Ordinal(progress.ordinal(offset)),
        StreamStart::Time(time) => SeekTarget::Time(time),
    };
    let cursor = snapshot.seek(attachment.stream, target)?;
    Ok(ObjectCommand::Rewind(Box::new(Rewind {
        attachment,
        cursor,
    })))
}

/// Waits until this replica has applied `rewinds`. Before that, a read would skip the replay.
pub(super) async fn wait(shard: &Shard, sink: ObjectId, rewinds: u32) -> Result<(), FeedRefusal> {
    let mut applied = shard.replica.watch_applied();
    let attached = async {
        while !shard.objects().is_attached(sink, rewinds) {
            applied.changed().await.ok()?;
        }
        Some(())
    };
    let attached = timeout(WAIT_TIMEOUT, attached).await.ok().flatten();
    attached.ok_or_else(|| FeedRefusal::unavailable("the sink has yet to move to its new start"))
}
