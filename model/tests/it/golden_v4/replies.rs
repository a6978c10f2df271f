//! The replies of the metadata group.

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::access::TenantRejection;
use quorate_model::access::command::AccessRejection;
use quorate_model::admin::AdminRejection;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::rules::{JoinRefusal, TokenRefusal};
use quorate_model::cluster::shard_map::ResizeRejection;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ApiKeyId, Incarnation, RuleId, Sequence, SessionId, TokenId};
use quorate_model::limits::{CommandLimit, Resource, Scope};
use quorate_model::object::{CatalogRejection, InvalidSpec, ObjectKind};
use quorate_model::protocol::wire;
use quorate_model::session::SessionGrant;
use quorate_model::session::id_range::IdRange;
use quorate_model::session::will::PreviousWill;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Replies, Reply, RequestOutcome, RequestRejection};

use super::values::*;
use super::{CRATE_DIR, push_nested};

fn previous_will() -> PreviousWill {
    PreviousWill {
        epoch: epoch(6),
        will: will(),
    }
}

fn grant() -> SessionGrant {
    SessionGrant {
        epoch: epoch(1),
        session: SessionId::new(2),
        previous_epoch: Some(epoch(3)),
        checkpoint: checkpoint(revision(4)),
        sent_until: time(5),
        is_rolled_back: true,
        subscriptions: vec![subscription("plant/#")],
        replays: vec![replay_key()],
        will: Some(previous_will()),
    }
}

fn replies() -> Vec<Reply> {
    every_variant![
        Reply::Done,
        Reply::Claimed { epoch: epoch(1) },
        Reply::Rejected(Rejection::LastCore),
        Reply::ClaimedWithPreviousWill {
            epoch: epoch(1),
            will: previous_will()
        },
        Reply::SessionClaimed(grant()),
        Reply::HandoverPending {
            holder: origin(1, 2)
        },
        Reply::Subscribed { since: revision(1) },
        Reply::RuleAdded { id: RuleId::new(1) },
        Reply::SessionResumed(grant(), Box::new(withholding()), IdRange::new(3)),
    ]
}

fn request_rejections() -> Vec<RequestRejection> {
    let found = Incarnation::new(2);
    every_variant![
        RequestRejection::NotFormed,
        RequestRejection::Removed { node: node(1) },
        RequestRejection::UnknownNode { node: node(1) },
        RequestRejection::OldIncarnation {
            node: node(1),
            found,
            current: Incarnation::new(3)
        },
        RequestRejection::Down {
            node: node(1),
            incarnation: found
        },
        RequestRejection::NotRegistered {
            node: node(1),
            found
        },
        RequestRejection::StaleSequence {
            found: Sequence::new(1),
            last: Sequence::new(2)
        },
        RequestRejection::TooManyCommands {
            commands: 2,
            limit: 1
        },
        RequestRejection::Outdated,
    ]
}

fn rejections() -> Vec<Rejection> {
    every_variant![
        Rejection::AlreadyFormed,
        Rejection::InvalidFounders,
        Rejection::Join(JoinRefusal::AttributesTooLong),
        Rejection::Token(TokenRefusal::Used { by: node(1) }),
        Rejection::TokenIdInUse {
            id: TokenId::new(1)
        },
        Rejection::InvalidTokenLifetime,
        Rejection::RotationInProgress,
        Rejection::WrongAuthoritySerial { expected: 1 },
        Rejection::NewestAuthority,
        Rejection::NotAMember { node: node(1) },
        Rejection::IncarnationMismatch {
            node: node(1),
            current: Incarnation::new(2)
        },
        Rejection::LastCore,
        Rejection::ClaimLost {
            current: Some(epoch(1))
        },
        Rejection::TooLarge {
            kind: CommandLimit::Shards,
            limit: 64
        },
        Rejection::AuthorityInUse { node: node(1) },
        Rejection::NoSuchWill,
        Rejection::NoSuchClient,
        Rejection::StaleLease,
        Rejection::UserMismatch,
        Rejection::Access(AccessRejection::TooManyUsers),
        Rejection::Admin(AdminRejection::StaleLogin),
        Rejection::NodeTooOld {
            node: node(1),
            version: 4
        },
        Rejection::ConfigChanged,
        Rejection::Catalog(CatalogRejection::Changed),
        Rejection::NoRoomForEvent,
        Rejection::Resize(ResizeRejection::InProgress),
        Rejection::TenantDeleted,
    ]
}

