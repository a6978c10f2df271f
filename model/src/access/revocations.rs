//! The latest changes that may have taken a right to receive messages away. They tell a message
//! that was stored while a client had the right to it from one that the client was never owed.
//!
//! A revocation is a rule, of which only the conditions matter, and the revision at which it took
//! effect. It may cover more than was lost, but never less.

use super::command::PolicyChange;
use super::policy::Policy;
use super::rule::{Action, NameMatcher, Permission, Rule, RuleId};
use super::topic::RuleTopic;
use crate::digest::RowHasher;
use crate::ids::Revision;
use crate::table::{Schema, Table};

/// Beyond this number, the oldest are merged into one that covers every client and topic.
pub(crate) const MAX_REVOCATIONS: usize = 256;
/// The revision of a draft's revocations, until the draft is committed.
pub(crate) const UNDATED: Revision = Revision::new(u64::MAX);

pub(crate) struct Revocations;

impl Schema for Revocations {
    const TAG: u8 = 26;
    /// The number distinguishes the revocations of one revision.
    type Key = (Revision, u64);
    type Value = Rule;

    fn hash((revision, number): &(Revision, u64), rule: &Rule, hasher: &mut RowHasher) {
        hasher.write_u64(revision.get());
        hasher.write_u64(*number);
        rule.hash(hasher);
    }

    fn row_bytes(_: &(Revision, u64), rule: &Rule) -> usize {
        128 + rule.text_lengths().iter().sum::<usize>()
    }
}

impl Table<Revocations> {
    pub(super) fn record(&mut self, revision: Revision, rule: Rule) {
        let previous = self.last_up_to(&(revision, u64::MAX));
        let number = previous.map_or(0, |((_, number), _)| number + 1);
        self.insert((revision, number), rule);
        if self.len() > MAX_REVOCATIONS {
            self.pop_first();
            if let Some(oldest) = self.pop_first() {
                self.insert(oldest, everything());
            }
        }
    }

    pub(super) fn date(&mut self, revision: Revision) {
        let undated: Vec<_> = self.range((UNDATED, 0)..).map(|(key, _)| *key).collect();
        for key in undated {
            if let Some(rule) = self.remove(&key) {
                self.record(revision, rule);
            }
        }
    }

    pub(super) fn later_than(&self, revision: Revision) -> impl Iterator<Item = &Rule> {
        self.range((revision, u64::MAX)..).map(|(_, rule)| rule)
    }
}

const fn everything() -> Rule {
    Rule::new(Permission::Deny, Action::Subscribe, RuleTopic::Any)
}

impl Policy {
    /// What `change` would revoke. An updated rule counts as removed and added, which also covers a
    /// change of its place.
    pub(crate) fn revoked_by(&self, change: &PolicyChange) -> Vec<Rule> {
        let if_it = |permission: Permission, rule: &Rule| {
            (rule.permission == permission && rule.decides_deliveries()).then(|| rule.clone())
        };
        let removed = |id: RuleId| if_it(Permission::Allow, &self.rule(id)?.rule);
        let mut revoked = Vec::new();
        match change {
            PolicyChange::RuleAdded(_) | PolicyChange::DefaultDenied
                if !self.settings.denies_by_default =>
            {
                revoked.push(everything());
            }
            PolicyChange::RuleAdded(new) => revoked.extend(if_it(Permission::Deny, &new.rule)),
            PolicyChange::RuleRemoved(id) => revoked.extend(removed(*id)),
            PolicyChange::RuleUpdated(new) => {
                revoked.extend(removed(new.id));
                revoked.extend(if_it(Permission::Deny, &new.rule));
            }
            PolicyChange::UserSet(name, new)
                if !new.is_superuser && self.user(name).is_some_and(|old| old.is_superuser) =>
            {
                revoked.push(Rule {
                    user: NameMatcher::Exact(name.to_string()),
                    ..everything()
                });
            }
            _ => {}
        }
        revoked
    }
}
