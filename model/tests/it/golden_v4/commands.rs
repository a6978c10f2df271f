//! The commands of the metadata group.

use quorate_faults::golden::GoldenFile;
use quorate_faults::{assert_every_variant, every_variant};
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{
    Action, ManagedBy, NameMatcher, Permission, RuleTopic, TenantEdit, TenantState,
};
use quorate_model::admin::{AdminCommand, AuditRecord, Role};
use quorate_model::cluster::alarm::LogAlarm;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::ban::BanSubject;
use quorate_model::cluster::candidate::{Candidate, JoinCredential};
use quorate_model::cluster::hints::HintStatus;
use quorate_model::cluster::lease::Suspension;
use quorate_model::cluster::log_layout::{Adjustment, PlacementEvent};
use quorate_model::cluster::log_limits::LogLimitsUpdate;
use quorate_model::cluster::member::{Liveness, Roles};
use quorate_model::cluster::rebalance::RebalancePhase;
use quorate_model::cluster::shard_map::ResizeStep;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{
    ApiKeyId, ClusterId, ImportId, Incarnation, RuleId, StreamOffset, TokenId,
};
use quorate_model::object::{CatalogCommand, Fill, Mode, Overflow, Phase, StreamStart};
use quorate_model::protocol::wire;
use quorate_model::retained::QoS;
use quorate_model::session::SubscriptionRequest;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::will::WillKind;
use quorate_model::state::command::{Command, Request, RetainOnce};

use super::values::*;
use super::{CRATE_DIR, push_nested};
use crate::samples::{member, request};

