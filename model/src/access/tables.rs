//! The access state of a view: the policy in force, and the draft of an import.

use std::sync::Arc;

use super::command::{AccessChange, AccessHeader, Import, PolicyChange};
use super::policy::{Policy, PolicySettings};
use super::rule::RuleId;
use crate::digest::RowHasher;
use crate::ids::{Digest, TenantId};

/// Digest tag of the draft and the rule counter; distinct from the tags of all tables.
const DRAFT_TAG: u8 = 21;

#[derive(Clone, Debug, Default)]
pub(crate) struct AccessTables {
    pub(crate) policy: Policy,
    pub(crate) draft: Option<(Import, Policy)>,
    /// Has no tenant. Rule IDs are never reused.
    pub(crate) last_rule_id: RuleId,
}

impl AccessTables {
    pub(crate) fn apply(&mut self, change: AccessChange) {
        if let AccessChange::Live(PolicyChange::RuleAdded(stored))
        | AccessChange::Staged(PolicyChange::RuleAdded(stored)) = &change
        {
            self.last_rule_id = RuleId::new(stored.id.number());
        }
        match (change, &mut self.draft) {
            (AccessChange::Live(change), draft) => {
                if let Some((_, draft)) = draft {
                    draft.apply(change.clone());
                }
                self.policy.apply(change);
            }
            (AccessChange::Staged(change), Some((_, draft))) => draft.apply(change),
            (AccessChange::ImportSet(import), Some((current, _))) if current.id == import.id => {
                *current = import;
            }
            (AccessChange::ImportSet(import), draft) => {
                *draft = Some((import, self.policy.clone()));
            }
            (AccessChange::ImportCommitted | AccessChange::ImportCommittedIn(_), draft) => {
                if let Some((_, draft)) = draft.take() {
                    self.policy = draft;
                }
            }
            (AccessChange::ImportAborted | AccessChange::Staged(_), draft) => *draft = None,
        }
    }

    /// The policy to which the rows of a snapshot chunk belong.
    pub(crate) fn policy_mut(&mut self, is_draft: bool) -> &mut Policy {
        match &mut self.draft {
            Some((_, draft)) if is_draft => draft,
            _ => &mut self.policy,
        }
    }

    /// `None` in the initial state, which needs no chunk in a snapshot.
    pub(crate) fn header(&self) -> Option<AccessHeader> {
        let draft = self.draft.as_ref();
        let is_initial = draft.is_none()
            && self.policy.settings == PolicySettings::default()
            && self.last_rule_id == RuleId::default();
        (!is_initial).then(|| AccessHeader {
            settings: self.policy.settings,
            last_rule_id: self.last_rule_id,
            draft: draft.map(|(import, draft)| (*import, draft.settings)),
        })
    }

    /// Creates tables without users or rules.
    pub(crate) fn from_header(header: &AccessHeader) -> Self {
        let policy = |settings| {
            let mut policy = Policy::default();
            policy.settings = settings;
            policy
        };
        Self {
            policy: policy(header.settings),
            draft: (header.draft).map(|(import, settings)| (import, policy(settings))),
            last_rule_id: header.last_rule_id,
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        let mut hasher = RowHasher::new(DRAFT_TAG);
        hasher.write_u64(self.last_rule_id.get());
        if let Some((import, draft)) = &self.draft {
            hasher.write_u64(import.id.get());
            hasher.write_u64(import.source as u64);
            hasher.write_u64(import.last_active.get());
            hasher.write_bytes(&draft.digest().get().to_le_bytes());
        }
        self.policy.digest().with(hasher.finish())
    }

    pub(crate) fn validate(&self) {
        self.policy.validate();
        self.draft.iter().for_each(|(_, draft)| draft.validate());
    }
}

impl Policy {
    /// Applies a change without checking any limit. The cluster's policy changes only by commands.
    pub fn apply(&mut self, change: PolicyChange) {
        match change {
            PolicyChange::UserSet(name, user) => {
                self.update_settings(name.tenant(), |settings| settings.has_had_users = true);
                self.set_user(name, Some(user));
            }
            PolicyChange::UserRemoved(name) => self.set_user(name, None),
            PolicyChange::RuleAdded(stored) => {
                self.deny_by_default(stored.id.tenant());
                self.insert_rule(Arc::new(stored));
            }
            PolicyChange::RuleRemoved(id) => self.remove_rule(id),
            PolicyChange::DefaultDenied => self.deny_by_default(TenantId::DEFAULT),
            PolicyChange::DefaultDeniedIn(tenant) => self.deny_by_default(tenant),
            PolicyChange::FileDigestSet(digest) => self.settings.file_digest = Some(digest),
            PolicyChange::RuleUpdated(stored) => {
                // A draft may have removed the rule.
                if self.rules.contains(&stored.id) {
                    self.insert_rule(Arc::new(stored));
                }
            }
            PolicyChange::OldPasswordSet(name, old) => self.set_old_password(name, old),
            PolicyChange::Revoked(tenant, revision, rule) => {
                self.revocations.record(tenant, revision, *rule);
            }
            PolicyChange::RevocationsDated(revision) => self.revocations.date(revision),
            PolicyChange::RevokedUserSet(name, revoked) => {
                self.set_revoked_user(name, revoked.map(|revoked| *revoked));
            }
            PolicyChange::PasswordResetSet(name, Some(revision)) => {
                self.password_resets.insert(name, revision);
            }
            PolicyChange::PasswordResetSet(name, None) => _ = self.password_resets.remove(&name),
            PolicyChange::TenantSet(mut tenant) => {
                if let Some(previous) = self.tenants.get(tenant.id) {
                    tenant.access = previous.access;
                }
                self.tenants.insert(*tenant);
            }
            PolicyChange::TenantRemoved(tenant) => {
                self.revocations.forget(tenant);
                self.tenants.remove(tenant);
            }
            PolicyChange::AuthoritiesReleased(authorities) => {
                for authority in &authorities {
                    self.tenants.former_authorities.remove(authority);
                }
            }
        }
    }

    fn deny_by_default(&mut self, tenant: TenantId) {
        self.update_settings(tenant, |settings| settings.denies_by_default = true);
    }
}
