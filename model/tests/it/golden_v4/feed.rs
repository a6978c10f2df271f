//! The feed: its messages, and the changes and notices that they carry.

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::access::command::{AccessChange, Import, PolicyChange};
use quorate_model::access::{ManagedBy, OldPassword, RevokedUser, User};
use quorate_model::admin::{ApiKey, Role};
use quorate_model::cluster::Cluster;
use quorate_model::cluster::alarm::LogAlarm;
use quorate_model::cluster::ban::BanSubject;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::cluster::config::ConfigOverrides;
use quorate_model::cluster::hints::Hints;
use quorate_model::cluster::lease::Lease;
use quorate_model::cluster::log_layout::ReplicaState;
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::cluster::rebalance::Rebalance;
use quorate_model::ids::{ApiKeyId, ClusterId, Digest, ImportId, RuleId};
use quorate_model::object::{CatalogChange, Object, Partitioning, PayloadSchema, Relocation};
use quorate_model::protocol::feed::{
    FeedRefusal, FeedRequest, FeedResponse, FeedUpdate, ResyncReason, decode_changes,
    encode_changes,
};
use quorate_model::retained::Retained;
use quorate_model::state::change::Change;
use quorate_model::state::notice::Notice;

use super::snapshots::Scenario;
use super::values::*;
use super::{CRATE_DIR, push_nested};
use crate::samples::member;

/// `scenario` supplies the values that only the state machine can build.
fn changes(scenario: &Scenario) -> Vec<Change> {
    let view = scenario.state.view();
    every_variant![
        Change::ClusterSet(Cluster {
            id: ClusterId::new(1),
            name: cluster_name(),
            formed_at: time(2),
            version: 4,
            awaited_cores: 3
        }),
        Change::MemberSet(Member {
            max_version: 4,
            lease: Lease {
                id: revision(5),
                duration_ms: 6,
                is_suspended: true
            },
            ..member(2, Roles::Both)
        }),
        Change::MemberRemoved { node: node(1) },
        Change::HintsSet {
            node: node(1),
            hints: Some(Hints {
                holders: vec![node(2)],
                lost_at: Some(revision(3))
            })
        },
        Change::RouteAdded {
            origin: origin(1, 2),
            filter: filter("plant/#")
        },
        Change::RouteRemoved {
            node: node(1),
            filter: filter("plant/#")
        },
        Change::RouteMoved {
            from: node(1),
            to: node(2),
            filter: filter("plant/#")
        },
        Change::RoutesDropped { node: node(1) },
        Change::RetainedSet {
            topic: topic(),
            retained: Retained {
                revision: revision(1),
                message: message(),
                owner: retained_owner()
            }
        },
        Change::RetainedCleared { topic: topic() },
        Change::BanSet {
            subject: BanSubject::Client(client()),
            ban: ban()
        },
        Change::BanRemoved {
            subject: BanSubject::Client(client())
        },
        Change::LogLayoutSet(view.log_layout().unwrap().clone()),
        Change::AlarmRaised(LogAlarm::NoReserve),
        Change::AlarmCleared(LogAlarm::NoReserve),
        Change::QuotasSet(quotas()),
        Change::RebalanceSet(Some(Rebalance {
            started: revision(1),
            rate: 2,
            progress: rebalance_progress()
        })),
        Change::ClockOffsetSet(ClockOffset {
            millis: -1,
            changed_at: time(2),
            step_ms: 3
        }),
        Change::SettingSet {
            key: "key".into(),
            value: "value".into()
        },
        Change::SettingRemoved { key: "key".into() },
        Change::Access(Box::new(AccessChange::ImportAborted)),
        Change::ApiKeySet {
            id: ApiKeyId::new(2),
            key: Box::new(ApiKey {
                hash: [3; 32],
                role: Role::Admin,
                name: Some("deploy".into()),
                operator: Some(user("root")),
                created: time(4),
                expires: Some(time(5))
            })
        },
        Change::ApiKeyRemoved {
            id: ApiKeyId::new(2)
        },
        Change::ConfigSet(ConfigOverrides {
            revision: revision(1),
            values: vec![("log.level".into(), "debug".into())]
        }),
        Change::RetainedKept { topic: topic() },
        Change::RetainedReleased {
            topic: topic(),
            revision: revision(1)
        },
        Change::Catalog(Box::new(CatalogChange::ObjectRemoved(object_id(1)))),
        Change::ProfileSet {
            node: node(1),
            profile: Box::new(profile())
        },
        Change::LogLimitsSet(Box::new(view.log_limits().clone())),
        Change::ShardMapSet(Box::new(view.shard_map().unwrap().into_owned())),
    ]
}

fn policy_changes(scenario: &Scenario) -> Vec<PolicyChange> {
    let tenants = scenario.state.view().policy().tenants();
    let revoked = RevokedUser {
        revision: revision(1),
        time: time(2),
        passwords: vec![password("$old")],
        password_replaced: Some(revision(3)),
        reinstated: Some(revision(4)),
        holds_delayed: true,
    };
    every_variant![
        PolicyChange::UserSet(
            user("alice"),
            User {
                password: password("$new"),
                is_superuser: false,
                source: ManagedBy::File
            }
        ),
        PolicyChange::UserRemoved(user("alice")),
        PolicyChange::RuleAdded(stored_rule()),
        PolicyChange::RuleRemoved(RuleId::new(1)),
        PolicyChange::DefaultDenied,
        PolicyChange::FileDigestSet([1; 32]),
        PolicyChange::RuleUpdated(stored_rule()),
        PolicyChange::OldPasswordSet(
            user("alice"),
            Some(OldPassword {
                hash: password("$old"),
                until: time(1)
            })
        ),
        PolicyChange::Revoked(tenant_id(), revision(2), Box::new(rule())),
        PolicyChange::RevocationsDated(revision(1)),
        PolicyChange::RevokedUserSet(user("alice"), Some(Box::new(revoked))),
        PolicyChange::PasswordResetSet(user("alice"), Some(revision(1))),
        PolicyChange::DefaultDeniedIn(tenant_id()),
        PolicyChange::TenantSet(Box::new(tenants.get(tenant_id()).cloned().unwrap())),
        PolicyChange::TenantRemoved(tenant_id()),
        PolicyChange::AuthoritiesReleased(vec![[1; 32]]),
    ]
}

