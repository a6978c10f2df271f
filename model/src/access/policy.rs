//! The tenants of a cluster, and their users and ACL rules.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};

use super::credentials::{PasswordResets, RevokedUser, RevokedUsers};
use super::principal::{Method, Principal};
use super::revocations::Revocations;
use super::rule::{NameMatcher, Rule, RuleId, StoredRule};
use super::tenants::Tenants;
use super::user::{OldPassword, PasswordHash, User, UserName};
use crate::digest::RowHasher;
use crate::ids::{Digest, TenantId, Timestamp};
use crate::table::{Schema, Table};
use crate::text::contains_ignore_case;

/// Digest tag of `PolicySettings`; distinct from the tags of all tables.
const SETTINGS_TAG: u8 = 20;

/// Cloning takes constant time, and a clone is unaffected by later changes.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Those of the default tenant.
    pub(crate) settings: PolicySettings,
    pub(crate) tenants: Tenants,
    pub(crate) users: Table<Users>,
    pub(crate) rules: Table<Rules>,
    pub(crate) revocations: Table<Revocations>,
    pub(crate) old_passwords: Table<OldPasswords>,
    pub(crate) revoked_users: Table<RevokedUsers>,
    pub(crate) password_resets: Table<PasswordResets>,
    /// Derived from `old_passwords`.
    password_expiries: OrdSet<(Timestamp, UserName)>,
    /// Derived from `rules`, so that a client is checked only against the rules that can concern
    /// it.
    by_scope: OrdMap<(TenantId, Scope), RuleList>,
    /// Derived from `rules`.
    protected_groups: OrdMap<TenantId, ProtectedGroups>,
    /// Derived from `users`, `rules` and `revoked_users`. Has no row of zeros.
    counts: OrdMap<TenantId, PolicyCounts>,
}

/// What one tenant has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicyCounts {
    pub users: usize,
    pub rules: usize,
    pub revoked_users: usize,
}

impl PolicyCounts {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// The flags are never cleared, so that removing the last user or rule does not open the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PolicySettings {
    /// A user has been added. By default, anonymous access has then ended.
    pub has_had_users: bool,
    /// A rule has been added, so a request that no rule matches is denied.
    pub denies_by_default: bool,
    /// Identifies the content of the access file that was last applied.
    pub file_digest: Option<[u8; 32]>,
}

/// The rules of one scope in evaluation order, shared by the sessions to which they apply.
pub(super) type RuleList = Arc<Vec<Arc<StoredRule>>>;

/// The groups that rules name, each with the number of those rules. It stays the same allocation
/// until such a rule is added or removed.
pub(super) type ProtectedGroups = Arc<OrdMap<String, usize>>;

/// The clients that a rule can concern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    User(Arc<str>),
    Client(Arc<str>),
    Everyone,
}

impl Scope {
    pub(super) fn of(rule: &Rule) -> Self {
        match (&rule.user, &rule.client) {
            (NameMatcher::Exact(user), _) => Self::User(user.as_str().into()),
            (_, NameMatcher::Exact(client)) => Self::Client(client.as_str().into()),
            _ => Self::Everyone,
        }
    }
}

impl Policy {
    /// Those of the default tenant.
    pub const fn settings(&self) -> &PolicySettings {
        &self.settings
    }

    /// A tenant that has been deleted is closed.
    pub fn settings_of(&self, tenant: TenantId) -> PolicySettings {
        if tenant.is_default() {
            return self.settings;
        }
        let closed = PolicySettings {
            has_had_users: true,
            denies_by_default: true,
            file_digest: None,
        };
        self.tenants.get(tenant).map_or(closed, |row| row.access)
    }

    pub(super) fn update_settings(
        &mut self,
        tenant: TenantId,
        update: impl FnOnce(&mut PolicySettings),
    ) {
        if tenant.is_default() {
            return update(&mut self.settings);
        }
        let Some(row) = self.tenants.get(tenant) else {
            return;
        };
        let mut access = row.access;
        update(&mut access);
        if access != row.access {
            let mut row = row.clone();
            row.access = access;
            self.tenants.insert(row);
        }
    }