fn join_refusals() -> Vec<JoinRefusal> {
    every_variant![
        JoinRefusal::Removed { node: node(1) },
        JoinRefusal::NameTaken {
            name: node_name(),
            holder: node(1)
        },
        JoinRefusal::Retiring { node: node(1) },
        JoinRefusal::NameChanged {
            node: node(1),
            name: node_name()
        },
        JoinRefusal::RolesChanged {
            node: node(1),
            roles: Roles::Both
        },
        JoinRefusal::KeyMismatch { node: node(1) },
        JoinRefusal::AttributesTooLong,
        JoinRefusal::Full { limit: 1 },
        JoinRefusal::TooManyCores { limit: 1 },
        JoinRefusal::LegacyId { node: node(1) },
    ]
}

fn command_limits() -> Vec<CommandLimit> {
    every_variant![
        CommandLimit::MemberAddresses,
        CommandLimit::MemberAddress,
        CommandLimit::MemberVersion,
        CommandLimit::Members,
        CommandLimit::RetainedMessage,
        CommandLimit::SettingKey,
        CommandLimit::SettingValue,
        CommandLimit::Settings,
        CommandLimit::BanText,
        CommandLimit::Bans,
        CommandLimit::Tokens,
        CommandLimit::AuthorityCertificate,
        CommandLimit::AuthorityKey,
        CommandLimit::Quota(Resource::WillBytes, Scope::Client),
        CommandLimit::Shards,
        CommandLimit::TenantConnections,
        CommandLimit::TenantSessions,
        CommandLimit::TenantStoredBytes,
        CommandLimit::TenantReservedBytes,
    ]
}

fn access_rejections() -> Vec<AccessRejection> {
    every_variant![
        AccessRejection::UserExists(user("alice")),
        AccessRejection::NoSuchUser(user("alice")),
        AccessRejection::NoSuchRule(RuleId::new(1)),
        AccessRejection::DeclaredUser(user("alice")),
        AccessRejection::DeclaredRule(RuleId::new(1)),
        AccessRejection::TooManyUsers,
        AccessRejection::TooManyRules,
        AccessRejection::TooManyRulesInScope,
        AccessRejection::HashTooLong,
        AccessRejection::RuleTooLong,
        AccessRejection::TooManyEdits,
        AccessRejection::ImportInProgress,
        AccessRejection::ImportDiscarded,
        AccessRejection::ReservedName(user("alice")),
        AccessRejection::RuleChanged(RuleId::new(1)),
        AccessRejection::NotRevoked(user("alice")),
        AccessRejection::TooManyRevocations,
        AccessRejection::Tenant(TenantRejection::Deleted),
    ]
}

fn tenant_rejections() -> Vec<TenantRejection> {
    every_variant![
        TenantRejection::Exists(tenant_name()),
        TenantRejection::Reserved(tenant_name()),
        TenantRejection::Deleted,
        TenantRejection::Changed,
        TenantRejection::TooMany,
        TenantRejection::LongList,
        TenantRejection::AuthorityInUse(tenant_name()),
        TenantRejection::AmbiguousLogin("acme:alice".into()),
        TenantRejection::TooManyRulesInScope,
    ]
}

fn admin_rejections() -> Vec<AdminRejection> {
    every_variant![
        AdminRejection::NoSuchKey(ApiKeyId::new(1)),
        AdminRejection::KeyIdInUse(ApiKeyId::new(1)),
        AdminRejection::TooManyKeys,
        AdminRejection::InvalidKeyName,
        AdminRejection::OperatorExists(user("root")),
        AdminRejection::NoSuchOperator(user("root")),
        AdminRejection::TooManyOperators,
        AdminRejection::HashTooLong,
        AdminRejection::StaleLogin,
    ]
}

