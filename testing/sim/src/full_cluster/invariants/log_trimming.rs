//! Full-cluster simulation invariant: by the end of a run, the message log has been trimmed of
//! every message that all persistent sessions have consumed.

use super::{Invariant, RunSummary};
use crate::full_cluster::history::History;

#[derive(Debug)]
pub(super) struct LogTrimming;

impl Invariant for LogTrimming {
    fn name(&self) -> &'static str {
        "log trimming"
    }

    fn check_final(&mut self, _: &History, summary: &RunSummary) -> Result<(), String> {
        match summary.settle_time.is_none() || summary.untrimmed_shards.is_empty() {
            true => Ok(()),
            false => Err(summary.untrimmed_shards.join("; ")),
        }
    }
}