    pub const fn tenants(&self) -> &Tenants {
        &self.tenants
    }

    pub fn counts(&self, tenant: TenantId) -> PolicyCounts {
        self.counts.get(&tenant).copied().unwrap_or_default()
    }

    fn update_counts(&mut self, tenant: TenantId, update: impl FnOnce(&mut PolicyCounts)) {
        let counts = self.counts.entry(tenant).or_default();
        update(counts);
        if counts.is_empty() {
            self.counts.remove(&tenant);
        }
    }

    pub(crate) fn set_user(&mut self, name: UserName, user: Option<User>) {
        let tenant = name.tenant();
        let added = usize::from(user.is_some());
        let previous = match user {
            Some(user) => self.users.insert(name, user),
            None => self.users.remove(&name),
        };
        let removed = usize::from(previous.is_some());
        self.update_counts(tenant, |counts| {
            counts.users = counts.users + added - removed;
        });
    }

    pub(crate) fn set_revoked_user(&mut self, name: UserName, revoked: Option<RevokedUser>) {
        let tenant = name.tenant();
        let added = usize::from(revoked.is_some());
        let previous = match revoked {
            Some(revoked) => self.revoked_users.insert(name, revoked),
            None => self.revoked_users.remove(&name),
        };
        let removed = usize::from(previous.is_some());
        self.update_counts(tenant, |counts| {
            counts.revoked_users = counts.revoked_users + added - removed;
        });
    }

    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.users.get(name)
    }

    pub fn old_password(&self, name: &UserName) -> Option<&OldPassword> {
        self.old_passwords.get(name)
    }

    /// The hashes with which a user can log in, the current one first.
    pub fn passwords(&self, name: &UserName) -> impl Iterator<Item = &PasswordHash> + use<'_> {
        let current = self.user(name).map(|user| &user.password);
        let old = current.and(self.old_password(name));
        current.into_iter().chain(old.map(|old| &old.hash))
    }

    /// The users whose old passwords are due for removal.
    pub fn expired_passwords(&self, now: Timestamp) -> impl Iterator<Item = &UserName> {
        let expiries = self.password_expiries.iter();
        let expired = expiries.take_while(move |(until, _)| *until <= now);
        expired.map(|(_, name)| name)
    }

    pub(crate) fn set_old_password(&mut self, name: UserName, old: Option<OldPassword>) {
        if let Some(previous) = self.old_passwords.remove(&name) {
            self.password_expiries
                .remove(&(previous.until, name.clone()));
        }
        if let Some(old) = old {
            self.password_expiries.insert((old.until, name.clone()));
            self.old_passwords.insert(name, old);
        }
    }

    /// Iterates over a tenant's users in name order, from the stored text `from` on.
    pub fn users_of(
        &self,
        tenant: TenantId,
        from: &str,
    ) -> impl Iterator<Item = (&UserName, &User)> + use<'_> {
        self.users.of_tenant(tenant, from)
    }

    /// Like `users_of`, for the names that contain `search`. Returns up to `limit` users, and the
    /// total number of such names.
    pub fn search_users(
        &self,
        tenant: TenantId,
        search: &str,
        from: Option<&UserName>,
        limit: usize,
    ) -> (Vec<(&UserName, &User)>, usize) {
        let is_selected =
            |(name, _): &(&UserName, &User)| contains_ignore_case(name.plain(), search);
        let total = match search {
            "" => self.counts(tenant).users,
            _ => self.users_of(tenant, "").filter(is_selected).count(),
        };
        let users = self.users_of(tenant, from.map_or("", UserName::as_str));
        (users.filter(is_selected).take(limit).collect(), total)
    }

    /// Counts those of all tenants, as does [`Self::rule_count`].
    pub fn user_count(&self) -> usize {
        self.users.len()
    }

    pub fn rule(&self, id: RuleId) -> Option<&StoredRule> {
        self.rules.get(&id).map(Arc::as_ref)
    }

    /// Iterates over a tenant's rules in ID order. Sort them by [`StoredRule::order`] for display.
    pub fn rules_of(&self, tenant: TenantId) -> impl Iterator<Item = &StoredRule> {
        let (first, last) = RuleId::bounds(tenant);
        self.rules
            .range(first..=last)
            .map(|(_, rule)| rule.as_ref())
    }

    pub fn rule_count(&self) -> usize {
        self.rules.len()
    }

    /// False if the principal logged in as a user that has since been removed, or with a password
    /// that is no longer valid, or if it has been revoked, or its tenant is not active. No login is accepted under the name of a
    /// sink or source, which release 0.3 allowed a stored user to have.
    pub fn accepts(&self, principal: &Principal) -> bool {
        let is_revoked = self.is_revoked(principal);
        let is_active = self.tenants.is_active(principal.name.tenant());
        if is_revoked || !is_active || principal.name.is_connector() {
            return false;
        }
        let Method::Password(hash) = &principal.method else {
            return true;
        };
        self.passwords(&principal.name).any(|valid| valid == hash)
    }

    /// A stored user's flag counts only if the principal logged in with that user's password.
    pub fn is_superuser(&self, principal: &Principal) -> bool {
        match &principal.method {
            Method::Password(_) => {
                let user = self.user(&principal.name);
                user.is_some_and(|user| user.is_superuser)
            }
            Method::Certificate => false,
            Method::Jwt(grant) | Method::Http(grant) => grant.is_superuser,
        }
    }

    /// Whether a rule names the group, so that only such a rule can admit a member.
    pub fn is_group_protected(&self, tenant: TenantId, group: &str) -> bool {
        let groups = self.protected_groups(tenant);
        groups.is_some_and(|groups| groups.contains_key(group))
    }

    /// `None` if there are none.
    pub(super) fn protected_groups(&self, tenant: TenantId) -> Option<&ProtectedGroups> {
        self.protected_groups.get(&tenant)
    }

    pub(super) fn rules_in(&self, tenant: TenantId, scope: Scope) -> Option<&RuleList> {
        self.by_scope.get(&(tenant, scope))
    }

    /// The stored rules that are checked for the same clients as `rule`.
    pub(crate) fn rules_in_scope_of(&self, tenant: TenantId, rule: &Rule) -> &[Arc<StoredRule>] {
        let list = self.rules_in(tenant, Scope::of(rule));
        list.map_or(&[], |list| list.as_slice())
    }

    pub(crate) fn is_same_scope(rule: &Rule, other: &Rule) -> bool {
        Scope::of(rule) == Scope::of(other)
    }

    pub(crate) fn insert_rule(&mut self, stored: Arc<StoredRule>) {
        self.remove_rule(stored.id);
        let tenant = stored.id.tenant();
        self.update_counts(tenant, |counts| counts.rules += 1);
        let scope = (tenant, Scope::of(&stored.rule));
        let list = Arc::make_mut(self.by_scope.entry(scope).or_default());
        let index = list.partition_point(|other| other.order() < stored.order());
        list.insert(index, Arc::clone(&stored));
        if let Some(group) = &stored.rule.group {
            let groups = Arc::make_mut(self.protected_groups.entry(tenant).or_default());
            *groups.entry(group.clone()).or_default() += 1;
        }
        self.rules.insert(stored.id, stored);
    }

    pub(crate) fn remove_rule(&mut self, id: RuleId) {
        let Some(stored) = self.rules.remove(&id) else {
            return;
        };
        let tenant = id.tenant();
        self.update_counts(tenant, |counts| counts.rules -= 1);
        let scope = (tenant, Scope::of(&stored.rule));
        let Some(list) = self.by_scope.get_mut(&scope) else {
            panic!("rule {id} is not indexed");
        };
        let list = Arc::make_mut(list);
        list.remove(list.partition_point(|other| other.order() < stored.order()));
        if list.is_empty() {
            self.by_scope.remove(&scope);
        }
        if let Some(group) = &stored.rule.group {
            let groups = Arc::make_mut(self.protected_groups.entry(tenant).or_default());
            if let Some(count @ 2..) = groups.remove(group) {
                groups.insert(group.clone(), count - 1);
            }
            if groups.is_empty() {
                self.protected_groups.remove(&tenant);
            }
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        let settings = &self.settings;
        let mut hasher = RowHasher::new(SETTINGS_TAG);
        hasher.write_u64(u64::from(settings.has_had_users));
        hasher.write_u64(u64::from(settings.denies_by_default));
        hasher.write_bytes(settings.file_digest.as_ref().map_or(&[], |digest| digest));
        let tables = [
            self.tenants.digest(),
            self.users.digest(),
            self.rules.digest(),
            self.revocations.digest(),
            self.old_passwords.digest(),
            self.revoked_users.digest(),
            self.password_resets.digest(),
        ];
        tables.into_iter().fold(hasher.finish(), Digest::with)
    }

    pub(crate) fn validate(&self) {
        self.tenants.validate();
        self.users.validate();
        self.rules.validate();
        self.revocations.validate();
        self.old_passwords.validate();
        self.revoked_users.validate();
        self.password_resets.validate();
        assert_eq!(self.password_expiries.len(), self.old_passwords.len());
        let mut rebuilt = Self::default();
        for (_, rule) in self.rules.iter() {
            rebuilt.insert_rule(Arc::clone(rule));
        }
        for (name, _) in self.users.iter() {
            rebuilt.update_counts(name.tenant(), |counts| counts.users += 1);
        }
        for (name, _) in self.revoked_users.iter() {
            rebuilt.update_counts(name.tenant(), |counts| counts.revoked_users += 1);
        }
        assert_eq!(self.counts, rebuilt.counts);
        assert_eq!(self.by_scope, rebuilt.by_scope);
        assert_eq!(self.protected_groups, rebuilt.protected_groups);
    }
}

