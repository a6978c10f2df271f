//! Core membership simulation invariant: within a bounded time after the last fault, every machine
//! has joined or left the cluster as planned, and no operation is left half done.

use std::time::Duration;

use super::{Invariant, RunSummary};
use crate::membership::event::Event;

/// Maximum time to converge. A join request and a leave request can each take 20 s, and a peer that
/// refused a connection is retried only after 15 s.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub(super) struct Convergence;

impl Invariant for Convergence {
    fn name(&self) -> &'static str {
        "convergence"
    }

    fn observe(&mut self, _: &Event) -> Result<(), String> {
        Ok(())
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        match summary.settle_time {
            Some(_) => Ok(()),
            None => Err(format!(
                "cluster did not settle within {SETTLE_TIMEOUT:?} after the faults: {}",
                summary.pending_problems.join("; ")
            )),
        }
    }
}
