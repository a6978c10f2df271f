//! Which credentials have ended, and what that means for the wills and delayed messages that were
//! accepted under them. See `docs/design/authorization.md`.

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::permissions::Client;
use super::policy::Policy;
use super::principal::{Method, Principal, WillAuthor};
use super::user::{PasswordHash, UserName};
use crate::digest::RowHasher;
use crate::ids::{Epoch, Revision, TenantId, Timestamp};
use crate::retained::QoS;
use crate::table::Schema;

/// The latest revocation of a name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RevokedUser {
    pub revision: Revision,
    /// The time of day, because it is compared with the times in tokens.
    pub time: Timestamp,
    /// The passwords that a stored user of this name had. They stay invalid.
    pub passwords: Vec<PasswordHash>,
    /// When that user got another password.
    pub password_replaced: Option<Revision>,
    /// Since when certificates, the HTTP backend and later tokens are accepted again.
    pub reinstated: Option<Revision>,
    /// False once an operator has released the earlier delayed messages.
    pub holds_delayed: bool,
}

/// The state of the policy when a delayed message was accepted. It is stored with the message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessStamp {
    /// The latest change to its author's credentials.
    pub credentials: Revision,
    /// The hash of the cluster's deny rule that its author's grant took precedence over, or 0.
    pub overridden_rule: u64,
}

/// Why a delayed message may not be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HoldReason {
    #[error("user revoked")]
    Revoked,
    #[error("user removed")]
    UserRemoved,
    #[error("password changed")]
    PasswordChanged,
    #[error("topic denied")]
    Denied,
    #[error("banned")]
    Banned,
    #[error("tenant suspended")]
    TenantSuspended,
}

impl RevokedUser {
    pub(super) fn accepts(&self, method: &Method) -> bool {
        match method {
            Method::Password(hash) => !self.passwords.contains(hash),
            Method::Certificate => self.reinstated.is_some(),
            Method::Jwt(grant) | Method::Http(grant) => {
                self.reinstated.is_some() && grant.issued.is_none_or(|issued| issued > self.time)
            }
        }
    }
}

impl Policy {
    pub fn revoked_user(&self, name: &UserName) -> Option<&RevokedUser> {
        self.revoked_users.get(name)
    }

    pub fn revoked_user_count(&self) -> usize {
        self.revoked_users.len()
    }

