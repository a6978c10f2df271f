//! Size limits for commands and for the tables of the cluster state.
//!
//! These are part of the replicated state machine: changing one changes the result of applying an
//! entry, and therefore requires a new format version. The limits that operators can set are in
//! the module `quota`.

use rkyv::{Archive, Deserialize, Serialize};

/// A shard rejects an older QoS 2 ID if it may have forgotten the ID's session. It remembers an
/// ended session for longer than this, so it never takes a late copy of a message for a new one.
pub const MAX_PUBLISH_ID_AGE_MS: u64 = 30_000;

/// Maximum size of one encoded Raft entry.
pub const MAX_ENTRY_BYTES: usize = 8 * 1024 * 1024;
/// Maximum number of commands in one request.
pub const MAX_COMMANDS: usize = 65_536;
/// Maximum number of requests batched into one Raft entry.
pub const MAX_REQUESTS: usize = 4_096;

pub const MAX_RETAINED_PAYLOAD_BYTES: usize = 4 * 1024 * 1024;

/// Maximum size of the wills and subscriptions that change hands or are deleted when a node takes
/// ownership of client IDs in one request. Also limits the wills offered for publishing at one
/// time. In both cases one client may exceed it, so that progress is always possible.
pub const MAX_CLAIM_BYTES: usize = 1024 * 1024;

pub const MAX_SETTINGS: usize = 10_000;
pub const MAX_SETTING_KEY_BYTES: usize = 256;
pub const MAX_SETTING_VALUE_BYTES: usize = 64 * 1024;

pub const MAX_BANS: usize = 100_000;
/// Maximum length of a ban's reason, and of its subject unless that is a client ID.
pub const MAX_BAN_TEXT_BYTES: usize = 1024;

pub const MAX_USERS: usize = 2_000_000;
pub const MAX_REVOKED_USERS: usize = 100_000;
pub const MAX_USER_NAME_BYTES: usize = 512;
pub const MAX_PASSWORD_HASH_BYTES: usize = 1024;
pub const MAX_RULES: usize = 4_000_000;
/// Maximum number of ACL rules for one user, for one client ID, and for neither. Bounds the work of
/// one check.
pub const MAX_RULES_PER_SCOPE: usize = 10_000;
/// Maximum length of a rule's topic filter, and of each name or regular expression in it.
pub const MAX_RULE_TEXT_BYTES: usize = 1024;
/// Maximum number of edits in one step of an import. Bounds the work of one Raft entry.
pub const MAX_STAGED_EDITS: usize = 1_000;

pub const MAX_TENANTS: usize = 100_000;
pub const MAX_TENANT_NAME_BYTES: usize = 64;
/// Applies to a tenant's allowed targets, and to its CAs.
pub const MAX_TENANT_LIST_LEN: usize = 64;
/// A reactor evaluates a scope's rules for each new topic, while other tenants' clients wait.
pub const MAX_TENANT_RULES_PER_SCOPE: usize = 1_000;
pub const MAX_TENANT_REGEX_RULES_PER_SCOPE: usize = 8;

/// Maximum number of valid API keys of one tenant, not counting login keys.
pub const MAX_API_KEYS: usize = 1_000;
pub const MAX_API_KEY_NAME_BYTES: usize = 128;
/// Maximum number of operators of one tenant.
pub const MAX_OPERATORS: usize = 1_000;
/// Applies to the API keys of all tenants but the default one together, and to their operators. It
/// also bounds the work of adding a key, which visits all others.
pub const MAX_CONFINED_CREDENTIALS: usize = 30_000;
/// Login keys of a tenant other than the default one. A further one revokes its oldest.
pub const MAX_LOGINS_PER_TENANT: usize = 256;
/// A further login revokes the operator's oldest login key.
pub const MAX_LOGINS_PER_OPERATOR: usize = 16;
/// Login keys of all unconfined people from an identity provider. A further one revokes the oldest.
pub const MAX_PERSON_LOGINS: usize = 4_000;
/// Number of audit entries retained, not counting those for publishes; older entries are dropped.
pub const MAX_AUDIT_ENTRIES: usize = 10_000;
/// Number of audit entries retained for publishes over HTTP.
pub const MAX_PUBLISH_AUDIT_ENTRIES: usize = 2_000;
/// Number of audit entries retained for all callers that are confined to a tenant.
pub const MAX_CONFINED_AUDIT_ENTRIES: usize = 10_000;
/// How many of those one tenant can take with its changes, and again with its publishes.
pub const MAX_AUDIT_ENTRIES_PER_TENANT: usize = 500;
/// Longer fields of an audit entry are truncated.
pub const MAX_AUDIT_TEXT_BYTES: usize = 1024;

