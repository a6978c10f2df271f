//! The values from which the samples are built.

use std::num::{NonZeroU8, NonZeroU16};

use quorate_faults::every_variant;
use quorate_model::access::{
    AccessStamp, Action, Cidr, ManagedBy, NameMatcher, PasswordHash, Permission, QosSet, Rule,
    RuleTopic, StoredRule, TenantName, TenantQuotas, TenantSettings, TopicSet, UserName,
    WillAuthor,
};
use quorate_model::admin::{AuditRecord, Operator, Person, PersonLogin, Role};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::alarm::{LargeBacklog, LogAlarm};
use quorate_model::cluster::alarm_history::{AlarmId, AlarmPeriod};
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::cluster::log_limits::{CoreDisk, DiskBudget, LogLimitsUpdate, SessionLimits};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::profile::Profile;
use quorate_model::cluster::rebalance::{RebalancePhase, RebalanceProgress};
use quorate_model::cluster::zone::Zone;
use quorate_model::ids::{
    ApiKeyId, Epoch, Incarnation, NodeId, ObjectId, Offset, Origin, Revision, RuleId, SessionId,
    StreamOffset, TenantId, Timestamp,
};
use quorate_model::message_log::objects::{Failure, Pending};
use quorate_model::message_log::{
    Addressees, Author, Delay, FetchedMessage, LoggedFor, MessageBatch, MessageBatchWriter, Record,
};
use quorate_model::object::{
    Birth, BirthBatch, BirthMark, BirthPayer, ConnectorSpec, ConsumerSettings, DeliveryPolicy,
    Edition, Fill, Holding, Mode, NodeEvent, NodeEventKind, ObjectName, ObjectSpec, ObjectStatus,
    ObjectUsage, Options, Overflow, PartitionOffset, Publisher, SchemaId, SinkSpec, StreamInput,
    StreamStart,
};
use quorate_model::quota::Quotas;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::hold::{Hold, LoginRights, Withholding};
use quorate_model::session::publish_id::{PublishId, UnreleasedId};
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::replay::{
    ReplayCheckpoint, ReplayKey, ReplayPosition, ReplayedMessage,
};
use quorate_model::session::will::{Will, WillId, WillKind};
use quorate_model::session::{
    Cursor, ReactorCursor, SessionCheckpoint, SessionRequest, StreamCursor, Subscription,
    SubscriptionParams,
};
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::{Command, SealedConfig};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

pub(super) fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

pub(super) fn revision(number: u64) -> Revision {
    Revision::new(number)
}

pub(super) fn epoch(number: u64) -> Epoch {
    Epoch::new(revision(number))
}

pub(super) fn offset(number: u64) -> Offset {
    Offset::new(number)
}

pub(super) fn object_id(id: u64) -> ObjectId {
    ObjectId::new(id)
}

pub(super) fn time(seconds: u64) -> Timestamp {
    Timestamp::new(1_790_000_000_000 + 1_000 * seconds)
}

pub(super) fn origin(id: u64, incarnation: u64) -> Origin {
    Origin {
        node: node(id),
        incarnation: Incarnation::new(incarnation),
    }
}

pub(super) fn tenant_id() -> TenantId {
    TenantId::new(1)
}

pub(super) fn tenant_name() -> TenantName {
    TenantName::new("acme").unwrap()
}

pub(super) fn node_name() -> NodeName {
    NodeName::new("core1@10.0.0.1").unwrap()
}

pub(super) fn cluster_name() -> ClusterName {
    ClusterName::new("quorate").unwrap()
}

pub(super) fn client() -> ClientId {
    ClientId::new("meter-1").unwrap()
}

pub(super) fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

pub(super) fn password(hash: &str) -> PasswordHash {
    PasswordHash::new(hash)
}

pub(super) fn topic() -> TopicName {
    TopicName::new("plant/7/temperature").unwrap()
}

pub(super) fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text).unwrap()
}

