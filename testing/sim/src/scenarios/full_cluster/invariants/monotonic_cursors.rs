//! A persistent session's cursor never moves backwards on any core, so a message recorded as
//! delivered stays delivered.

use std::collections::BTreeMap;

use super::{FullClusterPlan, Invariant};
use crate::scenarios::full_cluster::event::{Cursor, Event, Observation};

#[derive(Debug, Default)]
pub(super) struct MonotonicCursors {
    /// The latest cursor offset, keyed by `(core, session, shard)`.
    offsets: BTreeMap<(u64, u64, u8), u64>,
    /// The last revision applied by each core.
    last_applied: BTreeMap<u64, u64>,
}

impl Invariant<FullClusterPlan> for MonotonicCursors {
    fn name(&self) -> &'static str {
        "monotonic cursors"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        let core = event.machine;
        let previous_revision = self.last_applied.insert(core, state.revision);
        if previous_revision.is_some_and(|previous_revision| previous_revision > state.revision) {
            // The core restarted and is replaying from the older state on its disk.
            self.offsets.retain(|(key_core, ..), _| *key_core != core);
        }
        for Cursor {
            session,
            shard,
            next: offset,
        } in &state.cursors
        {
            let previous_offset = self.offsets.insert((core, *session, *shard), *offset);
            if let Some(previous_offset) =
                previous_offset.filter(|previous_offset| previous_offset > offset)
            {
                return Err(format!(
                    "cursor of session {session:x} in shard {shard} moved back from \
                     {previous_offset} to {offset} on core {core} at revision {}",
                    state.revision
                ));
            }
        }
        Ok(())
    }
}