    /// Iterates over a tenant's revocations in name order, from the stored text `from` on.
    pub fn revoked_users_of(
        &self,
        tenant: TenantId,
        from: &str,
    ) -> impl Iterator<Item = (&UserName, &RevokedUser)> + use<'_> {
        self.revoked_users.of_tenant(tenant, from)
    }

    /// Whether a revocation has ended the credentials with which `principal` logged in.
    pub fn is_revoked(&self, principal: &Principal) -> bool {
        let revoked = self.revoked_user(&principal.name);
        revoked.is_some_and(|revoked| !revoked.accepts(&principal.method))
    }

    /// Whether a stored user has this name, and needs another password before it can log in.
    pub fn has_revoked_password(&self, name: &UserName) -> bool {
        let both = self.user(name).zip(self.revoked_user(name));
        both.is_some_and(|(user, revoked)| revoked.passwords.contains(&user.password))
    }

    /// Whether the will of the claim with `epoch` was registered with credentials that have been
    /// revoked. A claim can commit just after the revocation, so only those count as valid that
    /// follow the name's new credentials.
    pub fn is_will_revoked(&self, author: &WillAuthor, epoch: Epoch) -> bool {
        let Some(name) = &author.user else {
            return false;
        };
        let Some(revoked) = self.revoked_user(name) else {
            return false;
        };
        let valid_after = if !author.is_stored_user {
            revoked.reinstated
        } else if self.has_revoked_password(name) {
            None
        } else {
            // An import that was staged before the revocation may have replaced the password.
            revoked.password_replaced.or(Some(revoked.revision))
        };
        valid_after.is_none_or(|revision| epoch.revision() <= revision)
    }

    /// The stamp for a delayed message that `client` has been allowed to publish. If its
    /// credentials have ended since that check, the message will be held back.
    pub fn stamp(&self, client: Client<'_>, request: (&str, QoS, bool)) -> AccessStamp {
        let valid = |principal: &&Principal| self.accepts(principal);
        let Some(Principal { name, .. }) = client.principal.filter(valid) else {
            return AccessStamp::default();
        };
        let reset = self.password_resets.get(name).copied();
        let revoked = self.revoked_user(name).map(|revoked| revoked.revision);
        let denial = self.denying_rule(name, client.id, client.address, request);
        AccessStamp {
            credentials: reset.max(revoked).unwrap_or_default(),
            overridden_rule: denial.unwrap_or(0),
        }
    }

    /// Why a delayed message may not be published now, apart from bans. It has no `stamp` if it was
    /// accepted before cluster version 4, or comes from a source.
    pub fn hold_reason(
        &self,
        author: &WillAuthor,
        client_id: &str,
        stamp: Option<AccessStamp>,
        request: (&str, QoS, bool),
    ) -> Option<HoldReason> {
        if !self.tenants.is_active(TenantId::of(client_id)) {
            return Some(HoldReason::TenantSuspended);
        }
        if let Some(name) = &author.user {
            let credentials = stamp.unwrap_or_default().credentials;
            let revoked = self.revoked_user(name);
            if revoked.is_some_and(|row| row.holds_delayed && credentials < row.revision) {
                return Some(HoldReason::Revoked);
            }
            if author.is_stored_user && self.user(name).is_none() {
                return Some(HoldReason::UserRemoved);
            }
            let reset = self.password_resets.get(name);
            if author.is_stored_user && reset.is_some_and(|reset| credentials < *reset) {
                return Some(HoldReason::PasswordChanged);
            }
            // The grant is not stored. It still counts against the default, and against the rule
            // that it has overridden, such as a final "deny all", but not against a new denial.
            if let Some(stamp) = stamp.filter(|_| author.is_granted) {
                let denial = self.denying_rule(name, client_id, author.address, request);
                let is_new = denial.is_some_and(|rule| rule != stamp.overridden_rule);
                return is_new.then_some(HoldReason::Denied);
            }
        }
        let is_allowed = self.allows_will(author, client_id, request);
        (!is_allowed).then_some(HoldReason::Denied)
    }
}

pub(crate) struct RevokedUsers;

/// For each stored user, when it was added or last got a password without keeping the old one. A
/// row ends with its user, which bounds the table.
pub(crate) struct PasswordResets;

impl Schema for RevokedUsers {
    const TAG: u8 = 110;
    type Key = UserName;
    type Value = RevokedUser;

    fn hash(name: &UserName, revoked: &RevokedUser, hasher: &mut RowHasher) {
        hasher.write_str(name.as_str());
        hasher.write_u64(revoked.revision.get());
        hasher.write_u64(revoked.time.get());
        hasher.write_option(revoked.password_replaced.map(Revision::get));
        hasher.write_option(revoked.reinstated.map(Revision::get));
        hasher.write_u64(u64::from(revoked.holds_delayed));
        for hash in &revoked.passwords {
            hasher.write_str(hash.reveal());
        }
    }

    fn row_bytes(name: &UserName, revoked: &RevokedUser) -> usize {
        let hashes = revoked.passwords.iter().map(|hash| hash.reveal().len());
        96 + name.as_str().len() + hashes.sum::<usize>()
    }
}

impl Schema for PasswordResets {
    const TAG: u8 = 111;
    type Key = UserName;
    type Value = Revision;

    fn hash(name: &UserName, revision: &Revision, hasher: &mut RowHasher) {
        hasher.write_str(name.as_str());
        hasher.write_u64(revision.get());
    }

    fn row_bytes(name: &UserName, _: &Revision) -> usize {
        24 + name.as_str().len()
    }
}
