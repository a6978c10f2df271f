//! The tenants of a cluster, apart from the default one. They are part of the policy, so a change
//! reaches every client the way a revocation does.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use super::policy::PolicySettings;
use super::rule::Cidr;
use crate::digest::RowHasher;
use crate::ids::{Digest, TenantId, Timestamp};
use crate::limits::{
    MAX_TENANT_LIST_LEN, MAX_TENANT_NAME_BYTES, MAX_TENANT_REGEX_RULES_PER_SCOPE,
    MAX_TENANT_RULES_PER_SCOPE, MAX_TENANTS,
};
use crate::table::{Schema, Table};
use crate::text::Text;
use crate::validated_text::validated_text;

/// Digest tag of the last ID; distinct from the tags of all tables.
const LAST_ID_TAG: u8 = 131;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify))]
pub struct TenantName(#[rkyv(with = Text)] Arc<str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a tenant's name has 1 to {MAX_TENANT_NAME_BYTES} letters, digits, `_`, `-` or `.`, and starts \
     with a letter or digit"
)]
pub struct InvalidTenantName;

impl TenantName {
    /// What operators call [`TenantId::DEFAULT`].
    pub const DEFAULT: &str = "default";
    /// Follows the tenant's name in a login.
    pub const SEPARATOR: char = ':';
}

fn check_name(name: &str) -> Result<(), InvalidTenantName> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if has_valid_start && name.len() <= MAX_TENANT_NAME_BYTES && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(InvalidTenantName)
    }
}

validated_text!(
    TenantName,
    ArchivedTenantName,
    check_name,
    InvalidTenantName
);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Tenant {
    pub id: TenantId,
    pub name: TenantName,
    /// The time of day.
    pub created: Timestamp,
    pub state: TenantState,
    pub settings: TenantSettings,
    /// Follows from the tenant's users and rules, so an import's draft has its own.
    pub(crate) access: PolicySettings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TenantState {
    Active,
    /// Its clients and administrators are refused. All that it has stored is kept.
    Suspended,
    /// Like `Suspended`, while what it has stored is removed. This cannot be undone.
    Deleting,
}

/// What the cluster's operator chooses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TenantSettings {
    pub quotas: TenantQuotas,
    /// The addresses that its sinks and sources may connect to.
    pub allowed_targets: Vec<Cidr>,
    /// The SHA-256 hashes of the public keys of the CAs whose certificates belong to it.
    pub authorities: Vec<[u8; 32]>,
}

/// `None` leaves the tenant only to the cluster's limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TenantQuotas {
    pub max_connections: Option<u64>,
    /// Counts the persistent sessions.
    pub max_sessions: Option<u64>,
    pub max_stored_bytes: Option<u64>,
    /// Published messages a second.
    pub max_message_rate: Option<u64>,
    /// Published bytes a second.
    pub max_byte_rate: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum TenantEdit {
    Create {
        name: TenantName,
        settings: TenantSettings,
    },
    /// Rejected unless the tenant still has the `expected` settings.
    Update {
        id: TenantId,
        expected: TenantSettings,
        settings: TenantSettings,
    },
    SetState {
        id: TenantId,
        state: TenantState,
    },
    /// Lets the certificates of CAs that a tenant has lost enter the default tenant.
    ReleaseAuthorities(Vec<[u8; 32]>),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, Error)]
pub enum TenantRejection {
    #[error("a tenant named `{0}` exists already")]
    Exists(TenantName),
    #[error("the name `{0}` is reserved")]
    Reserved(TenantName),
    #[error("the tenant has been deleted")]
    Deleted,
    #[error("the tenant's settings have been changed meanwhile; try again")]
    Changed,
    #[error("a cluster can have at most {MAX_TENANTS} tenants")]
    TooMany,
    #[error("a tenant can have at most {MAX_TENANT_LIST_LEN} allowed targets, and as many CAs")]
    LongList,
    #[error("that CA belongs to the tenant `{0}`")]
    AuthorityInUse(TenantName),
    #[error(
        "the login {0:?} would be ambiguous: it could be a name in the default tenant, or \
         TENANT:NAME"
    )]
    AmbiguousLogin(String),
    #[error(
        "in a tenant, at most {MAX_TENANT_RULES_PER_SCOPE} rules can name the same user, the same \
         client ID, or neither; {MAX_TENANT_REGEX_RULES_PER_SCOPE} of them may have a regular expression"
    )]
    TooManyRulesInScope,
}

impl TenantEdit {
    /// An upper bound on the encoded size.
    pub(super) fn bytes(&self) -> usize {
        let settings = match self {
            Self::Create { settings, .. } => settings.bytes(),
            Self::Update {
                expected, settings, ..
            } => expected.bytes() + settings.bytes(),
            Self::SetState { .. } => 0,
            Self::ReleaseAuthorities(authorities) => 32 * authorities.len(),
        };
        512 + settings
    }
}

