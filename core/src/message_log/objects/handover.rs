//! Takes a shard's closed partitions through their phases. Each step follows from the catalog and
//! the shard, so the next leader carries on. See `docs/design/partitions.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_model::ids::{ObjectId, Revision};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::object::{Phase, ShardCatalog};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// When each closed partition is to be sealed.
    deadlines: BTreeMap<ObjectId, Instant>,
}

/// How long a seal waits for the brokers' last appends. Later ones fail, as in an outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealDelays {
    /// From when all brokers know that the partition is closed.
    pub(super) once_known: Duration,
    pub(super) longest: Duration,
}

impl Handover {
    /// The partitions to seal now. All brokers have reached the revision `watermark`.
    pub(super) fn due_seals(
        &mut self,
        catalog: &ShardCatalog,
        tables: &ObjectTables,
        watermark: Revision,
        delays: SealDelays,
    ) -> Vec<ObjectId> {
        let now = Instant::now();
        let previous = std::mem::take(&mut self.deadlines);
        for partition in catalog.whole().unfinished_partitions() {
            let id = partition.id();
            if partition.shard != catalog.shard() || tables.is_sealed(id) {
                continue;
            }
            let mut deadline = previous.get(&id).copied().unwrap_or(now + delays.longest);
            if partition
                .closed_at
                .is_some_and(|closed| closed <= watermark)
            {
                deadline = deadline.min(now + delays.once_known);
            }
            self.deadlines.insert(id, deadline);
        }
        let due = self.deadlines.iter().filter(|(_, at)| **at <= now);
        due.map(|(id, _)| *id).collect()
    }
}

/// The sealed partitions that have got further than the catalog says.
pub(super) fn reached_phases(
    catalog: &ShardCatalog,
    tables: &ObjectTables,
) -> Vec<(ObjectId, Phase)> {
    let mut reached = Vec::new();
    for partition in catalog.whole().unfinished_partitions() {
        let id = partition.id();
        if !tables.is_sealed(id) || tables.waiting(id).messages > 0 {
            continue;
        }
        let phase = if tables.dead_letters(id).messages > 0 {
            Phase::Drained
        } else {
            Phase::Empty
        };
        if phase > partition.phase {
            reached.push((id, phase));
        }
    }
    reached
}
