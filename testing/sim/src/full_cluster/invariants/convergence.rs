//! An invariant of the full-cluster simulation: within a bounded time after the last fault, the
//! cluster *settles*. All nodes then serve again, and every client is connected and subscribed.

use std::time::Duration;

use super::{Invariant, RunSummary};
use crate::full_cluster::history::History;

/// Maximum time to settle. It allows for several delays in a row: a failed node is marked down only
/// when its 6 s lease (its permission to serve clients) expires, a new Raft leader restarts every
/// lease, and a client is blocked for as long as its broker waits for another node.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Convergence;

impl Invariant for Convergence {
    fn name(&self) -> &'static str {
        "convergence"
    }

    fn check_final(&mut self, _: &History, summary: &RunSummary) -> Result<(), String> {
        match summary.settle_time {
            Some(_) => Ok(()),
            None => Err(format!(
                "cluster did not settle within {SETTLE_TIMEOUT:?}: {}",
                summary.pending_problems.join("; ")
            )),
        }
    }
}