pub(super) fn object_name(name: &str) -> ObjectName {
    ObjectName::new(name).unwrap()
}

pub(super) fn cidr() -> Cidr {
    "10.1.0.0/16".parse().unwrap()
}

pub(super) fn reader() -> ReaderId {
    ReaderId::Session(client())
}

pub(super) fn options(name: &str, value: &str) -> Options {
    let mut options = Options::default();
    options.set(name, value);
    options
}

pub(super) fn message() -> Message {
    Message {
        qos: QoS::ExactlyOnce,
        payload: vec![0, 1, 2, 255],
        properties: vec![1, 1],
        expires: Some(time(86_400)),
    }
}

pub(super) fn retained_owner() -> RetainedOwner {
    RetainedOwner::new(Some("alice"), 7)
}

pub(super) fn will() -> Will {
    let author = WillAuthor {
        user: Some(user("alice")),
        address: "2001:db8::7".parse().unwrap(),
        is_stored_user: true,
        is_granted: false,
    };
    Will {
        topic: topic(),
        message: message(),
        retain: true,
        delay_s: 5,
        expiry_s: Some(6),
        is_persistent: false,
        author: Some(Box::new(author)),
    }
}

pub(super) fn will_id() -> WillId {
    WillId {
        client: client(),
        kind: WillKind::DisconnectedEvent,
        epoch: epoch(8),
    }
}

pub(super) fn cursor(shard: u8) -> Cursor {
    Cursor {
        shard,
        next: offset(40),
        sent: offset(45),
        received: vec![offset(41)],
        unconfirmed: vec![offset(42), offset(43)],
    }
}

pub(super) fn replay_key() -> ReplayKey {
    ReplayKey {
        requested_at: revision(9),
        filter: filter("plant/#"),
    }
}

/// The client has not acknowledged the retained message of `topic()` from `retained_at`.
pub(super) fn checkpoint(retained_at: Revision) -> SessionCheckpoint {
    let replay = ReplayCheckpoint {
        cursor: cursor(255),
        messages: vec![ReplayedMessage {
            topic: topic(),
            revision: retained_at,
            qos: QoS::AtLeastOnce,
            subscription_id: 3,
            is_overtaken: true,
        }],
        position: Some(ReplayPosition {
            key: replay_key(),
            last_topic: Some(topic()),
        }),
    };
    SessionCheckpoint {
        cursors: vec![cursor(0), cursor(1)],
        replay: Some(Box::new(replay)),
        follows: Some(2),
        streams: vec![StreamCursor {
            subscription: 11,
            stream: object_id(1),
            offset: StreamOffset::new(12),
            shard_offset: offset(13),
        }],
    }
}

pub(super) fn withholding() -> Withholding {
    let topics = TopicSet {
        all_of: vec!["plant/#".into()],
        none_of: vec!["plant/7/#".into()],
    };
    Withholding {
        holds: vec![Hold {
            shard: 1,
            start: offset(50),
            end: offset(60),
            topics,
            revision: revision(14),
            denied_by: Some(15),
        }],
        login: LoginRights {
            fingerprint: 16,
            since: revision(17),
        },
    }
}

pub(super) fn session_request(expected: Option<Epoch>) -> SessionRequest {
    SessionRequest {
        expected,
        clean_start: false,
        expiry_s: 3_600,
        user: Some(user("alice")),
        adopts_anonymous: true,
        will: Some(will()),
        cursors: vec![cursor(0)],
        has_local_state: false,
    }
}

pub(super) fn subscription(text: &str) -> Subscription {
    Subscription {
        filter: filter(text),
        since: revision(18),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: true,
            was_logged: false,
            id: 19,
        },
    }
}

pub(super) fn reactor_cursor() -> ReactorCursor {
    ReactorCursor {
        origin: origin(4, 2),
        reactor: 1,
        offsets: vec![offset(40)],
    }
}

pub(super) fn publish_id() -> PublishId {
    PublishId {
        unreleased: UnreleasedId {
            session: SessionId::new(7),
            packet_id: 8,
        },
        epoch: epoch(3),
    }
}

