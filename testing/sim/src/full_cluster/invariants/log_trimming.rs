//! Full-cluster simulation invariant: by the end of a run, messages that no persistent session
//! needs any more have been deleted (trimmed) from every shard of the message log, the replicated
//! store from which those sessions read.

use super::{Invariant, RunSummary};
use crate::full_cluster::history::History;

#[derive(Debug)]
pub(super) struct LogTrimming;

impl Invariant for LogTrimming {
    fn name(&self) -> &'static str {
        "log trimming"
    }

    fn check_final(&mut self, _: &History, summary: &RunSummary) -> Result<(), String> {
        // `settle_time` is `None` if the cluster never recovered from the faults. Trimming cannot
        // be expected then.
        match summary.settle_time.is_none() || summary.untrimmed_shards.is_empty() {
            true => Ok(()),
            false => Err(summary.untrimmed_shards.join("; ")),
        }
    }
}
