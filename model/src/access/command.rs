//! The commands that change users and rules, and the changes that result.
//!
//! An import can exceed the size of a Raft entry, so it is staged in a *draft*: a copy of the
//! policy that receives the edits in batches and then replaces the policy in one step.
//!
//! ```text
//! BeginImport --> Stage ... Stage --> CommitImport
//!                   `-- a rejected edit, or AbortImport: the draft is discarded
//! ```

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::credentials::RevokedUser;
use super::policy::PolicySettings;
use super::rule::{Rule, RuleId, StoredRule};
use super::tenants::{Tenant, TenantEdit, TenantRejection};
use super::user::{ManagedBy, OldPassword, PasswordHash, User, UserName};
pub use crate::ids::ImportId;
use crate::ids::{Revision, TenantId, Timestamp};
use crate::limits::{
    MAX_PASSWORD_HASH_BYTES, MAX_REVOKED_USERS, MAX_RULE_TEXT_BYTES, MAX_RULES,
    MAX_RULES_PER_SCOPE, MAX_STAGED_EDITS, MAX_USERS,
};

/// How long a draft may go without a command before another import can replace it.
pub const IMPORT_IDLE_TIMEOUT_MS: u64 = 15_000;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Applies one edit on behalf of [`ManagedBy::Api`].
    Edit(Edit),
    /// Starts a draft, unless another import is active. The proposer chooses a random `id`.
    BeginImport {
        id: ImportId,
        source: ManagedBy,
    },
    /// Applies at most [`MAX_STAGED_EDITS`] edits to the draft.
    Stage {
        id: ImportId,
        edits: Vec<Edit>,
    },
    CommitImport {
        id: ImportId,
    },
    AbortImport {
        id: ImportId,
    },
    /// Like `CommitImport`, if all edits are in one tenant. [`Self::commit_import`] chooses between
    /// the two.
    CommitImportIn {
        id: ImportId,
        tenant: TenantId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Edit {
    AddUser {
        name: UserName,
        password: PasswordHash,
        is_superuser: bool,
        /// Whether to replace an existing user instead of failing.
        replace: bool,
    },
    /// Changes the fields that are `Some`.
    UpdateUser {
        name: UserName,
        password: Option<PasswordHash>,
        is_superuser: Option<bool>,
    },
    RemoveUser {
        name: UserName,
    },
    /// Adds a rule after the others of its priority. The reply has its ID.
    AddRule {
        rule: Rule,
        priority: i32,
    },
    RemoveRule {
        id: RuleId,
    },
    /// Denies requests that no rule matches, even if there are no rules.
    DenyByDefault,
    /// Records which content of the access file has been applied.
    SetFileDigest([u8; 32]),
    /// Replaces a rule, provided that it is still `expected`. It keeps its ID.
    UpdateRule {
        expected: Box<StoredRule>,
        rule: Box<Rule>,
        priority: i32,
    },
    /// Sets a user's password, and keeps the current one as its old password for `keep_ms`. If the
    /// password is unchanged, as in a retry, the old one is kept for that time instead.
    RotatePassword {
        name: UserName,
        password: PasswordHash,
        keep_ms: u64,
    },
    /// Sets an old password that does not expire, or removes the old password.
    SetOldPassword {
        name: UserName,
        hash: Option<PasswordHash>,
    },
    /// Ends all present credentials of a name, which need not be that of a stored user.
    RevokeUser {
        name: UserName,
    },
    /// Accepts certificates, the HTTP backend and later tokens for a revoked name again.
    ReinstateUser {
        name: UserName,
    },
    /// Makes the revoked credentials, with their wills and delayed messages, valid again.
    UndoRevocation {
        name: UserName,
    },
    /// Ends the holds that revocations and password changes have put on a name's delayed messages.
    ReleaseDelayed {
        name: UserName,
    },
    /// Like `AddRule`, in a tenant. [`Edit::add_rule`] chooses between the two.
    AddRuleIn {
        tenant: TenantId,
        rule: Box<Rule>,
        priority: i32,
    },
    /// Like `DenyByDefault`, in a tenant. [`Edit::deny_by_default`] chooses between the two.
    DenyByDefaultIn(TenantId),
    /// Cannot be part of an import.
    Tenant(Box<TenantEdit>),
}

/// A change to the access tables of a view.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccessChange {
    /// Changes the policy and any draft, so that committing the draft does not undo the change.
    Live(PolicyChange),
    Staged(PolicyChange),
    /// Starts a draft, or updates the record of the current one.
    ImportSet(Import),
    ImportCommitted,
    ImportAborted,
    /// Like `ImportCommitted`, for an import that concerns only this tenant's clients.
    ImportCommittedIn(TenantId),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PolicyChange {
    UserSet(UserName, User),
    UserRemoved(UserName),
    RuleAdded(StoredRule),
    RuleRemoved(RuleId),
    DefaultDenied,
    FileDigestSet([u8; 32]),
    RuleUpdated(StoredRule),
    OldPasswordSet(UserName, Option<OldPassword>),
    Revoked(TenantId, Revision, Box<Rule>),
    /// Gives the revocations of a draft the revision at which it is committed.
    RevocationsDated(Revision),
    RevokedUserSet(UserName, Option<Box<RevokedUser>>),
    PasswordResetSet(UserName, Option<Revision>),
    DefaultDeniedIn(TenantId),
    TenantSet(Box<Tenant>),
    TenantRemoved(TenantId),
    AuthoritiesReleased(Vec<[u8; 32]>),
}

impl PolicyChange {
    pub(crate) fn tenant(&self) -> TenantId {
        match self {
            Self::UserSet(name, _)
            | Self::UserRemoved(name)
            | Self::OldPasswordSet(name, _)
            | Self::RevokedUserSet(name, _)
            | Self::PasswordResetSet(name, _) => name.tenant(),
            Self::RuleAdded(stored) | Self::RuleUpdated(stored) => stored.id.tenant(),
            Self::RuleRemoved(id) => id.tenant(),
            Self::TenantSet(tenant) => tenant.id,
            Self::Revoked(tenant, ..)
            | Self::DefaultDeniedIn(tenant)
            | Self::TenantRemoved(tenant) => *tenant,
            Self::DefaultDenied
            | Self::FileDigestSet(_)
            | Self::RevocationsDated(_)
            | Self::AuthoritiesReleased(_) => TenantId::DEFAULT,
        }
    }
}

/// The import that owns the draft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Import {
    pub id: ImportId,
    pub source: ManagedBy,
    pub last_active: Timestamp,
}

