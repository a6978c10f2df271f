//! The users and ACL rules of a cluster.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};

use super::credentials::{PasswordResets, RevokedUsers};
use super::principal::{Method, Principal};
use super::revocations::Revocations;
use super::rule::{NameMatcher, Rule, RuleId, StoredRule};
use super::user::{OldPassword, PasswordHash, User, UserName};
use crate::digest::RowHasher;
use crate::ids::{Digest, Timestamp};
use crate::table::{Schema, Table};
use crate::text::contains_ignore_case;

/// Digest tag of `PolicySettings`; distinct from the tags of all tables.
const SETTINGS_TAG: u8 = 20;

/// Cloning takes constant time, and a clone is unaffected by later changes.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    pub(crate) settings: PolicySettings,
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
    by_scope: OrdMap<Scope, RuleList>,
    /// Derived from `rules`.
    pub(super) protected_groups: ProtectedGroups,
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
    fn of(rule: &Rule) -> Self {
        match (&rule.user, &rule.client) {
            (NameMatcher::Exact(user), _) => Self::User(user.as_str().into()),
            (_, NameMatcher::Exact(client)) => Self::Client(client.as_str().into()),
            _ => Self::Everyone,
        }
    }
}

impl Policy {
    pub const fn settings(&self) -> &PolicySettings {
        &self.settings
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

    /// Iterates over the users in name order, starting at `name`.
    pub fn users_from(&self, name: Option<&UserName>) -> impl Iterator<Item = (&UserName, &User)> {
        let from = name.cloned().map_or(Bound::Unbounded, Bound::Included);
        self.users.range((from, Bound::Unbounded))
    }

    /// Like `users_from`, for the names that contain `search`. Returns up to `limit` users, and the
    /// total number of such names.
    pub fn search_users(
        &self,
        search: &str,
        from: Option<&UserName>,
        limit: usize,
    ) -> (Vec<(&UserName, &User)>, usize) {
        let is_selected =
            |(name, _): &(&UserName, &User)| contains_ignore_case(name.as_str(), search);
        let total = match search {
            "" => self.user_count(),
            _ => self.users_from(None).filter(is_selected).count(),
        };
        (
            self.users_from(from)
                .filter(is_selected)
                .take(limit)
                .collect(),
            total,
        )
    }

    pub fn user_count(&self) -> usize {
        self.users.len()
    }

    pub fn rule(&self, id: RuleId) -> Option<&StoredRule> {
        self.rules.get(&id).map(Arc::as_ref)
    }

    /// Iterates over the rules in ID order. Sort them by [`StoredRule::order`] for display.
    pub fn rules(&self) -> impl Iterator<Item = &StoredRule> {
        self.rules.iter().map(|(_, rule)| rule.as_ref())
    }

    pub fn rule_count(&self) -> usize {
        self.rules.len()
    }

    /// False if the principal logged in as a user that has since been removed, or with a password
    /// that is no longer valid, or if it has been revoked. No login is accepted under the name of a
    /// sink or source, which release 0.3 allowed a stored user to have.
    pub fn accepts(&self, principal: &Principal) -> bool {
        let revoked = self.revoked_user(&principal.name);
        let is_revoked = revoked.is_some_and(|revoked| !revoked.accepts(&principal.method));
        if is_revoked || principal.name.is_connector() {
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
    pub fn is_group_protected(&self, group: &str) -> bool {
        self.protected_groups.contains_key(group)
    }

    pub(super) fn rules_in(&self, scope: &Scope) -> Option<&RuleList> {
        self.by_scope.get(scope)
    }

    /// The number of stored rules that are checked for the same clients as `rule`.
    pub(crate) fn rules_in_scope_of(&self, rule: &Rule) -> usize {
        self.rules_in(&Scope::of(rule)).map_or(0, |list| list.len())
    }

    pub(crate) fn is_same_scope(rule: &Rule, other: &Rule) -> bool {
        Scope::of(rule) == Scope::of(other)
    }

    pub(crate) fn insert_rule(&mut self, stored: Arc<StoredRule>) {
        self.remove_rule(stored.id);
        let list = Arc::make_mut(self.by_scope.entry(Scope::of(&stored.rule)).or_default());
        let index = list.partition_point(|other| other.order() < stored.order());
        list.insert(index, Arc::clone(&stored));
        if let Some(group) = &stored.rule.group {
            let groups = Arc::make_mut(&mut self.protected_groups);
            *groups.entry(group.clone()).or_default() += 1;
        }
        self.rules.insert(stored.id, stored);
    }

    pub(crate) fn remove_rule(&mut self, id: RuleId) {
        let Some(stored) = self.rules.remove(&id) else {
            return;
        };
        let scope = Scope::of(&stored.rule);
        let Some(list) = self.by_scope.get_mut(&scope) else {
            panic!("rule {id} is not indexed");
        };
        let list = Arc::make_mut(list);
        list.remove(list.partition_point(|other| other.order() < stored.order()));
        if list.is_empty() {
            self.by_scope.remove(&scope);
        }
        if let Some(group) = &stored.rule.group {
            let groups = Arc::make_mut(&mut self.protected_groups);
            if let Some(count @ 2..) = groups.remove(group) {
                groups.insert(group.clone(), count - 1);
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