impl TenantSettings {
    fn bytes(&self) -> usize {
        32 * (self.allowed_targets.len() + self.authorities.len())
    }
}

/// Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct Tenants {
    pub(crate) rows: Table<TenantRows>,
    /// IDs are never reused, so nothing that a deleted tenant has left can reach another.
    pub(crate) last_id: TenantId,
    /// The CAs that tenants have lost, also by being deleted. A listener may still trust them.
    pub(crate) former_authorities: Table<FormerAuthorities>,
    by_name: OrdMap<TenantName, TenantId>,
    by_authority: OrdMap<[u8; 32], TenantId>,
    deleting: OrdSet<TenantId>,
}

impl Tenants {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a tenant has ever been created.
    pub const fn are_in_use(&self) -> bool {
        !self.last_id.is_default()
    }

    /// `None` for the default tenant, which has no settings.
    pub fn get(&self, id: TenantId) -> Option<&Tenant> {
        self.rows.get(&id).map(Arc::as_ref)
    }

    pub fn find(&self, name: &str) -> Option<&Tenant> {
        self.get(*self.by_name.get(name)?)
    }

    /// Like [`Self::find`], but also knows the default tenant.
    pub fn id_of(&self, name: &str) -> Option<TenantId> {
        if name == TenantName::DEFAULT {
            return Some(TenantId::DEFAULT);
        }
        self.by_name.get(name).copied()
    }

    /// `None` if the tenant has been deleted.
    pub fn name_of(&self, id: TenantId) -> Option<&str> {
        if id.is_default() {
            return Some(TenantName::DEFAULT);
        }
        self.get(id).map(|tenant| tenant.name.as_str())
    }

    pub fn find_by_authority(&self, key_hash: &[u8; 32]) -> Option<&Tenant> {
        self.get(*self.by_authority.get(key_hash)?)
    }

    /// The tenant of the first CA that has one.
    pub fn find_by_path(&self, key_hashes: &[[u8; 32]]) -> Option<&Tenant> {
        let mut hashes = key_hashes.iter();
        hashes.find_map(|hash| self.find_by_authority(hash))
    }

    /// Whether a tenant has lost the CA, which has been neither released nor given to another since.
    pub fn is_former_authority(&self, key_hash: &[u8; 32]) -> bool {
        self.former_authorities.contains(key_hash)
    }

    /// The key hashes of all such CAs, in order.
    pub fn former_authorities(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.former_authorities
            .iter()
            .map(|(key_hash, ())| key_hash)
    }

    /// Iterates in name order, from the text `from` on.
    pub fn starting_at(&self, from: &str) -> impl Iterator<Item = &Tenant> {
        let bounds = (std::ops::Bound::Included(from), std::ops::Bound::Unbounded);
        let ids = self.by_name.range::<_, str>(bounds);
        ids.filter_map(|(_, id)| self.get(*id))
    }

    /// Iterates in the order of creation.
    pub fn iter(&self) -> impl Iterator<Item = &Tenant> {
        self.rows.iter().map(|(_, tenant)| tenant.as_ref())
    }

    /// The tenants that are being deleted.
    pub fn deleting(&self) -> impl Iterator<Item = TenantId> {
        self.deleting.iter().copied()
    }

    /// Whether the tenant's clients and administrators are served.
    #[inline]
    pub fn is_active(&self, id: TenantId) -> bool {
        id.is_default() || self.state(id) == Some(TenantState::Active)
    }

    /// Whether the tenant may still store anything.
    #[inline]
    pub fn exists(&self, id: TenantId) -> bool {
        id.is_default() || !matches!(self.state(id), None | Some(TenantState::Deleting))
    }

    /// False for a tenant that is newer than this copy.
    pub fn is_deleted(&self, id: TenantId) -> bool {
        id <= self.last_id && !self.exists(id)
    }

    fn state(&self, id: TenantId) -> Option<TenantState> {
        self.get(id).map(|tenant| tenant.state)
    }

    pub fn quotas(&self, id: TenantId) -> TenantQuotas {
        let tenant = self.get(id);
        tenant.map_or_else(TenantQuotas::default, |tenant| tenant.settings.quotas)
    }