/// The access state other than users and rules, as stored in a snapshot.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) struct AccessHeader {
    pub(crate) settings: PolicySettings,
    pub(crate) last_rule_id: RuleId,
    pub(crate) draft: Option<(Import, PolicySettings)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, Error)]
pub enum AccessRejection {
    #[error("the user {:?} already exists", .0.plain())]
    UserExists(UserName),
    #[error("there is no user {:?}", .0.plain())]
    NoSuchUser(UserName),
    #[error("there is no rule {}", .0.number())]
    NoSuchRule(RuleId),
    #[error("the user {:?} is declared in the access file; change it there", .0.plain())]
    DeclaredUser(UserName),
    #[error("rule {0} is declared in the access file; change it there")]
    DeclaredRule(RuleId),
    #[error("a cluster can have at most {MAX_USERS} users, and a tenant no more than remain free")]
    TooManyUsers,
    #[error("a cluster can have at most {MAX_RULES} rules, and a tenant no more than remain free")]
    TooManyRules,
    #[error(
        "at most {MAX_RULES_PER_SCOPE} rules can name the same user, the same client ID, or neither"
    )]
    TooManyRulesInScope,
    #[error("a password hash must not exceed {MAX_PASSWORD_HASH_BYTES} bytes")]
    HashTooLong,
    #[error("the topic and the names in a rule must not exceed {MAX_RULE_TEXT_BYTES} bytes each")]
    RuleTooLong,
    #[error("one command can stage at most {MAX_STAGED_EDITS} edits")]
    TooManyEdits,
    #[error("another import is in progress")]
    ImportInProgress,
    #[error("the import stalled and was discarded; nothing was changed")]
    ImportDiscarded,
    #[error("the user name {:?} starts with `clientid:`, which is reserved", .0.plain())]
    ReservedName(UserName),
    #[error("another request has just changed rule {}", .0.number())]
    RuleChanged(RuleId),
    #[error("the user {:?} has not been revoked", .0.plain())]
    NotRevoked(UserName),
    #[error("a cluster can have at most {MAX_REVOKED_USERS} revocations")]
    TooManyRevocations,
    #[error(transparent)]
    Tenant(#[from] TenantRejection),
}