fn commands() -> Vec<Command> {
    let candidate = || Candidate {
        id: node(5),
        name: node_name(),
        roles: Roles::Both,
        key: [6; 32],
        addresses: vec!["10.0.0.1:4370".into()],
        version: "0.4.0".into(),
    };
    every_variant![
        Command::Form {
            id: ClusterId::new(u128::MAX / 3),
            name: cluster_name(),
            founders: vec![member(2, Roles::Both)]
        },
        Command::AddMember {
            candidate: candidate(),
            credential: JoinCredential::Cookie
        },
        Command::ReplaceMember {
            candidate: candidate(),
            replaced: origin(1, 2),
            credential: JoinCredential::Certificate
        },
        Command::MemberUp {
            max_version: 4,
            memory_limit: Some(1 << 30),
            incarnation: Incarnation::new(2),
            addresses: vec!["10.0.0.1:4370".into()],
            version: "0.4.0".into()
        },
        Command::MemberDown {
            node: node(1),
            incarnation: Incarnation::new(2)
        },
        Command::ReportHints {
            peer: origin(1, 2),
            status: HintStatus::Delivered
        },
        Command::RetireMember {
            node: node(1),
            requested_by: node(2)
        },
        Command::RemoveMember { node: node(1) },
        Command::CreateToken {
            id: TokenId::new(1),
            role: TokenRole::Replicant,
            key: [2; 32],
            lifetime_ms: 3
        },
        Command::RevokeToken {
            id: TokenId::new(1)
        },
        Command::AddAuthority {
            serial: 1,
            certificate: vec![2],
            key: SecretKey::new(vec![3, 4])
        },
        Command::RemoveAuthority {
            serial: 1,
            renewed: vec![node(2)]
        },
        Command::AddRoute {
            filter: filter("plant/#")
        },
        Command::AddGroupRoute {
            filter: filter("$share/workers/jobs/#"),
            user: Some(user("alice"))
        },
        Command::RemoveRoute {
            filter: filter("plant/#")
        },
        Command::Claim {
            client: client(),
            expected_epoch: Some(epoch(1))
        },
        Command::Release {
            client: client(),
            epoch: epoch(1)
        },
        Command::Retain {
            topic: topic(),
            message: message(),
            owner: retained_owner(),
            publisher: Some(client())
        },
        Command::ClearRetained {
            topic: topic(),
            publisher: Some(client())
        },
        Command::Barrier,
        Command::Ban {
            subject: BanSubject::Client(client()),
            ban: ban()
        },
        Command::Unban {
            subject: BanSubject::Client(client())
        },
        Command::CreateLog {
            shards: 2,
            replication: 3
        },
        Command::RaiseAlarm(LogAlarm::FullDisk(node(1))),
        Command::ClearAlarm(LogAlarm::FullDisk(node(1))),
        Command::SetQuotas(quotas()),
        Command::StartRebalance { rate: 1 },
        Command::ReportRebalance {
            started: revision(1),
            progress: rebalance_progress()
        },
        Command::CancelRebalance,
        Command::AwaitCores { count: 3 },
        Command::SetClockOffset { millis: -1 },
        Command::SetSetting {
            key: "key".into(),
            value: "value".into()
        },
        Command::RemoveSetting { key: "key".into() },
        Command::ClaimWithWill {
            client: client(),
            will: will(),
            expected_epoch: Some(epoch(1))
        },
        Command::TakeWill { id: will_id() },
        Command::RemoveWill { id: will_id() },
        Command::OfferWills { to: node(1) },
        Command::DropSession { client: client() },
        Command::ExpireLease {
            node: node(1),
            lease: revision(2)
        },
        Command::ClaimSession {
            client: client(),
            request: session_request(Some(epoch(1)))
        },
        Command::Subscribe {
            client: client(),
            request: SubscriptionRequest {
                epoch: epoch(1),
                subscription: subscription("plant/#"),
                wants_retained: true
            }
        },
        Command::Unsubscribe {
            client: client(),
            epoch: epoch(1),
            filter: filter("plant/#")
        },
        Command::CommitCursors {
            client: client(),
            epoch: epoch(1),
            checkpoint: checkpoint(revision(2))
        },
        Command::LeaveSession {
            client: client(),
            epoch: epoch(1),
            expiry_s: Some(2)
        },
        Command::ExpireSessions,
        Command::AdvanceCursors {
            shard: 2,
            readers: vec![(reader(), offset(3))],
            drops_messages: true
        },
        Command::Access(Box::new(AccessCommand::Edit(Edit::DenyByDefault))),
        Command::Admin(Box::new(AdminCommand::RecordBackup)),
        Command::Audit {
            record: Box::new(AuditRecord {
                actor: "root".into(),
                address: Some("2001:db8::7".parse().unwrap()),
                node: "core1@10.0.0.1".into(),
                action: "client.kick".into(),
                target: "meter-1".into()
            }),
            describes_previous: true,
        },
        Command::CommitReactorCursor {
            reactor: 1,
            offsets: vec![offset(2)]
        },
        Command::UpdatePlacement {
            shard: 1,
            event: PlacementEvent::StoreDeleted
        },
        Command::FinalizeUpgrade { version: 4 },
        Command::Configure {
            expected: revision(1),
            values: vec![("log.level".into(), "debug".into())]
        },
        Command::DropSessions {
            user: user("alice")
        },
        Command::CommitReportedCursors {
            cursors: vec![reactor_cursor()]
        },
        Command::AcquireLease { duration_ms: 1 },
        Command::SuspendLease(Box::new(Suspension {
            node: node(1),
            lease: revision(2),
            witnesses: vec![origin(3, 4)],
            decided_at: revision(5)
        })),
        Command::Catalog(Box::new(CatalogCommand::Delete { id: object_id(1) })),
        Command::StoreEvent {
            id: will_id(),
            event: will()
        },
        Command::SaveSourcePosition {
            source: object_id(1),
            position: "0:17".into()
        },
        Command::RecordAlarms {
            periods: vec![alarm_period()]
        },
        Command::CommitCursorsWithHolds {
            client: client(),
            checkpoint: checkpoint(revision(2)),
            epoch: epoch(1),
            withholding: Box::new(withholding())
        },
        Command::TransferSession {
            client: client(),
            user: user("alice")
        },
        Command::ConfigureSealed(sealed_config(revision(1))),
        Command::SetProfile(Box::new(profile())),
        Command::AdjustPlacement(Box::new(Adjustment::Replication(5))),
        Command::UpdateLogLimits(Box::new(LogLimitsUpdate::AwaitsConfirmation(true))),
        Command::ClearRetainedOf {
            topic: topic(),
            user: user("alice")
        },
        Command::UpdateRetained {
            topic: topic(),
            message: message(),
            owner: retained_owner(),
            publisher: Some(client()),
            published_at: time(1)
        },
        Command::RetainOnce(Box::new(RetainOnce {
            topic: topic(),
            value: Some((message(), retained_owner())),
            publisher: client(),
            id: publish_id().unreleased,
            is_retransmission: true
        })),
        Command::ReleaseRetainedId {
            client: client(),
            epoch: epoch(1),
            packet_id: 2
        },
        Command::ResizeLog(Box::new(ResizeStep::Prepare { shards: 4 })),
        Command::RecordBirths(birth_batch()),
        Command::PurgeTenant { id: tenant_id() },
    ]
}