    /// Splits `TENANT:NAME` if there is such a tenant. Any other login is in the default tenant.
    pub fn split_login<'a>(&self, login: &'a str) -> (TenantId, &'a str) {
        if let Some((prefix, name)) = login.split_once(TenantName::SEPARATOR)
            && let Some(id) = self.by_name.get(prefix)
        {
            return (*id, name);
        }
        (TenantId::DEFAULT, login)
    }

    /// A stored name as the cluster's operator sees it outside its tenant: `TENANT:NAME`.
    pub fn full_name(&self, stored: &str) -> String {
        let id = TenantId::of(stored);
        let name = crate::tenant::plain(stored);
        if id.is_default() {
            return name.to_owned();
        }
        let tenant = self.name_of(id).unwrap_or("(deleted)");
        format!("{tenant}{}{name}", TenantName::SEPARATOR)
    }

    /// Shows every stored name in a message for people as [`Self::full_name`] does.
    pub fn with_full_names(&self, message: &str) -> String {
        let mut result = String::new();
        let mut rest = message;
        while let Some(dollar) = rest.find('$') {
            let (before, from_dollar) = rest.split_at(dollar);
            let (prefix, _) = crate::tenant::split(from_dollar);
            let found = if prefix.is_empty() { "$" } else { prefix };
            result.push_str(before);
            result.push_str(&self.full_name(found));
            rest = &from_dollar[found.len()..];
        }
        result + rest
    }

    pub(crate) fn insert(&mut self, tenant: Tenant) {
        let id = tenant.id;
        self.remove(id);
        self.last_id = self.last_id.max(id);
        self.by_name.insert(tenant.name.clone(), id);
        for authority in &tenant.settings.authorities {
            self.by_authority.insert(*authority, id);
            self.former_authorities.remove(authority);
        }
        if tenant.state == TenantState::Deleting {
            self.deleting.insert(id);
        }
        self.rows.insert(id, Arc::new(tenant));
    }

    pub(super) fn remove(&mut self, id: TenantId) {
        let Some(tenant) = self.rows.remove(&id) else {
            return;
        };
        self.by_name.remove(&tenant.name);
        self.deleting.remove(&id);
        for authority in &tenant.settings.authorities {
            self.by_authority.remove(authority);
            self.former_authorities.insert(*authority, ());
        }
    }

    /// Empty until the first tenant, so that it agrees with that of cluster version 3.
    pub(super) fn digest(&self) -> Digest {
        if !self.are_in_use() {
            return Digest::EMPTY;
        }
        let mut hasher = RowHasher::new(LAST_ID_TAG);
        hasher.write_u64(self.last_id.get().into());
        let tables = self.rows.digest().with(self.former_authorities.digest());
        tables.with(hasher.finish())
    }

    pub(super) fn validate(&self) {
        self.rows.validate();
        self.former_authorities.validate();
        let mut rebuilt = Self::default();
        self.iter().for_each(|row| rebuilt.insert(row.clone()));
        assert!(rebuilt.last_id <= self.last_id);
        assert_eq!(self.by_name, rebuilt.by_name);
        assert_eq!(self.deleting, rebuilt.deleting);
        assert_eq!(self.by_authority, rebuilt.by_authority);
    }
}

pub(crate) struct TenantRows;
pub(crate) struct FormerAuthorities;

impl Schema for FormerAuthorities {
    const TAG: u8 = 132;
    type Key = [u8; 32];
    type Value = ();

    fn hash(key_hash: &[u8; 32], (): &(), hasher: &mut RowHasher) {
        hasher.write_bytes(key_hash);
    }

    fn row_bytes(key_hash: &[u8; 32], (): &()) -> usize {
        key_hash.len()
    }
}

impl Schema for TenantRows {
    const TAG: u8 = 130;
    type Key = TenantId;
    type Value = Arc<Tenant>;

    fn hash(id: &TenantId, tenant: &Arc<Tenant>, hasher: &mut RowHasher) {
        hasher.write_u64(id.get().into());
        hasher.write_str(tenant.name.as_str());
        hasher.write_u64(tenant.created.get());
        hasher.write_u64(tenant.state as u64);
        hasher.write_u64(tenant.access.has_had_users.into());
        hasher.write_u64(tenant.access.denies_by_default.into());
        let settings = &tenant.settings;
        let quotas = &settings.quotas;
        hasher.write_option(quotas.max_connections);
        hasher.write_option(quotas.max_sessions);
        hasher.write_option(quotas.max_stored_bytes);
        hasher.write_option(quotas.max_message_rate);
        hasher.write_option(quotas.max_byte_rate);
        hasher.write_u64(settings.allowed_targets.len() as u64);
        for range in &settings.allowed_targets {
            hasher.write_str(&range.to_string());
        }
        for authority in &settings.authorities {
            hasher.write_bytes(authority);
        }
    }

    fn row_bytes(_: &TenantId, tenant: &Arc<Tenant>) -> usize {
        320 + tenant.settings.bytes()
    }
}