impl AccessCommand {
    /// Unless `tenant` is the default one, the import must have edited no other.
    pub fn commit_import(id: ImportId, tenant: TenantId) -> Self {
        if tenant.is_default() {
            Self::CommitImport { id }
        } else {
            Self::CommitImportIn { id, tenant }
        }
    }

    pub(crate) fn required_version(&self) -> Option<u16> {
        if matches!(self, Self::CommitImportIn { .. }) {
            return Some(4);
        }
        self.edits().iter().filter_map(Edit::required_version).max()
    }

    pub fn edits(&self) -> &[Edit] {
        match self {
            Self::Edit(edit) => std::slice::from_ref(edit),
            Self::Stage { edits, .. } => edits,
            Self::BeginImport { .. }
            | Self::CommitImport { .. }
            | Self::AbortImport { .. }
            | Self::CommitImportIn { .. } => &[],
        }
    }
}

impl Edit {
    pub fn add_rule(tenant: TenantId, rule: Rule, priority: i32) -> Self {
        if tenant.is_default() {
            return Self::AddRule { rule, priority };
        }
        Self::AddRuleIn {
            tenant,
            rule: Box::new(rule),
            priority,
        }
    }

    pub const fn deny_by_default(tenant: TenantId) -> Self {
        if tenant.is_default() {
            Self::DenyByDefault
        } else {
            Self::DenyByDefaultIn(tenant)
        }
    }

    pub(crate) const fn required_version(&self) -> Option<u16> {
        match self {
            Self::UpdateRule { .. }
            | Self::RotatePassword { .. }
            | Self::SetOldPassword { .. }
            | Self::RevokeUser { .. }
            | Self::ReinstateUser { .. }
            | Self::UndoRevocation { .. }
            | Self::AddRuleIn { .. }
            | Self::DenyByDefaultIn(_)
            | Self::Tenant(_)
            | Self::ReleaseDelayed { .. } => Some(4),
            _ => None,
        }
    }

    /// An upper bound on the encoded size, with which a proposer limits a batch.
    pub fn bytes(&self) -> usize {
        let hash_bytes = |hash: &PasswordHash| hash.reveal().len();
        256 + match self {
            Self::AddUser { name, password, .. } | Self::RotatePassword { name, password, .. } => {
                name.as_str().len() + hash_bytes(password)
            }
            Self::UpdateUser { name, password, .. }
            | Self::SetOldPassword {
                name,
                hash: password,
            } => name.as_str().len() + password.as_ref().map_or(0, hash_bytes),
            Self::RemoveUser { name }
            | Self::RevokeUser { name }
            | Self::ReinstateUser { name }
            | Self::UndoRevocation { name }
            | Self::ReleaseDelayed { name } => name.as_str().len(),
            Self::AddRule { rule, .. } => rule.text_lengths().iter().sum(),
            Self::UpdateRule { expected, rule, .. } => {
                let lengths = [expected.rule.text_lengths(), rule.text_lengths()];
                256 + lengths.iter().flatten().sum::<usize>()
            }
            Self::AddRuleIn { rule, .. } => 256 + rule.text_lengths().iter().sum::<usize>(),
            Self::Tenant(edit) => edit.bytes(),
            Self::RemoveRule { .. }
            | Self::DenyByDefault
            | Self::DenyByDefaultIn(_)
            | Self::SetFileDigest(_) => 0,
        }
    }
}
