//! All nodes that applied a revision applied the same entries up to it. Once the cluster has
//! recovered, the logs on disk are byte-identical wherever they overlap.

use std::collections::BTreeMap;

use super::{Invariant, Plan, RunRecord};
use crate::scenarios::raft::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct LogMatching {
    /// Maps a revision to the hash of all entries up to it and the first node to report that hash.
    chain_hashes: BTreeMap<u64, (u128, u64)>,
}

impl Invariant<Plan> for LogMatching {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (Observation::Applied(summary) | Observation::Restored(summary)) = &event.observation
        else {
            return Ok(());
        };
        let (expected, first_node) = *self
            .chain_hashes
            .entry(summary.revision)
            .or_insert((summary.chain_hash, event.machine));
        if expected == summary.chain_hash {
            Ok(())
        } else {
            Err(format!(
                "at revision {} the log hash is {:032x}, but node {first_node} has {expected:032x}",
                summary.revision, summary.chain_hash
            ))
        }
    }
    /// Compares the logs on disk. Skipped if the cluster did not recover, as uncommitted entries
    /// may then differ.
    fn check_final(&mut self, record: &RunRecord) -> Result<(), String> {
        // The log is stored as key-value rows. This maps each key to its value and to the first
        // node on which the key was found.
        let mut rows: BTreeMap<&[u8], (&[u8], u64)> = BTreeMap::new();
        if record.recovery.is_none() {
            return Ok(());
        }
        for state in &record.final_states {
            for (key, value) in &state.log {
                let (expected, first_node) = *rows.entry(key).or_insert((value, state.node));
                if expected != value {
                    return Err(format!(
                        "nodes {first_node} and {} have different log rows on disk at key {key:02x?}",
                        state.node
                    ));
                }
            }
        }
        Ok(())
    }
}
