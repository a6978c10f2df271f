//! The credentials of the admin API, and the audit log of the changes made through it.
//!
//! API keys are in the view, so every node can check them. Operator accounts and the audit log are
//! only on cores. A *login key* is the API key that an operator receives by logging in. A
//! [`Person`] has no account, and receives one through an identity provider.

use std::net::IpAddr;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::access::{PasswordHash, UserName};
use crate::digest::RowHasher;
use crate::ids::{ApiKeyId, TenantId, Timestamp};
use crate::limits::{MAX_API_KEY_NAME_BYTES, MAX_API_KEYS, MAX_OPERATORS, MAX_PASSWORD_HASH_BYTES};
use crate::table::Schema;
use crate::tenant;

/// The audit log's name for a caller on a node's Unix socket.
pub const SOCKET_ACTOR: &str = "admin.sock";

/// The audit log's action for messages that were published over HTTP.
pub const PUBLISH_ACTION: &str = "message.publish";

/// Starts the actor of a caller that is confined to a tenant: `tenant:NAME/ACTOR`.
const TENANT_ACTOR_PREFIX: &str = "tenant:";

/// The audit log's name for `actor`, which is confined to `tenant`.
pub fn confined_actor(tenant: &str, actor: &str) -> String {
    format!("{TENANT_ACTOR_PREFIX}{tenant}/{actor}")
}

/// The name of the tenant to which the audit log's `actor` is confined, if it is.
pub fn tenant_of_actor(actor: &str) -> Option<&str> {
    let (tenant, _) = actor.strip_prefix(TENANT_ACTOR_PREFIX)?.split_once('/')?;
    Some(tenant)
}

/// The SHA-256 hash of a key's 256-bit secret, which is too long to guess from the hash.
pub type KeyHash = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Role {
    Viewer,
    Admin,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ApiKey {
    pub hash: KeyHash,
    pub role: Role,
    /// Qualified with the key's tenant. A tenant's key without a label has only the prefix.
    pub name: Option<String>,
    /// Set for a login key. [`ApiKey::holder`] interprets it together with `name`, because cluster
    /// version 3 fixes this type's layout.
    pub operator: Option<UserName>,
    pub created: Timestamp,
    pub expires: Option<Timestamp>,
}

impl ApiKey {
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// The tenant to which the key is confined, as its name or else its operator's shows. A key of
    /// the default tenant is not confined.
    pub fn tenant(&self) -> TenantId {
        let operator = self.operator.as_ref().map(UserName::as_str);
        TenantId::of(self.name.as_deref().or(operator).unwrap_or_default())
    }

    pub fn holder(&self) -> Holder<'_> {
        match (&self.operator, self.name.as_deref().map(tenant::plain)) {
            (None, label) => Holder::Bearer {
                label: label.filter(|label| !label.is_empty()),
            },
            (Some(name), None) => Holder::Operator(name),
            (Some(id), Some(name)) => {
                let id = id.as_str();
                let (issuer, subject) = id.split_once(ISSUER_END).unwrap_or(("", id));
                Holder::Person {
                    issuer,
                    subject,
                    name,
                }
            }
        }
    }
}

/// To whom a key was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder<'a> {
    /// The key was created by a command, not by a login.
    Bearer {
        label: Option<&'a str>,
    },
    Operator(&'a UserName),
    Person {
        issuer: &'a str,
        subject: &'a str,
        name: &'a str,
    },
}

/// Separates the issuer from the subject in a person's ID. An issuer's URL has no fragment.
const ISSUER_END: char = '#';

/// Someone whom an OpenID Connect provider has authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Person {
    /// The issuer and the subject. Only this identifies the person.
    id: UserName,
    /// For display. It can change, and need not be unique.
    name: String,
}

impl Person {
    /// Returns `None` if the issuer and subject cannot be stored. The name is made to fit, and is
    /// the subject if nothing remains of it.
    pub fn new(issuer: &str, subject: &str, name: &str) -> Option<Self> {
        if subject.is_empty() || issuer.contains(ISSUER_END) {
            return None;
        }
        let id = UserName::new(format!("{issuer}{ISSUER_END}{subject}")).ok()?;
        let mut name = name.replace(char::is_control, "");
        if name.is_empty() {
            name.push_str(subject);
        }
        name.truncate(name.floor_char_boundary(MAX_API_KEY_NAME_BYTES));
        Some(Self { id, name })
    }