pub(super) fn ban() -> Ban {
    Ban {
        reason: "too many connections".into(),
        until: Some(time(86_400)),
    }
}

pub(super) fn quotas() -> Quotas {
    Quotas {
        route_bytes: 1 << 30,
        session_bytes: 2 << 30,
        will_bytes: 3 << 30,
        retained_bytes: 4 << 30,
        retained_messages: 1_000_000,
        delayed_bytes: 5 << 30,
        complex_shapes: 256,
        clients_per_principal: 2_000_000,
        principal_percent: 75,
        client_percent: 25,
        reserve_percent: 10,
    }
}

pub(super) fn rebalance_progress() -> RebalanceProgress {
    let mut progress = RebalanceProgress::START;
    progress.phase = RebalancePhase::Stalled;
    progress.moved = 20;
    progress.expected_clients = Some(21);
    progress
}

pub(super) fn profile() -> Profile {
    Profile {
        zone: Some(Zone::new("eu-west-1a").unwrap()),
        log_replicas: Some(3),
    }
}

pub(super) fn log_limits_updates() -> Vec<LogLimitsUpdate> {
    every_variant![
        LogLimitsUpdate::Sessions(SessionLimits {
            log_bytes: 1,
            message_age_ms: 2,
            backlog_messages: 3,
            backlog_bytes: 4,
            protected: vec!["archiver-*".into()]
        }),
        LogLimitsUpdate::AwaitsConfirmation(true),
        LogLimitsUpdate::Disk(
            node(2),
            CoreDisk {
                usable: 5,
                capacity: 7,
                available: 6
            }
        ),
        LogLimitsUpdate::Budget(DiskBudget {
            sessions: 8,
            objects: 9,
            is_overcommitted: true
        }),
        LogLimitsUpdate::Capping {
            shard: 2,
            is_capping: true
        },
        LogLimitsUpdate::Overfull {
            shard: 3,
            is_overfull: true
        },
    ]
}

pub(super) fn alarms() -> Vec<LogAlarm> {
    every_variant![
        LogAlarm::FullDisk(node(1)),
        LogAlarm::LargeBacklog(Box::new(LargeBacklog {
            consumer: reader(),
            user: Some(user("alice")),
            is_refusing: true
        })),
        LogAlarm::NoReserve,
        LogAlarm::NoDiskForObjects,
        LogAlarm::RefusedFilter(filter("plant/+/temperature")),
        LogAlarm::NoDiskForObjectsIn(3),
    ]
}

pub(super) fn ban_subjects() -> Vec<BanSubject> {
    every_variant![
        BanSubject::Client(ClientId::new("intruder").unwrap()),
        BanSubject::User("mallory".into()),
        BanSubject::Address(cidr()),
        BanSubject::AddressIn(Box::new((tenant_id(), cidr()))),
    ]
}

pub(super) fn alarm_period() -> AlarmPeriod {
    AlarmPeriod {
        id: AlarmId {
            name: "link_broken".into(),
            is_critical: true,
            node: Some("a@host".into()),
            subject: Some("b@host".into()),
        },
        summary: "Nothing gets through to b@host".into(),
        raised: time(1),
        cleared: Some(time(2)),
    }
}

pub(super) fn sealed_config(expected: Revision) -> Box<SealedConfig> {
    Box::new(SealedConfig {
        expected,
        values: vec![("log.level".into(), "debug".into())],
        secrets: options("auth.jwt.secret", "s3cret"),
    })
}

pub(super) fn rule() -> Rule {
    Rule {
        permission: Permission::Deny,
        action: Action::Subscribe,
        topic: RuleTopic::filter("plant/${clientid}/#").unwrap(),
        user: NameMatcher::Exact("alice".into()),
        client: NameMatcher::regex("^meter-").unwrap(),
        address: Some(cidr()),
        qos: QosSet::from_iter([QoS::AtMostOnce, QoS::ExactlyOnce]),
        retain: Some(true),
        group: Some("workers".into()),
    }
}

