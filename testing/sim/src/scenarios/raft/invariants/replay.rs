//! Computes which final values of each object are consistent with the responses that clients
//! received. A value is represented by the `Response` that a read of it would return.
//!
//! Acknowledged operations are replayed in order of revision. Operations with the same revision
//! share one Raft entry in unknown order, so any of them may be last. An unacknowledged operation
//! may have taken effect after all the others.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::linearizable::claims::{NodeIncarnation, Ownership};

use crate::scenarios::raft::history::{Action, History, Object, Operation, Outcome, Response};
use crate::scenarios::raft::journal::Journal;

#[derive(Debug)]
pub(super) struct Replay<'a> {
    journal: &'a Journal,
    /// The values that acknowledged operations wrote, by object and revision.
    effects: BTreeMap<Object, BTreeMap<u64, BTreeSet<Response>>>,
    /// The newest acknowledged incarnation, by node ID.
    latest_incarnations: BTreeMap<u64, u64>,
    /// The `(client ID, epoch)` of each acknowledged claim.
    granted_claims: BTreeSet<(u32, u64)>,
    /// Operations whose outcome is unknown. Those that definitely failed are left out.
    unacknowledged: Vec<&'a Operation>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(history: &'a History, journal: &'a Journal) -> Self {
        let mut replay = Self {
            journal,
            effects: BTreeMap::new(),
            latest_incarnations: BTreeMap::new(),
            granted_claims: BTreeSet::new(),
            unacknowledged: Vec::new(),
        };
        for operation in history.operations() {
            match (operation.acknowledged(), operation.outcome) {
                (Some((_, revision, response)), _) => replay.add(operation, revision, response),
                (None, Outcome::Failed { .. }) => {}
                (None, _) => replay.unacknowledged.push(operation),
            }
        }
        replay
    }

    /// Whether `value` is a valid final value of `object`.
    pub(super) fn allows(&self, object: Object, value: Response) -> bool {
        if self.acknowledged_values(object).contains(&value) {
            return true;
        }
        let last_revision = self
            .last_acknowledged(object)
            .map_or(0, |(revision, _)| revision);
        let mut unacknowledged = self.unacknowledged.iter();
        unacknowledged.any(|operation| self.may_produce(operation, object, value, last_revision))
    }

    /// Returns the possible final values if only the acknowledged operations took effect.
    pub(super) fn acknowledged_values(&self, object: Object) -> BTreeSet<Response> {
        let last = self
            .last_acknowledged(object)
            .map(|(_, values)| values.clone());
        let values = last.unwrap_or_else(|| [empty_value(object)].into());
        let values = values.into_iter();
        values.map(|value| self.expire(value, object)).collect()
    }

    /// Returns the last revision with an acknowledged change to `object`, and the values written
    /// there.
    fn last_acknowledged(&self, object: Object) -> Option<(u64, &BTreeSet<Response>)> {
        let (revision, values) = self.effects.get(&object)?.last_key_value()?;
        Some((*revision, values))
    }

    fn add(&mut self, operation: &Operation, revision: u64, response: Response) {
        let process = operation.process;
        let effect = match (operation.action, response) {
            (Action::Write(object, value), Response::Done) => {
                Some((object, Response::Value(value)))
            }
            (Action::Claim { client, .. }, Response::Claimed(epoch)) => {
                self.granted_claims.insert((client, epoch));
                let owner = Ownership {
                    owner: process,
                    epoch,
                };
                Some((Object::Client(client), Response::Owner(Some(owner))))
            }
            (Action::Release { client, .. }, Response::Done) => {
                Some((Object::Client(client), Response::Owner(None)))
            }
            (Action::MemberUp, Response::Done) => {
                let latest = self.latest_incarnations.entry(process.node).or_default();
                *latest = process.incarnation.max(*latest);
                None
            }
            _ => None,
        };
        if let Some((object, value)) = effect {
            let revisions = self.effects.entry(object).or_default();
            revisions.entry(revision).or_default().insert(value);
        }
    }

    /// Returns the empty value if `value` belongs to a superseded incarnation, whose routes and
    /// claims have expired.
    fn expire(&self, value: Response, object: Object) -> Response {
        let is_expired =
            owning_process(object, value).is_some_and(|process| self.is_superseded(process));
        if is_expired {
            empty_value(object)
        } else {
            value
        }
    }

    /// Whether a newer incarnation of the same node has had its `MemberUp` acknowledged.
    fn is_superseded(&self, process: NodeIncarnation) -> bool {
        let latest = self.latest_incarnations.get(&process.node);
        latest.is_some_and(|latest| *latest > process.incarnation)
    }

    /// Whether the unacknowledged `operation` could have left `object` with `value` by taking
    /// effect last. `last_revision` is that of the last acknowledged change to `object`; a write
    /// that the journal shows before it cannot have been last.
    fn may_produce(
        &self,
        operation: &Operation,
        object: Object,
        value: Response,
        last_revision: u64,
    ) -> bool {
        // A route or claim of a superseded incarnation cannot remain, whichever operation made it.
        if self.expire(value, object) != value {
            return false;
        }
        let process = operation.process;
        match (operation.action, object) {
            (Action::Write(target, Some(number)), _) => {
                target == object
                    && value == Response::Value(Some(number))
                    && !self.was_overwritten(object, number, last_revision)
            }
            (Action::Write(target, None), _) => target == object && value == empty_value(object),
            (Action::Claim { client, .. }, Object::Client(target_client)) => {
                client == target_client
                    && match value {
                        // The claim's epoch is unknown, but cannot be that of an acknowledged
                        // claim.
                        Response::Owner(Some(owner)) => {
                            owner.owner == process
                                && !self.granted_claims.contains(&(client, owner.epoch))
                        }
                        // The claim may have displaced the last acknowledged owner and then expired
                        // with its incarnation.
                        _ => self.is_superseded(process),
                    }
            }
            (Action::Release { client, .. }, Object::Client(target_client)) => {
                client == target_client && value == empty_value(object)
            }
            // A `MemberUp` may have expired the node's routes, or its claim to the client ID.
            (Action::MemberUp, Object::Route(_, node)) => {
                node == process.node && value == empty_value(object)
            }
            (Action::MemberUp, Object::Client(client)) => {
                value == empty_value(object) && self.may_be_last_owner(client, process.node)
            }
            _ => false,
        }
    }

    /// Whether some incarnation of `node` may be the last owner of the client ID.
    fn may_be_last_owner(&self, client: u32, node: u64) -> bool {
        let last = self.last_acknowledged(Object::Client(client));
        let is_acknowledged_owner = last.is_some_and(|(_, owners)| {
            let processes = owners
                .iter()
                .filter_map(|owner| owning_process(Object::Client(client), *owner));
            processes.into_iter().any(|process| process.node == node)
        });
        is_acknowledged_owner
            || self.unacknowledged.iter().any(|operation| {
                operation.process.node == node
                    && matches!(operation.action, Action::Claim { client: claimed, .. } if claimed == client)
            })
    }

    /// Whether the journal shows that `object` was set to `value` before `last_revision`, and so
    /// was overwritten. This holds only for settings and retained messages, which never take the
    /// same value twice.
    fn was_overwritten(&self, object: Object, value: u64, last_revision: u64) -> bool {
        matches!(object, Object::Setting(_) | Object::Retained(_))
            && self.journal.was_set_before(object, value, last_revision)
    }
}