pub(crate) struct Users;
pub(crate) struct Rules;
pub(crate) struct OldPasswords;

impl Schema for Users {
    const TAG: u8 = 18;
    type Key = UserName;
    type Value = User;

    fn hash(name: &UserName, user: &User, hasher: &mut RowHasher) {
        hasher.write_str(name.as_str());
        hasher.write_str(user.password.reveal());
        hasher.write_bytes(&[u8::from(user.is_superuser), user.source as u8]);
    }

    fn row_bytes(name: &UserName, user: &User) -> usize {
        32 + name.as_str().len() + user.password.reveal().len()
    }
}

impl Schema for Rules {
    const TAG: u8 = 19;
    type Key = RuleId;
    type Value = Arc<StoredRule>;

    fn hash(_: &RuleId, stored: &Arc<StoredRule>, hasher: &mut RowHasher) {
        stored.hash(hasher);
    }

    fn row_bytes(_: &RuleId, stored: &Arc<StoredRule>) -> usize {
        128 + stored.rule.text_lengths().iter().sum::<usize>()
    }
}

impl Schema for OldPasswords {
    const TAG: u8 = 27;
    type Key = UserName;
    type Value = OldPassword;

    fn hash(name: &UserName, old: &OldPassword, hasher: &mut RowHasher) {
        hasher.write_str(name.as_str());
        hasher.write_str(old.hash.reveal());
        hasher.write_u64(old.until.get());
    }

    fn row_bytes(name: &UserName, old: &OldPassword) -> usize {
        32 + name.as_str().len() + old.hash.reveal().len()
    }
}