    pub fn name(&self) -> &str {
        tenant::plain(&self.name)
    }

    /// The same person, whose logins are confined to `tenant`.
    #[must_use]
    pub fn in_tenant(mut self, tenant: TenantId) -> Self {
        self.name = tenant.qualify(self.name()).into_owned();
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PersonLogin {
    pub person: Person,
    pub role: Role,
    pub id: ApiKeyId,
    pub hash: KeyHash,
    pub expires: Timestamp,
}

impl PersonLogin {
    pub fn key(&self, created: Timestamp) -> ApiKey {
        ApiKey {
            hash: self.hash,
            role: self.role,
            name: Some(self.person.name.clone()),
            operator: Some(self.person.id.clone()),
            created,
            expires: Some(self.expires),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Operator {
    pub role: Role,
    pub password: PasswordHash,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AdminCommand {
    CreateKey {
        id: ApiKeyId,
        hash: KeyHash,
        role: Role,
        name: Option<String>,
        expires: Option<Timestamp>,
    },
    RevokeKey {
        id: ApiKeyId,
    },
    AddOperator {
        name: UserName,
        operator: Operator,
    },
    /// Also revokes the operator's login keys.
    SetPassword {
        name: UserName,
        password: PasswordHash,
    },
    /// Also revokes the operator's login keys.
    RemoveOperator {
        name: UserName,
    },
    /// Creates a login key. Rejected unless `verified`, the hash against which the proposer checked
    /// the password, is still the operator's.
    LogIn {
        name: UserName,
        verified: PasswordHash,
        id: ApiKeyId,
        hash: KeyHash,
        expires: Timestamp,
    },
    /// Notes that a backup has reached safe storage.
    RecordBackup,
    /// Creates a login key for a person whose ID token the proposer has verified.
    LogInPerson(Box<PersonLogin>),
}

impl AdminCommand {
    pub(crate) const fn required_version(&self) -> Option<u16> {
        match self {
            Self::RecordBackup | Self::LogInPerson(_) => Some(4),
            _ => None,
        }
    }

    /// The tenant of the key or operator that the command adds, if any.
    pub(crate) fn tenant(&self) -> TenantId {
        match self {
            Self::CreateKey { name, .. } => TenantId::of(name.as_deref().unwrap_or_default()),
            Self::AddOperator { name, .. } | Self::LogIn { name, .. } => name.tenant(),
            Self::LogInPerson(login) => TenantId::of(&login.person.name),
            Self::RevokeKey { .. }
            | Self::SetPassword { .. }
            | Self::RemoveOperator { .. }
            | Self::RecordBackup => TenantId::DEFAULT,
        }
    }

    /// The total length of the command's strings.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Self::CreateKey { name, .. } => name.as_ref().map_or(0, String::len),
            Self::RevokeKey { .. } | Self::RecordBackup => 0,
            Self::RemoveOperator { name } => name.as_str().len(),
            Self::LogInPerson(login) => login.person.id.as_str().len() + login.person.name.len(),
            Self::AddOperator {
                name,
                operator: Operator { password, .. },
            }
            | Self::SetPassword { name, password }
            | Self::LogIn {
                name,
                verified: password,
                ..
            } => name.as_str().len() + password.reveal().len(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, Error)]
pub enum AdminRejection {
    #[error("there is no API key {0}")]
    NoSuchKey(ApiKeyId),
    #[error("API key ID {0} is already in use")]
    KeyIdInUse(ApiKeyId),
    #[error("there is no room for more API keys; the limit is at most {MAX_API_KEYS}")]
    TooManyKeys,
    #[error(
        "an API key's name must have 1 to {MAX_API_KEY_NAME_BYTES} bytes and no control characters"
    )]
    InvalidKeyName,
    #[error("the operator {0:?} already exists")]
    OperatorExists(UserName),
    #[error("there is no operator {0:?}")]
    NoSuchOperator(UserName),
    #[error("there is no room for more operators; the limit is at most {MAX_OPERATORS}")]
    TooManyOperators,
    #[error("a password hash must not exceed {MAX_PASSWORD_HASH_BYTES} bytes")]
    HashTooLong,
    #[error("the account changed during the login")]
    StaleLogin,
}

/// Describes one change for the audit log. It must not contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AuditRecord {
    pub actor: String,
    /// `None` unless the request arrived over TCP.
    pub address: Option<IpAddr>,
    /// The name of the node that received the request.
    pub node: String,
    pub action: String,
    pub target: String,
}

impl AuditRecord {
    /// The name of the tenant to which the actor is confined, if it is.
    pub(crate) fn tenant(&self) -> Option<&str> {
        tenant_of_actor(&self.actor)
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.actor.len() + self.node.len() + self.action.len() + self.target.len()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AuditEntry {
    pub time: Timestamp,
    pub record: AuditRecord,
}

/// The time of the last [`AdminCommand::RecordBackup`].
pub(crate) struct LastBackup;

impl Schema for LastBackup {
    const TAG: u8 = 183;
    type Key = ();
    type Value = Timestamp;

    fn hash(_: &(), time: &Timestamp, hasher: &mut RowHasher) {
        hasher.write_u64(time.get());
    }

    fn row_bytes(_: &(), _: &Timestamp) -> usize {
        8
    }
}

pub(crate) struct ApiKeys;
pub(crate) struct Operators;
/// Keyed by increasing numbers, starting at 1.
pub(crate) struct AuditLog;
/// The audit entries for publishes, which have a limit of their own so that they cannot displace
/// the others. All three tables take their keys from one sequence.
pub(crate) struct PublishAuditLog;
/// The audit entries of callers that are confined to a tenant, which are apart for the same reason.
pub(crate) struct TenantAuditLog;

impl Schema for ApiKeys {
    const TAG: u8 = 22;
    type Key = ApiKeyId;
    type Value = ApiKey;

    fn hash(id: &ApiKeyId, key: &ApiKey, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_bytes(&key.hash);
        hasher.write_u64(key.role as u64);
        // Names are never empty, so the empty string can stand for `None`.
        hasher.write_str(key.name.as_deref().unwrap_or_default());
        hasher.write_str(key.operator.as_ref().map_or("", UserName::as_str));
        hasher.write_u64(key.created.get());
        hasher.write_option(key.expires.map(Timestamp::get));
    }

    fn row_bytes(_: &ApiKeyId, key: &ApiKey) -> usize {
        let operator = key.operator.as_ref().map_or("", UserName::as_str);
        128 + key.name.as_ref().map_or(0, String::len) + operator.len()
    }
}

impl Schema for Operators {
    const TAG: u8 = 23;
    type Key = UserName;
    type Value = Operator;

    fn hash(name: &UserName, operator: &Operator, hasher: &mut RowHasher) {
        hasher.write_str(name.as_str());
        hasher.write_u64(operator.role as u64);
        hasher.write_str(operator.password.reveal());
    }

    fn row_bytes(name: &UserName, operator: &Operator) -> usize {
        32 + name.as_str().len() + operator.password.reveal().len()
    }
}

impl Schema for AuditLog {
    const TAG: u8 = 24;
    type Key = u64;
    type Value = AuditEntry;

    fn hash(id: &u64, entry: &AuditEntry, hasher: &mut RowHasher) {
        let record = &entry.record;
        hasher.write_u64(*id);
        hasher.write_u64(entry.time.get());
        for text in [&record.actor, &record.node, &record.action, &record.target] {
            hasher.write_str(text);
        }
        match record.address {
            Some(address) => hasher.write_address(address),
            None => hasher.write_bytes(&[]),
        }
    }

    fn row_bytes(_: &u64, entry: &AuditEntry) -> usize {
        80 + entry.record.text_bytes()
    }
}

impl Schema for PublishAuditLog {
    const TAG: u8 = 29;
    type Key = u64;
    type Value = AuditEntry;

    fn hash(id: &u64, entry: &AuditEntry, hasher: &mut RowHasher) {
        AuditLog::hash(id, entry, hasher);
    }

    fn row_bytes(id: &u64, entry: &AuditEntry) -> usize {
        AuditLog::row_bytes(id, entry)
    }
}

impl Schema for TenantAuditLog {
    const TAG: u8 = 139;
    type Key = u64;
    type Value = AuditEntry;

    fn hash(id: &u64, entry: &AuditEntry, hasher: &mut RowHasher) {
        AuditLog::hash(id, entry, hasher);
    }

    fn row_bytes(id: &u64, entry: &AuditEntry) -> usize {
        AuditLog::row_bytes(id, entry)
    }
}
