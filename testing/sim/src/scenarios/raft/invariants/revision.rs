//! A fast consistency check, based on the revision that every response carries. Each read must
//! return the committed value at its revision, and an operation that starts after another has
//! completed must not be ordered before it.

use crate::scenarios::raft::history::{Action, History, Object, Operation, Response};
use crate::scenarios::raft::journal::Journal;

pub(super) fn check(history: &History, journal: &Journal) -> Result<(), String> {
    for operation in history.operations() {
        check_read_value(operation, journal)?;
    }
    check_real_time_order(history)
}

fn check_read_value(operation: &Operation, journal: &Journal) -> Result<(), String> {
    let (Action::Read(object) | Action::ReadStale(object)) = operation.action else {
        return Ok(());
    };
    let Some((_, revision, response)) = operation.acknowledged() else {
        return Ok(());
    };
    let expected = match object {
        Object::Client(client) => Response::Owner(journal.owner_at(client, revision)),
        Object::Setting(_) | Object::Retained(_) | Object::Route(..) => {
            Response::Value(journal.value_at(object, revision))
        }
    };
    if response == expected {
        return Ok(());
    }
    Err(format!("{operation:?} should have read {expected:?}"))
}

/// Checks that revisions respect real time. Considers only acknowledged operations, and skips
/// `ReadStale`.
fn check_real_time_order(history: &History) -> Result<(), String> {
    let mut by_completion: Vec<(u64, &Operation)> = history
        .operations()
        .iter()
        .filter(|operation| !matches!(operation.action, Action::ReadStale(_)))
        .filter_map(|operation| Some((operation.acknowledged()?.0, operation)))
        .collect();
    let mut by_invocation: Vec<&Operation> = by_completion
        .iter()
        .map(|(_, operation)| *operation)
        .collect();
    by_completion.sort_by_key(|(completed_at, _)| *completed_at);
    by_invocation.sort_by_key(|operation| operation.invoked_at);

    let mut by_completion = by_completion.into_iter().peekable();
    // The highest revision, with its operation, among those completed before `operation` started.
    let mut highest: Option<(u64, &Operation)> = None;
    for operation in by_invocation {
        while let Some((_, earlier)) =
            by_completion.next_if(|(completed_at, _)| *completed_at < operation.invoked_at)
        {
            let revision = revision_of(earlier);
            if highest.is_none_or(|(highest, _)| revision > highest) {
                highest = Some((revision, earlier));
            }
        }
        let Some((revision, earlier)) = highest else {
            continue;
        };
        // A write needs a new entry, so its revision must be strictly greater.
        let min_revision = revision + u64::from(!operation.is_read());
        if revision_of(operation) < min_revision {
            return Err(format!(
                "{operation:?} started after {earlier:?} had completed, \
                 so its revision must be at least {min_revision}"
            ));
        }
    }
    Ok(())
}

fn revision_of(operation: &Operation) -> u64 {
    operation
        .acknowledged()
        .map_or(0, |(_, revision, _)| revision)
}

#[cfg(test)]
mod tests {

    use super::*;

    use crate::scenarios::raft::history::Outcome;
    use quorate_checkers::linearizable::claims::NodeIncarnation;

    const PROCESS: NodeIncarnation = NodeIncarnation {
        node: 1,
        incarnation: 1,
    };
    const OBJECT: Object = Object::Setting(0);

    /// Returns a journal in which revisions 1 and 2 set the values 1 and 2.
    fn journal() -> Journal {
        Journal::from_writes(&[(1, 1), (2, 2)])
    }

    /// Builds a history from `(invoked_at, completed_at, action, revision, response)` tuples.
    fn history(operations: &[(u64, u64, Action, u64, Response)]) -> History {
        let mut history = History::default();
        for (invoked_at, completed_at, action, revision, response) in operations.iter().copied() {
            let id = history.invoke(PROCESS, invoked_at, action);
            let outcome = Outcome::Acknowledged {
                at: completed_at,
                revision,
                response,
            };
            history.complete(id, outcome);
        }
        history
    }

    /// A write of `value` that commits at the revision of the same number, as in `journal`.
    fn write(invoked_at: u64, value: u64) -> (u64, u64, Action, u64, Response) {
        let action = Action::Write(OBJECT, Some(value));
        (invoked_at, invoked_at + 1, action, value, Response::Done)
    }

    /// A read that returns `value` at `revision`. Like a write, it takes one unit of time.
    fn read(invoked_at: u64, revision: u64, value: u64) -> (u64, u64, Action, u64, Response) {
        let response = Response::Value(Some(value));
        let action = Action::Read(OBJECT);
        (invoked_at, invoked_at + 1, action, revision, response)
    }

    #[test]
    fn valid_history_passes() {
        let good = history(&[write(0, 1), read(2, 1, 1), write(4, 2), read(4, 1, 1)]);
        assert_eq!(check(&good, &journal()), Ok(()));
    }

    #[test]
    fn read_of_wrong_value_is_rejected() {
        let wrong = history(&[read(0, 1, 2)]);
        assert!(check(&wrong, &journal()).is_err());
    }

    #[test]
    fn revisions_violating_real_time_order_are_rejected() {
        let stale_read = history(&[write(0, 1), write(2, 2), read(4, 1, 1)]);
        let unordered_writes = history(&[write(0, 2), write(2, 1)]);
        let shared_revision = history(&[write(0, 1), write(2, 1)]);
        for bad in [stale_read, unordered_writes, shared_revision] {
            assert!(check(&bad, &journal()).is_err());
        }
    }
}
