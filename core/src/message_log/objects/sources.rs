//! Stores the dead letters of sources. Their retries are read and committed like those of sinks.

use quorate_model::ids::ObjectId;
use quorate_model::message_log::objects::{Amount, DeadLetter, ObjectTables};
use quorate_model::message_log::{LogAlarm, Urgency};
use quorate_model::object::{ObjectKind, ObjectSpec, Overflow};
use quorate_model::protocol::feed::FeedRefusal;

use super::read::{catch_up, check_version};
use crate::message_log::Shard;
use crate::message_log::server::LogServer;

/// How many times its limits a source may hold while the leader is dropping its oldest.
const UNEVICTED_FACTOR: u64 = 3;

/// Returns `false`, and stores nothing, if the source is full. One batch may exceed the limit.
pub(super) async fn store_dead_letters(
    log: &LogServer,
    shard: &Shard,
    source: ObjectId,
    batch: &[DeadLetter],
) -> Result<bool, FeedRefusal> {
    let core = log.peers.core();
    check_version(core)?;
    let spec = core.read_local(|state| Some(state.view().catalog().get(source)?.spec.clone()));
    let Some(mut spec) = spec.filter(|spec| spec.kind() == ObjectKind::Source) else {
        return Err(FeedRefusal::unavailable("this core knows no such source"));
    };
    if core.read_local(|state| state.view().has_alarm(&LogAlarm::NoDiskForObjects)) {
        return Err(FeedRefusal::unavailable("the cores lack disk space"));
    }
    if let Some(disks) = core.read_local(|state| state.view().log_limits().budget) {
        spec.max_bytes = spec.max_bytes.min(disks.objects / UNEVICTED_FACTOR);
    }
    catch_up(core, shard).await?;
    if is_full(&spec, shard.objects().stats(source).held) {
        return Ok(false);
    }
    let commands = DeadLetter::commands(source, batch)?;
    let written = log.write(shard.number, commands, Urgency::Immediate).await;
    written.map_err(FeedRefusal::unavailable)?;
    Ok(true)
}

const fn is_full(spec: &ObjectSpec, held: Amount) -> bool {
    let factor = match spec.overflow {
        Overflow::Refuse => 1,
        Overflow::DropOldest => UNEVICTED_FACTOR,
    };
    held.bytes / factor >= spec.max_bytes || held.messages / factor >= ObjectTables::MAX_PENDING
}