#[test]
fn commands_v4() {
    let mut file = GoldenFile::default();
    let requests: Vec<Request<Command>> = commands()
        .into_iter()
        .map(|command| request(1, 2, 3, vec![command]))
        .collect();
    file.push_all(
        requests,
        wire::encode_request::<Command>,
        wire::decode_request::<Command>,
    );
    push_nested(
        &mut file,
        every_variant![Roles::Core, Roles::Replicant, Roles::Both],
    );
    push_nested(
        &mut file,
        every_variant![Liveness::Up, Liveness::Down { since: time(1) }],
    );
    push_nested(
        &mut file,
        every_variant![
            JoinCredential::Token(TokenId::new(1)),
            JoinCredential::Cookie,
            JoinCredential::Certificate,
            JoinCredential::ReplicantSecret
        ],
    );
    push_nested(
        &mut file,
        every_variant![TokenRole::Core, TokenRole::Replicant],
    );
    push_nested(
        &mut file,
        every_variant![
            HintStatus::Held,
            HintStatus::Overflowed,
            HintStatus::Delivered
        ],
    );
    push_nested(
        &mut file,
        every_variant![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce],
    );
    push_nested(
        &mut file,
        every_variant![
            WillKind::Client,
            WillKind::ConnectedEvent,
            WillKind::DisconnectedEvent
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            ReaderId::Session(client()),
            ReaderId::Group(filter("$share/workers/jobs/#"))
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            RebalancePhase::Running,
            RebalancePhase::Balanced,
            RebalancePhase::Stalled
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            PlacementEvent::StoreCreated,
            PlacementEvent::Reconciled { version: 1 },
            PlacementEvent::StoreDeleted
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            Adjustment::Replication(5),
            Adjustment::Move {
                shard: 1,
                from: node(2),
                to: node(3)
            }
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            ResizeStep::Prepare { shards: 4 },
            ResizeStep::Switch { first: 3 },
            ResizeStep::Close {
                first: 2,
                ends: vec![offset(1)]
            }
        ],
    );
    push_nested(&mut file, ban_subjects());
    push_nested(&mut file, alarms());
    push_nested(&mut file, log_limits_updates());
    push_nested(&mut file, vec![birth("spBv1.0/plant/NBIRTH/edge", Some(1))]);
    file.assert_matches(CRATE_DIR, "commands.v4.bin");
}

fn edits() -> Vec<Edit> {
    every_variant![
        Edit::AddUser {
            name: user("alice"),
            password: password("$new"),
            is_superuser: true,
            replace: false
        },
        Edit::UpdateUser {
            name: user("alice"),
            password: Some(password("$new")),
            is_superuser: Some(true)
        },
        Edit::RemoveUser {
            name: user("alice")
        },
        Edit::AddRule {
            rule: rule(),
            priority: -1
        },
        Edit::RemoveRule { id: RuleId::new(1) },
        Edit::DenyByDefault,
        Edit::SetFileDigest([1; 32]),
        Edit::UpdateRule {
            expected: Box::new(stored_rule()),
            rule: Box::new(rule()),
            priority: -1
        },
        Edit::RotatePassword {
            name: user("alice"),
            password: password("$new"),
            keep_ms: 1
        },
        Edit::SetOldPassword {
            name: user("alice"),
            hash: Some(password("$old"))
        },
        Edit::RevokeUser {
            name: user("alice")
        },
        Edit::ReinstateUser {
            name: user("alice")
        },
        Edit::UndoRevocation {
            name: user("alice")
        },
        Edit::ReleaseDelayed {
            name: user("alice")
        },
        Edit::AddRuleIn {
            tenant: tenant_id(),
            rule: Box::new(rule()),
            priority: -1
        },
        Edit::DenyByDefaultIn(tenant_id()),
        Edit::Tenant(Box::new(TenantEdit::ReleaseAuthorities(vec![[1; 32]]))),
    ]
}

fn admin_commands() -> Vec<AdminCommand> {
    every_variant![
        AdminCommand::CreateKey {
            id: ApiKeyId::new(2),
            hash: [3; 32],
            role: Role::Admin,
            name: Some("deploy".into()),
            expires: Some(time(4))
        },
        AdminCommand::RevokeKey {
            id: ApiKeyId::new(2)
        },
        AdminCommand::AddOperator {
            name: user("root"),
            operator: operator()
        },
        AdminCommand::SetPassword {
            name: user("root"),
            password: password("$new")
        },
        AdminCommand::RemoveOperator { name: user("root") },
        AdminCommand::LogIn {
            name: user("root"),
            verified: password("$old"),
            id: ApiKeyId::new(2),
            hash: [3; 32],
            expires: time(4)
        },
        AdminCommand::RecordBackup,
        AdminCommand::LogInPerson(person_login()),
    ]
}

