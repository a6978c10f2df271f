//! A session never goes back in the message log: what the cluster takes for delivered stays so.

use std::collections::BTreeMap;

use super::Invariant;
use crate::mesh::event::{Cursor, Event, Observation};
use crate::mesh::history::History;

#[derive(Debug, Default)]
pub(super) struct CursorsGoOn {
    /// By core, session and shard.
    next: BTreeMap<(u64, u64, u8), u64>,
    /// By core, the last entry.
    applied: BTreeMap<u64, u64>,
}

impl Invariant for CursorsGoOn {
    fn name(&self) -> &'static str {
        "cursors go on"
    }

    fn observe(&mut self, event: &Event, _: &History) -> Result<(), String> {
        let Observation::Applied(step) = &event.what else {
            return Ok(());
        };
        let core = event.machine;
        let before = self.applied.insert(core, step.revision);
        if before.is_some_and(|before| before > step.revision) {
            // It begins anew with what it has on its disk.
            self.next.retain(|(of, ..), _| *of != core);
        }
        for Cursor {
            session,
            shard,
            next,
        } in &step.cursors
        {
            let before = self.next.insert((core, *session, *shard), *next);
            if let Some(before) = before.filter(|before| before > next) {
                return Err(format!(
                    "session {session:x} went from {before} to {next} in shard {shard}, at core \
                     {core} with entry {}",
                    step.revision
                ));
            }
        }
        Ok(())
    }
}
