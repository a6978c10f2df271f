//! Simulation invariant: operations on the cluster state are linearizable. The operations are reads
//! and writes of objects that act as registers, and the claims by which nodes take ownership of
//! MQTT client IDs.
//!
//! Each response is first checked against the journal, which holds the committed values at every
//! revision (Raft log index). A Wing-Gong-Lowe (`wgl`) search then checks each object's history,
//! given as *spans*: operations with their start and end times.

use super::{Invariant, RunRecord};
use crate::checkers::revision;
use quorate_checkers::linearizable::register::Register;
use quorate_checkers::linearizable::wgl::{self, Verdict};

/// Step limit for the search on one object; far more than the workload needs.
const MAX_SEARCH_STEPS: usize = 2_000_000;

#[derive(Debug)]
pub(super) struct Linearizability;

impl Invariant for Linearizability {
    fn name(&self) -> &'static str {
        "linearizability"
    }

    fn check_final(&mut self, record: &RunRecord<'_>) -> Result<(), String> {
        revision::check(record.history, record.journal)?;
        for (object, spans) in record.history.registers() {
            let verdict = wgl::check(&Register, &spans, MAX_SEARCH_STEPS);
            to_result(verdict).map_err(|detail| format!("{object:?}: {detail}"))?;
        }
        // `model` specifies how claims of one client ID behave, as `Register` does for objects.
        for (client, (model, spans)) in record.history.claims() {
            let verdict = wgl::check(&model, &spans, MAX_SEARCH_STEPS);
            to_result(verdict).map_err(|detail| format!("client {client}: {detail}"))?;
        }
        Ok(())
    }
}

/// Treats an exhausted search as a failure, so that the check is never skipped silently. The
/// workload must keep each object's history short enough.
fn to_result(verdict: Verdict) -> Result<(), String> {
    match verdict {
        Verdict::Linearizable => Ok(()),
        Verdict::Violation(counterexample) => Err(counterexample),
        Verdict::Exhausted => Err(format!(
            "search inconclusive after {MAX_SEARCH_STEPS} steps"
        )),
    }
}