pub(super) fn stored_rule() -> StoredRule {
    StoredRule {
        id: RuleId::new(22),
        priority: -23,
        source: ManagedBy::File,
        rule: rule(),
    }
}

pub(super) fn tenant_settings(authority: u8) -> TenantSettings {
    TenantSettings {
        quotas: TenantQuotas {
            max_connections: Some(100),
            max_sessions: Some(200),
            max_stored_bytes: Some(1 << 30),
            max_message_rate: Some(300),
            max_byte_rate: Some(400),
        },
        allowed_targets: vec![cidr()],
        authorities: vec![[authority; 32]],
    }
}

pub(super) fn operator() -> Operator {
    Operator {
        role: Role::Admin,
        password: password("$operator"),
    }
}

pub(super) fn person_login() -> Box<PersonLogin> {
    Box::new(PersonLogin {
        person: Person::new("https://id.example", "1234", "Alice").unwrap(),
        role: Role::Admin,
        id: ApiKeyId::new(24),
        hash: [25; 32],
        expires: time(86_400),
    })
}

pub(super) fn audit(actor: &str, action: &str) -> Command {
    let record = AuditRecord {
        actor: actor.into(),
        address: Some("192.0.2.7".parse().unwrap()),
        node: "core1@10.0.0.1".into(),
        action: action.into(),
        target: "meter-1".into(),
    };
    Command::Audit {
        record: Box::new(record),
        describes_previous: false,
    }
}

pub(super) fn schema_id() -> SchemaId {
    SchemaId {
        name: object_name("readings"),
        version: 1,
    }
}

pub(super) fn spec(mode: Mode) -> ObjectSpec {
    ObjectSpec {
        topics: vec![filter("plant/#")],
        max_bytes: 1 << 20,
        max_age_ms: Some(60_000),
        overflow: Overflow::Refuse,
        mode,
    }
}

pub(super) fn delivery_policy() -> DeliveryPolicy {
    DeliveryPolicy {
        is_ordered: true,
        ack_timeout_ms: 30_000,
        max_attempts: 10,
        backoff_ms: 1_000,
        max_backoff_ms: 60_000,
        alarm_age_ms: Some(900_000),
    }
}

pub(super) fn connector() -> ConnectorSpec {
    ConnectorSpec {
        url: "https://example.com/ingest".into(),
        sql: Some("SELECT payload".into()),
        options: options("batch_size", "10"),
        secrets_version: 26,
        is_paused: true,
        alarm_age_ms: Some(27_000),
    }
}

pub(super) fn stream_spec() -> ObjectSpec {
    spec(Mode::Stream {
        has_original_topics: true,
    })
}

pub(super) fn queue_spec(partitions: u8) -> ObjectSpec {
    let settings = ConsumerSettings {
        original_topics: Some(true),
        prefetch: NonZeroU16::new(9),
    };
    let mut queue = spec(Mode::QueueV3(delivery_policy())).with_consumer_settings(settings);
    queue.set_partitions(NonZeroU8::new(partitions).unwrap());
    queue
}

/// Reads the stream `events`, and has been rewound twice.
pub(super) fn sink_spec() -> ObjectSpec {
    let mut sink = SinkSpec::new(connector());
    sink.edition = 5;
    sink.earlier = vec![Edition {
        number: 4,
        ends: vec![PartitionOffset {
            number: 0,
            offset: offset(28),
        }],
        replaced: time(3),
        topics: vec![filter("plant/7/#")],
        sql: Some("SELECT topic".into()),
        path: Some("/earlier".into()),
        options: options("method", "PUT"),
        schemas: vec![schema_id()],
    }];
    sink.input = Some(StreamInput {
        stream: object_name("events"),
        start: StreamStart::Time(time(4)),
        rewinds: 2,
    });
    sink.schemas = vec![schema_id()];
    spec(Mode::Sink(Box::new(sink)))
}

