//! By the end of a run, every shard of the message log has dropped what no session needs.

use super::{FullClusterPlan, Invariant, RunSummary};

#[derive(Debug)]
pub(super) struct LogTrimming;

impl Invariant<FullClusterPlan> for LogTrimming {
    fn name(&self) -> &'static str {
        "log trimming"
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        match !summary.is_finished() || summary.untrimmed_shards.is_empty() {
            true => Ok(()),
            false => Err(summary.untrimmed_shards.join("; ")),
        }
    }
}
