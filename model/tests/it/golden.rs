//! Golden-file tests that freeze the disk and wire formats: files written by earlier builds must
//! decode to the same values, and this build must produce the same bytes.
//!
//! A new format version gets new files; released files never change. To create a missing file, run
//! with `QUORATE_WRITE_GOLDEN=1`.
// The crate itself may not perform I/O, but these tests read files.
#![allow(clippy::disallowed_methods)]

use std::path::PathBuf;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::alarm::{LargeBacklog, LogAlarm};
use quorate_model::cluster::alarm_history::{AlarmId, AlarmPeriod};
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::cluster::candidate::JoinCredential;
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::cluster::rebalance::RebalanceProgress;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{
    ClusterId, Digest, Epoch, Incarnation, NodeId, Offset, Origin, Revision, SessionId, ShardIndex,
    Timestamp, TokenId,
};
use quorate_model::message_log::{
    Addressees, Compaction, FetchedMessage, LoggedFor, MessageBatchWriter, MessageWriter,
    PublishId, ShardCommand, ShardState, StoredMessage, UnreleasedId,
};
use quorate_model::object::{CatalogCommand, ObjectKind, ObjectName, ObjectSpec, Options};
use quorate_model::protocol::feed::{
    self, FeedReport, FeedResponse, FeedStart, FeedUpdate, Heartbeat,
};
use quorate_model::protocol::wire;
use quorate_model::quota::Quotas;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::session::ReactorCursor;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::command::{Batch, Command};
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::RequestOutcome;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::samples::{join, member, request};

const WRITE_GOLDEN_ENV: &str = "QUORATE_WRITE_GOLDEN";

/// Asserts that the golden file `name` holds exactly `bytes`, and returns its contents.
fn assert_golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if !path.exists() && std::env::var_os(WRITE_GOLDEN_ENV).is_some() {
        std::fs::write(&path, bytes).unwrap();
    }
    let golden = std::fs::read(&path)
        .expect("the golden file should exist; set QUORATE_WRITE_GOLDEN=1 to create it");
    assert!(
        golden == bytes,
        "the encoding of {name} changed, but released formats must not change"
    );
    golden
}

/// Commands for join tokens and certificate authorities (CAs, identified by serial number). Some
/// are deliberately invalid, so that the golden files also cover rejections.
fn security_commands() -> Vec<Command> {
    let id = TokenId::new(0xfedc_ba98_7654_3210);
    let other_id = TokenId::new(2);
    let create = |id, role| Command::CreateToken {
        id,
        role,
        key: std::array::from_fn(|index| index as u8),
        lifetime_ms: 86_400_000,
    };
    let add_authority = |serial| Command::AddAuthority {
        serial,
        certificate: vec![0x30, serial as u8],
        key: SecretKey::new(vec![0xff, serial as u8, 0]),
    };
    let remove_authority = |serial, renewed: &[u64]| Command::RemoveAuthority {
        serial,
        renewed: renewed.iter().copied().map(NodeId::new).collect(),
    };
    vec![
        create(id, TokenRole::Core),
        create(other_id, TokenRole::Replicant),
        create(TokenId::new(3), TokenRole::Replicant),
        join(5, Roles::Both, JoinCredential::Token(id)),
        join(6, Roles::Replicant, JoinCredential::Token(other_id)),
        join(7, Roles::Core, JoinCredential::Token(id)),
        Command::RevokeToken {
            id: TokenId::new(3),
        },
        Command::RevokeToken {
            id: TokenId::new(3),
        },
        add_authority(1),
        add_authority(2),
        add_authority(3),
        remove_authority(2, &[]),
        remove_authority(1, &[1, 2]),
        remove_authority(1, &[9, 8, 7, 6, 5, 4, 3, 2, 1]),
        add_authority(3),
        add_authority(5),
    ]
}