fn catalog_rejections() -> Vec<CatalogRejection> {
    every_variant![
        CatalogRejection::Exists(ObjectKind::Queue, object_name("jobs")),
        CatalogRejection::Deleted,
        CatalogRejection::Changed,
        CatalogRejection::FixedSetting,
        CatalogRejection::TooMany,
        CatalogRejection::Invalid(InvalidSpec::Age),
        CatalogRejection::NoStream(object_name("events")),
        CatalogRejection::StreamInUse(object_name("archive")),
        CatalogRejection::FixedStream,
        CatalogRejection::TooManySinks,
        CatalogRejection::TooManyPartitions,
        CatalogRejection::NoSchema(object_name("readings")),
        CatalogRejection::SchemaInUse(object_name("archive")),
        CatalogRejection::SchemaLimit,
        CatalogRejection::TenantShare,
        CatalogRejection::FixedSpan,
    ]
}

fn invalid_specs() -> Vec<InvalidSpec> {
    every_variant![
        InvalidSpec::Topics,
        InvalidSpec::ReservedTopic(filter("plant/#")),
        InvalidSpec::MaxBytes,
        InvalidSpec::Age,
        InvalidSpec::AckTimeout,
        InvalidSpec::MaxAttempts,
        InvalidSpec::Backoff,
        InvalidSpec::ConnectorSize,
        InvalidSpec::Editions,
        InvalidSpec::Partitions,
        InvalidSpec::PartitionedInput,
        InvalidSpec::OtherTenant,
        InvalidSpec::Span,
        InvalidSpec::ComplexTopic(filter("plant/#")),
    ]
}

#[test]
fn replies_v4() {
    let mut file = GoldenFile::default();
    let outcomes: Vec<RequestOutcome> = vec![
        Ok(Replies {
            revision: revision(1),
            replies: vec![Reply::Done],
        }),
        Err(RequestRejection::Outdated),
    ];
    file.push_all(
        outcomes,
        wire::encode_outcome::<Command>,
        wire::decode_outcome::<Command>,
    );
    push_nested(&mut file, replies());
    push_nested(&mut file, request_rejections());
    push_nested(&mut file, rejections());
    push_nested(&mut file, join_refusals());
    push_nested(
        &mut file,
        every_variant![
            TokenRefusal::Unknown,
            TokenRefusal::WrongRole {
                role: TokenRole::Replicant,
                roles: Roles::Both
            },
            TokenRefusal::Expired { at: time(1) },
            TokenRefusal::Used { by: node(1) }
        ],
    );
    push_nested(&mut file, command_limits());
    push_nested(
        &mut file,
        every_variant![
            Resource::RouteBytes,
            Resource::SessionBytes,
            Resource::WillBytes,
            Resource::RetainedBytes,
            Resource::RetainedMessages,
            Resource::ComplexShapes,
            Resource::ClientsPerPrincipal,
            Resource::DelayedBytes
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            Scope::Ceiling,
            Scope::Reserve,
            Scope::Principal,
            Scope::Client
        ],
    );
    push_nested(&mut file, access_rejections());
    push_nested(&mut file, tenant_rejections());
    push_nested(&mut file, admin_rejections());
    push_nested(&mut file, catalog_rejections());
    push_nested(&mut file, invalid_specs());
    push_nested(
        &mut file,
        every_variant![
            ObjectKind::Stream,
            ObjectKind::Queue,
            ObjectKind::Sink,
            ObjectKind::Source
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            ResizeRejection::NoLog,
            ResizeRejection::InProgress,
            ResizeRejection::TooManyShards { available: 1 }
        ],
    );
    file.assert_matches(CRATE_DIR, "replies.v4.bin");
}
