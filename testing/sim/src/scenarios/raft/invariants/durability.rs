//! An acknowledged operation must appear in the journal at the revision that its response named.
//! Every node must end the run at or beyond that revision, with values that a replay of the history
//! allows.

use super::replay::Replay;
use super::{FinalState, Invariant, Plan, RunRecord};
use crate::scenarios::raft::history::{Action, Object, Operation, Response};
use crate::scenarios::raft::journal::Journal;
use quorate_checkers::linearizable::claims::Ownership;

#[derive(Debug)]
pub(super) struct Durability;

impl Invariant<Plan> for Durability {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn check_final(&mut self, record: &RunRecord) -> Result<(), String> {
        let mut max_acknowledged = 0;
        for operation in record.history.operations() {
            let Some((_, revision, response)) = operation.acknowledged() else {
                continue;
            };
            max_acknowledged = max_acknowledged.max(revision);
            if !is_in_journal(&record.journal, operation, revision, response) {
                return Err(format!("{operation:?} is missing from revision {revision}"));
            }
        }
        // `recovery` is `None` if the cluster never recovered from the injected faults. Nodes may
        // then lag, which the convergence check reports instead.
        if record.recovery.is_none() {
            return Ok(());
        }
        let lagging = record
            .final_states
            .iter()
            .find(|state| state.revision < max_acknowledged);
        if let Some(state) = lagging {
            return Err(format!(
                "revision {max_acknowledged} was acknowledged, but node {} ended at revision {}",
                state.node, state.revision
            ));
        }
        let replay = Replay::new(&record.history, &record.journal);
        let mut final_states = record.final_states.iter();
        final_states.try_for_each(|state| check_final_values(&replay, state))
    }
}

/// Checks that each final value results from the acknowledged operations, or from an operation
/// whose outcome is unknown.
fn check_final_values(replay: &Replay<'_>, state: &FinalState) -> Result<(), String> {
    for (object, value) in &state.values {
        if !replay.allows(*object, *value) {
            return Err(format!(
                "node {} ended with {value:?} for {object:?}, \
                 but the acknowledged operations give {:?}",
                state.node,
                replay.acknowledged_values(*object)
            ));
        }
    }
    Ok(())
}

/// Whether the journal shows the effect of the acknowledged `operation` at `revision`.
fn is_in_journal(
    journal: &Journal,
    operation: &Operation,
    revision: u64,
    response: Response,
) -> bool {
    match (operation.action, response) {
        // Check only writes of a setting or retained message, whose values are unique. Other writes
        // may be no-ops, which leave no change in the journal.
        (Action::Write(object @ (Object::Setting(_) | Object::Retained(_)), Some(value)), _) => {
            journal.was_set_at(object, Some(value), revision)
        }
        (Action::Claim { client, .. }, Response::Claimed(epoch)) => {
            epoch == revision
                && journal.owner_at(client, revision)
                    == Some(Ownership {
                        owner: operation.process,
                        epoch,
                    })
        }
        _ => true,
    }
}