pub const MAX_MEMBERS: usize = 10_000;
/// Maximum number of members with the core role. Raft works best with few voters.
pub const MAX_CORES: usize = 15;
/// Maximum number of shards in the message log. They divide half of the packet IDs among them.
pub const MAX_SHARDS: u8 = 64;
/// Maximum number of addresses that one member advertises.
pub const MAX_ADDRESSES: usize = 8;
/// The longest host name plus a port.
pub const MAX_ADDRESS_BYTES: usize = 261;
/// Maximum length of the software version string that a member reports.
pub const MAX_VERSION_BYTES: usize = 64;
pub const MAX_CLUSTER_NAME_BYTES: usize = 64;

pub const MAX_TOKENS: usize = 1_000;
pub const MIN_TOKEN_LIFETIME_MS: u64 = 1_000;
pub const MAX_TOKEN_LIFETIME_MS: u64 = 366 * 24 * 60 * 60 * 1_000;

/// Maximum number of certificate authorities. A second one exists only during a rotation.
pub const MAX_AUTHORITIES: usize = 2;
pub const MAX_AUTHORITY_CERTIFICATE_BYTES: usize = 4 * 1024;
pub const MAX_AUTHORITY_KEY_BYTES: usize = 1024;

/// Number of membership events retained; older events are dropped.
pub const MAX_EVENTS: usize = 1_000;

/// The size or count limit that a command exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum CommandLimit {
    MemberAddresses,
    MemberAddress,
    MemberVersion,
    Members,
    RetainedMessage,
    SettingKey,
    SettingValue,
    Settings,
    BanText,
    Bans,
    Tokens,
    AuthorityCertificate,
    AuthorityKey,
    Quota(Resource, Scope),
    Shards,
    TenantConnections,
    TenantSessions,
    TenantStoredBytes,
    /// The same limit, exceeded by what an object reserves.
    TenantReservedBytes,
}

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Resource {
    RouteBytes,
    SessionBytes,
    WillBytes,
    RetainedBytes,
    RetainedMessages,
    ComplexShapes,
    ClientsPerPrincipal,
    DelayedBytes,
}

/// Which of the limits on a resource was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Scope {
    Ceiling,
    /// The rest is reserved for principals that use little.
    Reserve,
    Principal,
    Client,
}

impl Resource {
    /// In the order of the discriminants.
    pub const ALL: [Self; 8] = [
        Self::RouteBytes,
        Self::SessionBytes,
        Self::WillBytes,
        Self::RetainedBytes,
        Self::RetainedMessages,
        Self::ComplexShapes,
        Self::ClientsPerPrincipal,
        Self::DelayedBytes,
    ];

    /// The key in the `[quotas]` section, without its prefix `max_`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RouteBytes => "route_bytes",
            Self::SessionBytes => "session_bytes",
            Self::WillBytes => "will_bytes",
            Self::RetainedBytes => "retained_bytes",
            Self::RetainedMessages => "retained_messages",
            Self::ComplexShapes => "complex_shapes",
            Self::ClientsPerPrincipal => "clients_per_principal",
            Self::DelayedBytes => "delayed_bytes",
        }
    }
}

impl std::fmt::Display for CommandLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = match self {
            Self::MemberAddresses => "the number of a member's addresses",
            Self::MemberAddress => "the length of a member's address",
            Self::MemberVersion => "the length of a member's version",
            Self::Members => "the number of members",
            Self::RetainedMessage => "the size of a retained message",
            Self::Quota(resource, scope) => {
                let share = match scope {
                    Scope::Ceiling => "",
                    Scope::Reserve => " less quotas.reserve_percent",
                    Scope::Principal => " times quotas.principal_percent",
                    Scope::Client => " times quotas.client_percent",
                };
                return write!(f, "usage under quotas.max_{}{share}", resource.name());
            }
            Self::SettingKey => "the length of a setting's key",
            Self::SettingValue => "the length of a setting's value",
            Self::Settings => "the number of settings",
            Self::BanText => "the length of a ban's subject or reason",
            Self::Bans => "the number of bans",
            Self::Shards => "the number of shards",
            Self::TenantConnections => "the number of the tenant's connections",
            Self::TenantSessions => "the number of the tenant's persistent sessions",
            Self::TenantStoredBytes => "the size of the tenant's stored data",
            Self::TenantReservedBytes => {
                "the tenant's stored data, in which each stream, queue, sink and source counts \
                 with its size limit (twice if it holds both messages and dead letters),"
            }
            Self::Tokens => "the number of tokens",
            Self::AuthorityCertificate => "the size of a CA certificate",
            Self::AuthorityKey => "the size of a CA key",
        };
        f.write_str(text)
    }
}
