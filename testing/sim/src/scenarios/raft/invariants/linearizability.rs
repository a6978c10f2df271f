//! Reads, writes and claims are linearizable. Each response is first checked against the journal,
//! in nearly linear time. A search that uses only the clients' timestamps and responses then checks
//! each object's history.

use super::revision;
use super::{Invariant, Plan, RunRecord};
use quorate_checkers::linearizable::register::Register;
use quorate_checkers::linearizable::wgl::{self, Verdict};

/// Step limit for the search on one object; far more than the workload needs.
const MAX_SEARCH_STEPS: usize = 2_000_000;

#[derive(Debug)]
pub(super) struct Linearizability;

impl Invariant<Plan> for Linearizability {
    fn name(&self) -> &'static str {
        "linearizability"
    }

    fn check_final(&mut self, record: &RunRecord) -> Result<(), String> {
        revision::check(&record.history, &record.journal)?;
        for (object, spans) in record.history.registers() {
            let verdict = wgl::check(&Register, &spans, MAX_SEARCH_STEPS);
            to_result(verdict).map_err(|detail| format!("{object:?}: {detail}"))?;
        }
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