fn access_changes() -> Vec<AccessChange> {
    every_variant![
        AccessChange::Live(PolicyChange::DefaultDenied),
        AccessChange::Staged(PolicyChange::DefaultDenied),
        AccessChange::ImportSet(Import {
            id: ImportId::new(2),
            source: ManagedBy::File,
            last_active: time(3)
        }),
        AccessChange::ImportCommitted,
        AccessChange::ImportAborted,
        AccessChange::ImportCommittedIn(tenant_id()),
    ]
}

fn catalog_changes() -> Vec<CatalogChange> {
    let object = || Object {
        id: object_id(1),
        name: object_name("jobs"),
        created: time(2),
        spec: queue_spec(3),
    };
    every_variant![
        CatalogChange::ObjectSet(object()),
        CatalogChange::ObjectRemoved(object_id(1)),
        CatalogChange::StatusSet(object_id(1), object_status()),
        CatalogChange::UsageSet(object_id(1), object_usage()),
        CatalogChange::Relocated(
            object_id(1),
            Relocation {
                from: node(2),
                to: node(3),
                time: time(4)
            }
        ),
        CatalogChange::ObjectPartitioned(Box::new((object(), Partitioning::default()))),
        CatalogChange::SchemaAdded(Box::new(PayloadSchema {
            id: schema_id(),
            created: time(2),
            descriptor_set: vec![3, 4]
        })),
        CatalogChange::SchemaRemoved(object_name("readings")),
    ]
}

#[test]
fn changes_v4() {
    let scenario = Scenario::run();
    let mut file = GoldenFile::default();
    let lists: Vec<Vec<Change>> = changes(&scenario)
        .into_iter()
        .map(|change| vec![change])
        .collect();
    file.push_all(lists, encode_changes, decode_changes);
    push_nested(&mut file, access_changes());
    push_nested(&mut file, policy_changes(&scenario));
    push_nested(&mut file, catalog_changes());
    push_nested(
        &mut file,
        every_variant![
            ReplicaState::Founding,
            ReplicaState::Joining,
            ReplicaState::Active,
            ReplicaState::Leaving,
            ReplicaState::Released
        ],
    );
    file.assert_matches(CRATE_DIR, "changes.v4.bin");
}

fn notices() -> Vec<Notice> {
    every_variant![
        Notice::TakenOver {
            client: client(),
            epoch: epoch(1)
        },
        Notice::WillDue {
            will: will(),
            id: will_id()
        },
        Notice::Kicked {
            client: client(),
            epoch: epoch(1)
        },
        Notice::HandoverRequested {
            client: client(),
            epoch: epoch(1)
        },
        Notice::HandoverComplete {
            client: client(),
            revision: revision(1),
            current: Some(epoch(2))
        },
    ]
}

#[test]
fn feed_v4() {
    let mut file = GoldenFile::default();
    let requests = every_variant![
        FeedRequest::Snapshot { chunk: 1 },
        FeedRequest::Propose {
            request: vec![1, 2]
        }
    ];
    file.push_all(requests, FeedRequest::encode, FeedRequest::decode);
    let update = FeedUpdate {
        revision: revision(1),
        chain_hash: Digest::new(2),
        digest: Some(Digest::new(3)),
        changes: vec![vec![4]],
        partial: vec![5],
        notices: notices(),
        core_revision: revision(6),
        announced: revision(7),
        watermark: revision(8),
        answers_heartbeat: false,
        is_core_lagging: true,
        may_core_be_cut_off: false,
        cluster_time: Some(time(9)),
    };
    let responses = every_variant![
        FeedResponse::Update(update),
        FeedResponse::Resync(ResyncReason::HistoryMismatch),
        FeedResponse::SnapshotChunk {
            bytes: vec![1, 2],
            is_last: true
        },
        FeedResponse::Proposed {
            outcome: vec![1, 2]
        },
        FeedResponse::Refused(FeedRefusal::LeaderBusy),
    ];
    file.push_all(responses, FeedResponse::encode, FeedResponse::decode);
    push_nested(
        &mut file,
        every_variant![ResyncReason::TooFarBehind, ResyncReason::HistoryMismatch],
    );
    let refusals = every_variant![
        FeedRefusal::Malformed {
            detail: "why".into()
        },
        FeedRefusal::NoSuchChunk { chunk: 1 },
        FeedRefusal::NotAllowed {
            detail: "why".into()
        },
        FeedRefusal::Unavailable {
            detail: "why".into()
        },
        FeedRefusal::TooLarge { bytes: 2, limit: 1 },
        FeedRefusal::LeaderBusy,
    ];
    push_nested(&mut file, refusals);
    file.assert_matches(CRATE_DIR, "feed.v4.bin");
}