/// A batch (one Raft entry) that covers membership, routes, client ID claims, retained messages,
/// bans, the message log's layout and alarms, quotas, settings, tokens and CAs.
fn batch() -> Batch {
    let client = ClientId::new("client-é").unwrap();
    let topic = TopicName::new("plant/7/temperature").unwrap();
    let filter = |text: &str| TopicFilter::new(text).unwrap();
    let founders = vec![member(1, Roles::Core), member(2, Roles::Both)];
    let reason = "too many connections".to_owned();
    let ban = Ban {
        reason,
        until: Some(Timestamp::new(1_800_000_000_000)),
    };
    let message = Message {
        qos: QoS::ExactlyOnce,
        payload: vec![0, 1, 2, 255],
        properties: vec![9],
        expires: None,
    };
    let membership_commands = vec![
        Command::Form {
            id: ClusterId::new(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
            name: ClusterName::new("quorate").unwrap(),
            founders,
        },
        join(3, Roles::Replicant, JoinCredential::Cookie),
        join(4, Roles::Core, JoinCredential::Certificate),
        Command::MemberUp {
            incarnation: Incarnation::new(1),
            addresses: vec!["10.0.0.9:4370".into()],
            max_version: 1,
            memory_limit: None,
            version: "0.1.1".into(),
        },
        Command::MemberDown {
            node: NodeId::new(2),
            incarnation: Incarnation::new(1),
        },
        Command::RetireMember {
            node: NodeId::new(2),
            requested_by: NodeId::new(2),
        },
        Command::RemoveMember {
            node: NodeId::new(4),
        },
        Command::RetireMember {
            node: NodeId::new(1),
            requested_by: NodeId::new(3),
        },
        join(2, Roles::Both, JoinCredential::Certificate),
    ];
    let data_commands = vec![
        Command::AddRoute {
            filter: filter("plant/+/temperature"),
        },
        Command::AddRoute {
            filter: filter("$share/group/plant/#"),
        },
        Command::RemoveRoute {
            filter: filter("nobody/subscribed"),
        },
        Command::Claim {
            client: client.clone(),
            expected_epoch: None,
        },
        Command::Claim {
            client: client.clone(),
            expected_epoch: Some(Epoch::new(Revision::new(3))),
        },
        Command::Release {
            client: client.clone(),
            epoch: Epoch::new(Revision::new(1)),
        },
        Command::Retain {
            publisher: None,
            topic,
            message,
            owner: RetainedOwner::new(Some("alice"), 7),
        },
        Command::ClearRetained {
            publisher: None,
            topic: TopicName::new("other").unwrap(),
        },
        Command::Ban {
            subject: BanSubject::Client(client),
            ban: ban.clone(),
        },
        Command::Ban {
            subject: BanSubject::Address("10.9.9.9".parse().unwrap()),
            ban,
        },
        Command::Unban {
            subject: BanSubject::User("mallory".into()),
        },
        Command::CreateLog {
            shards: 2,
            replication: 3,
        },
        Command::Catalog(Box::new(CatalogCommand::Create {
            name: ObjectName::new("jobs").unwrap(),
            spec: ObjectSpec::new(ObjectKind::Queue, vec![TopicFilter::new("jobs/#").unwrap()])
                .into_v3(),
            secrets: Options::default(),
        })),
        Command::RaiseAlarm(LogAlarm::FullDisk(NodeId::new(1))),
        Command::RaiseAlarm(LogAlarm::LargeBacklog(Box::new(LargeBacklog {
            consumer: ReaderId::Session(ClientId::new("archiver").unwrap()),
            user: None,
            is_refusing: true,
        }))),
        Command::ClearAlarm(LogAlarm::RefusedFilter(TopicFilter::new("t").unwrap())),
        Command::SetQuotas(Quotas::DEFAULT),
        Command::SetSetting {
            key: "key".into(),
            value: "value".into(),
        },
        Command::RemoveSetting {
            key: "absent".into(),
        },
    ];
    Batch {
        time: Timestamp::new(1_790_000_000_000),
        requests: vec![
            request(1, 1, 1, membership_commands),
            request(1, 1, 2, data_commands),
            request(1, 1, 3, security_commands()),
            // Reuses an old sequence number, so that the outcomes cover that case too.
            request(1, 1, 1, vec![]),
        ],
    }
}

/// Applies `batch` as Raft entry 5 and a voter change as entry 6. Returns the state and the outcome
/// of each request.
fn apply_batch() -> (ClusterState, Vec<RequestOutcome>) {
    let mut state = ClusterState::new(1);
    let batch = batch();
    let applied = state.apply(Revision::new(5), &batch, &wire::encode_batch(&batch));
    let voters = [1, 2].map(NodeId::new).into();
    state.apply_voters(Revision::new(6), voters);
    (state, applied.outcomes)
}

#[test]
fn batch_v1() {
    let batch = batch();
    let golden = assert_golden("batch.v1.bin", &wire::encode_batch(&batch));
    assert_eq!(wire::decode_batch(&golden).unwrap(), batch);
}

#[test]
fn request_v1() {
    let request = batch().requests.remove(1);
    let golden = assert_golden("request.v1.bin", &wire::encode_request(&request));
    assert_eq!(wire::decode_request(&golden).unwrap(), request);
}

#[test]
fn outcomes_v1() {
    for (index, outcome) in apply_batch().1.into_iter().enumerate() {
        let name = format!("outcome{index}.v1.bin");
        let golden = assert_golden(&name, &wire::encode_outcome::<Command>(&outcome));
        assert_eq!(wire::decode_outcome::<Command>(&golden).unwrap(), outcome);
    }
}

#[test]
fn snapshot_tables_v2() {
    assert_golden_snapshot("snapshot-tables.v2.bin", &apply_batch().0);
}

#[test]
fn cluster_configuration_v2() {
    let commands = vec![
        Command::Form {
            id: ClusterId::new(7),
            name: ClusterName::new("quorate").unwrap(),
            founders: vec![Member {
                max_version: 2,
                memory_limit: None,
                ..member(1, Roles::Both)
            }],
        },
        Command::FinalizeUpgrade { version: 2 },
        Command::Configure {
            expected: Revision::default(),
            values: vec![("log.level".into(), "debug".into())],
        },
        Command::StartRebalance { rate: 500 },
        Command::SetClockOffset { millis: -5_000 },
        Command::AwaitCores { count: 0 },
        Command::ReportRebalance {
            started: Revision::new(1),
            progress: RebalanceProgress::START,
        },
    ];
    let batch = Batch {
        time: Timestamp::new(1_790_000_000_000),
        requests: vec![request(1, 1, 1, commands)],
    };
    let golden = assert_golden("batch.v2.bin", &wire::encode_batch(&batch));
    let mut state = ClusterState::new(1);
    state.apply(
        Revision::new(1),
        &wire::decode_batch(&golden).unwrap(),
        &golden,
    );
    assert_eq!(
        (
            state.view().cluster_version(),
            state.view().config().values.len()
        ),
        (2, 1)
    );
    assert_golden_snapshot("snapshot.v2.bin", &state);
    assert_golden("digests.v2.txt", format!("{}\n", state.digest()).as_bytes());
}

#[test]
fn alarm_history_v3() {
    let form = Command::Form {
        id: ClusterId::new(7),
        name: ClusterName::new("quorate").unwrap(),
        founders: vec![Member {
            max_version: 3,
            ..member(1, Roles::Both)
        }],
    };
    let periods = vec![AlarmPeriod {
        id: AlarmId {
            name: String::from("link_broken"),
            is_critical: false,
            node: Some(String::from("a@host")),
            subject: Some(String::from("b@host")),
        },
        summary: String::from("Nothing gets through to b@host"),
        raised: Timestamp::new(1_789_000_000_000),
        cleared: Some(Timestamp::new(1_789_000_060_000)),
    }];
    let batch = Batch {
        time: Timestamp::new(1_790_000_000_000),
        requests: vec![request(
            1,
            1,
            1,
            vec![form, Command::RecordAlarms { periods }],
        )],
    };
    let golden = assert_golden("batch.v3.bin", &wire::encode_batch(&batch));
    assert_eq!(wire::decode_batch(&golden).as_ref(), Ok(&batch));
    let mut state = ClusterState::new(1);
    state.apply(Revision::new(1), &batch, &golden);
    assert_eq!(state.alarm_history().count(), 1);
    assert_golden_snapshot("snapshot.v3.bin", &state);
}

/// The golden file holds all chunks, each prefixed with its length.
fn assert_golden_snapshot(name: &str, state: &ClusterState) {
    let mut snapshot = state.snapshot();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    let mut file = Vec::new();
    for chunk in &chunks {
        file.extend_from_slice(&(chunk.len() as u32).to_le_bytes());
        file.extend_from_slice(chunk);
    }
    assert_golden(name, &file);
    let restored = ClusterState::restore(2, &chunks).unwrap();
    restored.validate();
    assert_eq!(restored.digest(), state.digest());
}

/// State hashes are frozen too, or an upgraded core (Raft member) would disagree with the others
/// about the same log.
#[test]
fn digests_v1() {
    let (state, _) = apply_batch();
    let digests = format!(
        "{}\n{}\n{}\n",
        state.chain_hash(),
        state.digest(),
        state.view().digest()
    );
    assert_golden("digests.v1.txt", digests.as_bytes());
}

#[test]
fn feed_v1() {
    let start = FeedStart {
        after: Revision::new(17),
        chain_hash: Digest::new(5),
    };
    let golden = assert_golden("feed-start.v1.bin", &start.encode());
    assert_eq!(FeedStart::decode(&golden), Ok(start));
    let cursors = vec![ReactorCursor {
        origin: Origin {
            node: NodeId::new(4),
            incarnation: Incarnation::new(2),
        },
        reactor: 1,
        offsets: vec![Offset::new(40)],
    }];
    let report = FeedReport {
        processed: Revision::new(16),
        awaited: Revision::new(12),
        heartbeat: Some(Heartbeat { cursors }),
    };
    let golden = assert_golden("feed-report.v1.bin", &report.encode());
    assert_eq!(FeedReport::decode(&golden), Ok(report));
    let changes = vec![Change::MemberSet(member(4, Roles::Replicant))];
    let update = FeedResponse::Update(FeedUpdate {
        revision: Revision::new(18),
        chain_hash: Digest::new(6),
        digest: Some(Digest::new(7)),
        changes: vec![feed::encode_changes(&changes)],
        partial: Vec::new(),
        notices: vec![Notice::TakenOver {
            client: ClientId::new("meter-1").unwrap(),
            epoch: Epoch::new(Revision::new(18)),
        }],
        core_revision: Revision::new(20),
        watermark: Revision::new(15),
        announced: Revision::new(19),
        answers_heartbeat: true,
        is_core_lagging: false,
        may_core_be_cut_off: false,
        cluster_time: Some(Timestamp::new(1_700_000_000_000)),
    });
    let golden = assert_golden("feed-update.v1.bin", &update.encode());
    assert_eq!(FeedResponse::decode(&golden), Ok(update));
    assert_eq!(
        feed::decode_changes(&feed::encode_changes(&changes)),
        Ok(changes)
    );
}

/// An entry with every shard command, a duplicate QoS 2 message and a malformed message.
fn shard_batch() -> Batch<ShardCommand> {
    let time = Timestamp::new(1_790_000_000_000);
    let view_revision = Revision::new(17);
    let topic = "plant/7/temperature";
    let filters = LoggedFor::new("plant/#\0plant/+/temperature\0");
    let body = b"body";
    let id = |packet_id| PublishId {
        unreleased: UnreleasedId {
            session: SessionId::new(7),
            packet_id,
        },
        epoch: Epoch::new(Revision::new(3)),
    };
    let mut messages = MessageWriter::default();
    for id in [None, Some(id(1)), Some(id(2)), Some(id(2))] {
        messages.add(&StoredMessage {
            id,
            topic,
            filters,
            body,
            addressees: Addressees::default(),
        });
    }
    let mut kept = MessageBatchWriter::default();
    kept.add(&FetchedMessage {
        offset: Offset::new(2),
        view_revision,
        time,
        topic,
        filters,
        body,
        addressees: Addressees::default(),
    });
    let commands = vec![
        ShardCommand::Append {
            view_revision,
            messages: messages.into_bytes(),
        },
        ShardCommand::Append {
            view_revision,
            messages: vec![9; 20],
        },
        ShardCommand::ReleaseIds { ids: vec![id(1)] },
        ShardCommand::Trim {
            before: Offset::new(1),
            removed_nodes: vec![NodeId::new(4)],
            ended_sessions: vec![SessionId::new(6)],
        },
        ShardCommand::Compact(Box::new(Compaction {
            from: Offset::new(1),
            kept: kept.finish(Offset::new(3)),
        })),
        ShardCommand::MarkCounted {
            through: view_revision,
        },
        ShardCommand::LookUpId { id: id(1) },
    ];
    Batch {
        time,
        requests: vec![request(1, 1, 1, commands)],
    }
}

#[test]
fn shard_v3() {
    let time = Timestamp::new(1_790_000_000_000);
    let request = request(1, 1, 1, vec![ShardCommand::ReceivedAt { time }]);
    let golden = assert_golden("shard-request.v3.bin", &wire::encode_request(&request));
    assert_eq!(wire::decode_request(&golden), Ok(request));
}

#[test]
fn shard_v1() {
    let batch = shard_batch();
    let entry = assert_golden("shard-batch.v1.bin", &wire::encode_batch(&batch));
    assert_eq!(wire::decode_batch(&entry).as_ref(), Ok(&batch));

    let request = &batch.requests[0];
    let golden = assert_golden("shard-request.v1.bin", &wire::encode_request(request));
    assert_eq!(wire::decode_request(&golden).as_ref(), Ok(request));

    let mut state = ShardState::default();
    let outcome = state
        .apply(ShardIndex::new(5), &batch, &entry)
        .outcomes
        .remove(0);
    let encoded = wire::encode_outcome::<ShardCommand>(&outcome);
    let golden = assert_golden("shard-outcome.v1.bin", &encoded);
    assert_eq!(wire::decode_outcome::<ShardCommand>(&golden), Ok(outcome));

    let mut snapshot = state.snapshot();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    assert_golden("shard-snapshot.v1.bin", &chunks.concat());
    assert_eq!(
        ShardState::restore(&chunks).unwrap().digest(),
        state.digest()
    );
}