#[test]
fn access_commands_v4() {
    let mut file = GoldenFile::default();
    let id = ImportId::new(2);
    let access_commands = every_variant![
        AccessCommand::Edit(Edit::DenyByDefault),
        AccessCommand::BeginImport {
            id,
            source: ManagedBy::File
        },
        AccessCommand::Stage {
            id,
            edits: vec![Edit::DenyByDefault]
        },
        AccessCommand::CommitImport { id },
        AccessCommand::AbortImport { id },
        AccessCommand::CommitImportIn {
            id,
            tenant: tenant_id()
        },
    ];
    push_nested(&mut file, access_commands);
    push_nested(&mut file, edits());
    let tenant_edits = every_variant![
        TenantEdit::Create {
            name: tenant_name(),
            settings: tenant_settings(1)
        },
        TenantEdit::Update {
            id: tenant_id(),
            expected: tenant_settings(1),
            settings: tenant_settings(2)
        },
        TenantEdit::SetState {
            id: tenant_id(),
            state: TenantState::Deleting
        },
        TenantEdit::ReleaseAuthorities(vec![[1; 32]]),
    ];
    push_nested(&mut file, tenant_edits);
    push_nested(
        &mut file,
        every_variant![
            TenantState::Active,
            TenantState::Suspended,
            TenantState::Deleting
        ],
    );
    push_nested(&mut file, every_variant![ManagedBy::Api, ManagedBy::File]);
    push_nested(
        &mut file,
        every_variant![Permission::Allow, Permission::Deny],
    );
    push_nested(
        &mut file,
        every_variant![Action::Publish, Action::Subscribe, Action::All],
    );
    let topics = vec![
        RuleTopic::Any,
        RuleTopic::filter("${username}/#").unwrap(),
        RuleTopic::literal("plant/#").unwrap(),
    ];
    assert_every_variant!(&topics, RuleTopic: Any, Filter, Literal);
    push_nested(&mut file, topics);
    let matchers = vec![
        NameMatcher::Any,
        NameMatcher::Absent,
        NameMatcher::Exact("alice".into()),
        NameMatcher::regex("^meter-").unwrap(),
    ];
    assert_every_variant!(&matchers, NameMatcher: Any, Absent, Exact, Regex);
    push_nested(&mut file, matchers);
    push_nested(&mut file, admin_commands());
    push_nested(&mut file, every_variant![Role::Viewer, Role::Admin]);
    file.assert_matches(CRATE_DIR, "access-commands.v4.bin");
}

#[test]
fn catalog_commands_v4() {
    let mut file = GoldenFile::default();
    let id = object_id(2).partition(1);
    let catalog_commands = every_variant![
        CatalogCommand::Create {
            name: object_name("archive"),
            spec: sink_spec(),
            secrets: options("password", "s3cret")
        },
        CatalogCommand::Update {
            id,
            expected: queue_spec(2),
            spec: queue_spec(3),
            secrets: options("password", "s3cret")
        },
        CatalogCommand::Delete { id },
        CatalogCommand::SetStatus {
            id,
            status: object_status()
        },
        CatalogCommand::SetUsage {
            id,
            usage: object_usage()
        },
        CatalogCommand::PruneEditions {
            id,
            numbers: vec![3, 4]
        },
        CatalogCommand::Relocate {
            id,
            from: node(3),
            to: node(4)
        },
        CatalogCommand::SetPhase {
            id,
            phase: Phase::Drained
        },
        CatalogCommand::AddSchema {
            id: schema_id(),
            descriptor_set: vec![3, 4]
        },
        CatalogCommand::DeleteSchema {
            name: object_name("readings")
        },
    ];
    push_nested(&mut file, catalog_commands);
    let modes = vec![
        Mode::StreamV3,
        Mode::QueueV3(delivery_policy()),
        Mode::SinkV3(Box::new(connector())),
        Mode::Source(Box::new(connector())),
        stream_spec().mode,
        queue_spec(2).mode,
        sink_spec().mode,
    ];
    assert_every_variant!(&modes, Mode: StreamV3, QueueV3, SinkV3, Source, Stream, Queue, Sink);
    push_nested(&mut file, modes);
    push_nested(
        &mut file,
        every_variant![Overflow::DropOldest, Overflow::Refuse],
    );
    push_nested(
        &mut file,
        every_variant![Fill::HasRoom, Fill::Full, Fill::Overfull],
    );
    push_nested(
        &mut file,
        every_variant![Phase::Open, Phase::Closing, Phase::Drained, Phase::Empty],
    );
    push_nested(
        &mut file,
        every_variant![
            StreamStart::Earliest,
            StreamStart::Latest,
            StreamStart::Offset(StreamOffset::new(1)),
            StreamStart::Time(time(2))
        ],
    );
    file.assert_matches(CRATE_DIR, "catalog-commands.v4.bin");
}
