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
use crate::ids::{Revision, TenantId};
use crate::table::{Schema, Table};

/// Beyond this number in a tenant, the oldest are merged into one that covers every client and topic.
pub(crate) const MAX_REVOCATIONS: usize = 256;
/// The revision of a draft's revocations, until the draft is committed.
pub(crate) const UNDATED: Revision = Revision::new(u64::MAX);

/// The number distinguishes the revocations of one revision.
pub(crate) type RevocationKey = (TenantId, Revision, u64);

pub(crate) struct Revocations;

impl Schema for Revocations {
    const TAG: u8 = 26;
    type Key = RevocationKey;
    type Value = Rule;

    fn hash((tenant, revision, number): &RevocationKey, rule: &Rule, hasher: &mut RowHasher) {
        hasher.write_u64(tenant.get().into());
        hasher.write_u64(revision.get());
        hasher.write_u64(*number);
        rule.hash(hasher);
    }

    fn row_bytes(_: &RevocationKey, rule: &Rule) -> usize {
        128 + rule.text_lengths().iter().sum::<usize>()
    }
}

impl Table<Revocations> {
    pub(super) fn record(&mut self, tenant: TenantId, revision: Revision, rule: Rule) {
        let previous = self.last_up_to(&(tenant, revision, u64::MAX));
        let previous = previous.filter(|((owner, ..), _)| *owner == tenant);
        let number = previous.map_or(0, |((.., number), _)| number + 1);
        self.insert((tenant, revision, number), rule);
        let keys = self.keys_of(tenant);
        if keys.len() > MAX_REVOCATIONS {
            self.remove(&keys[0]);
            self.insert(keys[1], everything());
        }
    }

    fn keys_of(&self, tenant: TenantId) -> Vec<RevocationKey> {
        let rows = self.range((tenant, Revision::new(0), 0)..=(tenant, UNDATED, u64::MAX));
        rows.map(|(key, _)| *key).collect()
    }

    pub(super) fn forget(&mut self, tenant: TenantId) {
        for key in self.keys_of(tenant) {
            self.remove(&key);
        }
    }

    pub(super) fn date(&mut self, revision: Revision) {
        let keys = self.iter().map(|(key, _)| *key);
        let undated: Vec<_> = keys.filter(|(_, date, _)| *date == UNDATED).collect();
        for key @ (tenant, ..) in undated {
            if let Some(rule) = self.remove(&key) {
                self.record(tenant, revision, rule);
            }
        }
    }

    pub(super) fn later_than(
        &self,
        tenant: TenantId,
        revision: Revision,
    ) -> impl Iterator<Item = &Rule> {
        let rows = self.range((tenant, revision, u64::MAX)..=(tenant, UNDATED, u64::MAX));
        rows.map(|(_, rule)| rule)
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
            PolicyChange::RuleAdded(_)
            | PolicyChange::DefaultDenied
            | PolicyChange::DefaultDeniedIn(_)
                if !self.settings_of(change.tenant()).denies_by_default =>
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
                    user: NameMatcher::Exact(name.plain().to_owned()),
                    ..everything()
                });
            }
            _ => {}
        }
        revoked
    }
}
