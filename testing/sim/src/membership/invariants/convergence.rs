//! Convergence invariant of the membership simulation, in which simulated machines join and leave a
//! Raft cluster while faults are injected.
//!
//! Within a bounded time after the last fault, the cluster must *settle*: every machine has joined
//! or left as planned, and no operation is left half done. The simulation driver polls for that
//! state; this invariant only checks the result.

use std::time::Duration;

use super::{Invariant, RunSummary};
use crate::membership::event::Event;

/// How long the driver waits for the cluster to settle. A join request and a leave request can each
/// take 20 s, and a peer that refused a connection is retried only after 15 s.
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