/// The value of an object that is unset or has no owner.
fn empty_value(object: Object) -> Response {
    match object {
        Object::Client(_) => Response::Owner(None),
        Object::Setting(_) | Object::Retained(_) | Object::Route(..) => Response::Value(None),
    }
}

/// Returns the incarnation that owns a route or client ID. A route's value is the number of the
/// incarnation that added it.
fn owning_process(object: Object, value: Response) -> Option<NodeIncarnation> {
    match (object, value) {
        (Object::Route(_, node), Response::Value(Some(incarnation))) => {
            Some(NodeIncarnation { node, incarnation })
        }
        (_, Response::Owner(owner)) => owner.map(|owner| owner.owner),
        _ => None,
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const SETTING: Object = Object::Setting(0);
    const ROUTE: Object = Object::Route(0, 1);
    const CLIENT: Object = Object::Client(0);
    const CLAIM: Action = Action::Claim {
        client: 0,
        expected: None,
    };

    const fn process(node: u64, incarnation: u64) -> NodeIncarnation {
        NodeIncarnation { node, incarnation }
    }

    const NODE_1: NodeIncarnation = process(1, 1);
    const NODE_1_RESTARTED: NodeIncarnation = process(1, 2);
    const NODE_2: NodeIncarnation = process(2, 1);

    /// The issuing process, the action and, if acknowledged, its revision and response.
    type TestOperation = (NodeIncarnation, Action, Option<(u64, Response)>);

    fn allows(operations: &[TestOperation], object: Object, value: Response) -> bool {
        allows_with_journal(&Journal::default(), operations, object, value)
    }

    fn allows_with_journal(
        journal: &Journal,
        operations: &[TestOperation],
        object: Object,
        value: Response,
    ) -> bool {
        let mut history = History::default();
        for (process, action, response) in operations.iter().copied() {
            // Every operation starts at time 0 and ends at time 1; only revisions order them.
            let id = history.invoke(process, 0, action);
            let outcome = response.map_or(Outcome::Unknown { at: 1 }, |(revision, response)| {
                Outcome::Acknowledged {
                    at: 1,
                    revision,
                    response,
                }
            });
            history.complete(id, outcome);
        }
        Replay::new(&history, journal).allows(object, value)
    }

    fn done(revision: u64) -> Option<(u64, Response)> {
        Some((revision, Response::Done))
    }

    fn owned_by(process: NodeIncarnation, epoch: u64) -> Response {
        Response::Owner(Some(Ownership {
            owner: process,
            epoch,
        }))
    }

    #[test]
    fn last_acknowledged_write_wins() {
        let writes = [
            (NODE_1, Action::Write(SETTING, Some(8)), done(8)),
            (NODE_1, Action::Write(SETTING, Some(7)), done(7)),
        ];
        assert!(allows(&writes, SETTING, Response::Value(Some(8))));
        assert!(!allows(&writes, SETTING, Response::Value(Some(7))));
        assert!(!allows(&writes, SETTING, Response::Value(None)));
    }

    #[test]
    fn acknowledged_removal_is_final() {
        let writes = [
            (NODE_1, Action::Write(ROUTE, Some(1)), done(3)),
            (NODE_1, Action::Write(ROUTE, None), done(4)),
        ];
        assert!(allows(&writes, ROUTE, Response::Value(None)));
        assert!(!allows(&writes, ROUTE, Response::Value(Some(1))));
    }

    #[test]
    fn unacknowledged_write_may_be_last() {
        let writes = [
            (NODE_1, Action::Write(SETTING, Some(8)), done(8)),
            (NODE_1, Action::Write(SETTING, Some(9)), None),
        ];
        for value in [8, 9] {
            assert!(allows(&writes, SETTING, Response::Value(Some(value))));
        }
        assert!(!allows(&writes, SETTING, Response::Value(None)));
    }

    #[test]
    fn unacknowledged_write_applied_earlier_cannot_be_last() {
        let writes = [
            (NODE_1, Action::Write(SETTING, Some(8)), done(8)),
            (NODE_1, Action::Write(SETTING, Some(9)), None),
        ];
        let final_value = Response::Value(Some(9));
        for (revision, is_allowed) in [(7, false), (8, true), (9, true)] {
            let journal = Journal::from_writes(&[(revision, 9)]);
            assert_eq!(
                allows_with_journal(&journal, &writes, SETTING, final_value),
                is_allowed
            );
        }
    }

    #[test]
    fn released_client_id_has_no_owner() {
        let release = Action::Release {
            client: 0,
            epoch: 5,
        };
        let claim = (NODE_1, CLAIM, Some((5, Response::Claimed(5))));
        assert!(allows(&[claim], CLIENT, owned_by(NODE_1, 5)));
        assert!(!allows(&[claim], CLIENT, Response::Owner(None)));
        let claims = [claim, (NODE_1, release, done(6))];
        assert!(allows(&claims, CLIENT, Response::Owner(None)));
        assert!(!allows(&claims, CLIENT, owned_by(NODE_1, 5)));
        let claims = [claim, (NODE_1, release, done(6)), (NODE_1, CLAIM, None)];
        assert!(allows(&claims, CLIENT, owned_by(NODE_1, 9)));
        assert!(!allows(&claims, CLIENT, owned_by(NODE_1, 5)));
    }

    #[test]
    fn new_incarnation_expires_routes_and_claims() {
        let operations = [
            (NODE_1, Action::Write(ROUTE, Some(1)), done(3)),
            (NODE_1, CLAIM, Some((4, Response::Claimed(4)))),
            (NODE_1_RESTARTED, Action::MemberUp, done(5)),
        ];
        assert!(allows(&operations, ROUTE, Response::Value(None)));
        assert!(!allows(&operations, ROUTE, Response::Value(Some(1))));
        assert!(allows(&operations, CLIENT, Response::Owner(None)));
        assert!(!allows(&operations, CLIENT, owned_by(NODE_1, 4)));
    }

    #[test]
    fn unacknowledged_claim_may_expire_with_its_incarnation() {
        let takeover = Action::Claim {
            client: 0,
            expected: Some(4),
        };
        let claims = [
            (NODE_1, CLAIM, Some((4, Response::Claimed(4)))),
            (NODE_2, takeover, None),
        ];
        assert!(!allows(&claims, CLIENT, Response::Owner(None)));
        let restart = (process(2, 2), Action::MemberUp, done(5));
        let with_restart = [claims[0], claims[1], restart];
        assert!(allows(&with_restart, CLIENT, Response::Owner(None)));
        assert!(allows(&with_restart, CLIENT, owned_by(NODE_1, 4)));
        assert!(!allows(&with_restart, CLIENT, owned_by(NODE_2, 6)));
        assert!(!allows(
            &[claims[0], restart],
            CLIENT,
            Response::Owner(None)
        ));
    }
}