pub(super) fn object_status() -> ObjectStatus {
    ObjectStatus {
        fill: Fill::Overfull,
        is_dropping: true,
        is_lagging: false,
        has_dead_letters: true,
        needs_publisher: false,
        refused_keys: vec![29, 30],
    }
}

pub(super) fn object_usage() -> Box<ObjectUsage> {
    let holding = |percent: u8| Holding {
        publisher: Publisher {
            principal: Some("alice".into()),
            client_id: Some("meter-1".into()),
        },
        percent,
    };
    Box::new(ObjectUsage {
        full_in_secs: Some(31),
        largest: vec![holding(32)],
        largest_in_dead_letters: vec![holding(33)],
        cap_bytes: Some(34),
        waiting_bytes: 35,
        dead_letter_bytes: 36,
        waiting_publishers: Some(vec![37]),
    })
}

pub(super) fn birth(birth_topic: &str, repeats: Option<u64>) -> Birth {
    Birth {
        topic: birth_topic.into(),
        metrics: vec![1, 2, 3],
        repeats,
        payer: BirthPayer {
            holder: 38,
            client: 39,
        },
    }
}

/// The first events of a sink that has the ID 3 and the settings of [`sink_spec`].
pub(super) fn birth_batch() -> Box<BirthBatch> {
    let kinds = every_variant![
        NodeEventKind::NodeBirth {
            birth: birth("spBv1.0/plant/NBIRTH/edge", None),
            session: 7
        },
        NodeEventKind::DeviceBirth(birth("spBv1.0/plant/DBIRTH/edge/pump", None)),
        NodeEventKind::Death { session: 6 },
        NodeEventKind::Data {
            births: vec!["spBv1.0/plant/NBIRTH/edge".into()],
            last_seq: Some(5),
            advances: true
        },
    ];
    let mut events = Vec::new();
    for (seq, kind) in [0_u8, 1, 9, 2].into_iter().zip(kinds) {
        let position = 10 + events.len() as u64;
        events.push(NodeEvent {
            node: "spBv1.0/plant/NBIRTH/edge".into(),
            offset: offset(position),
            time: time(position),
            missed: 4,
            seq: Some(seq),
            kind,
        });
    }
    Box::new(BirthBatch {
        partition: object_id(3),
        rewinds: 2,
        first_of_generation: 0,
        from: offset(0),
        to: BirthMark {
            next: offset(14),
            next_number: StreamOffset::new(8),
            missed: 4,
        },
        time: time(20),
        events,
    })
}

pub(super) fn pending() -> Pending {
    Pending {
        time: time(5),
        bytes: 41,
        key: 42,
        due: time(6),
        failed_attempts: 3,
        last_failure: Some(Failure::Sink("HTTP 500".into())),
    }
}

/// A record with every optional field.
pub(super) fn record() -> Record<'static> {
    let stamp = AccessStamp {
        credentials: revision(13),
        overridden_rule: 17,
    };
    Record {
        qos: QoS::ExactlyOnce,
        retain: true,
        publisher: Some(ClientHash(7)),
        expires: Some(time(9)),
        author: Author {
            client_id: Some("meter-1"),
            principal: Some("alice"),
        },
        delay: Some(Delay {
            due: time(8),
            address: "192.0.2.7".parse().unwrap(),
            is_stored_user: true,
            is_granted: false,
            stamp: Some(stamp),
        }),
        properties: &[1, 1],
        payload: b"payload",
    }
}

/// One message, at the offset before `next`.
pub(super) fn message_batch(next: u64) -> MessageBatch {
    let mut writer = MessageBatchWriter::default();
    writer.add(&FetchedMessage {
        offset: offset(next - 1),
        view_revision: revision(17),
        time: time(7),
        topic: "plant/7/temperature",
        filters: LoggedFor::new("plant/#\0"),
        addressees: Addressees::default(),
        body: b"body",
    });
    writer.finish(offset(next))
}
