//! Snapshots that have every section. The states are built by commands, and a snapshot ends with
//! its digest, so this also pins the hash of every table and what these commands do.

use std::collections::BTreeSet;

use quorate_faults::golden::GoldenFile;
use quorate_faults::{assert_every_variant, every_variant};
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{ManagedBy, TenantEdit};
use quorate_model::admin::AdminCommand;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::JoinCredential;
use quorate_model::cluster::event::EventKind;
use quorate_model::cluster::hints::HintStatus;
use quorate_model::cluster::member::{Member, Roles};
use quorate_model::cluster::shard_map::ResizeStep;
use quorate_model::cluster::token::TokenRole;
use quorate_model::frame::HEADER_BYTES;
use quorate_model::ids::{ClusterId, ImportId, Incarnation, ShardIndex, TokenId};
use quorate_model::message_log::objects::{
    Amount, Attachment, Eviction, Gap, ObjectCommand, ObjectCursor, ObjectRow, ObjectTables, Place,
    Rewind, message_size,
};
use quorate_model::message_log::{
    Addressees, AddresseesBuf, Compaction, LoggedFor, MessageWriter, ShardCommand, ShardDelta,
    ShardState, StoredMessage,
};
use quorate_model::object::{BirthPage, CatalogCommand, Mode, Options};
use quorate_model::protocol::wire;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::publish_id::UnreleasedId;
use quorate_model::session::{SessionGrant, SessionRequest, SubscriptionRequest};
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, RetainOnce};
use quorate_model::state::reply::Reply;

use super::values::*;
use super::{CRATE_DIR, push_nested};
use crate::samples::{join, member, request};

/// The number of variants of `Chunk` in `state/snapshot/chunk.rs`. A test there notices a new one.
const METADATA_SECTIONS: u8 = 59;
const SHARD_SECTIONS: u8 = 8;

/// A cluster to which node 1 sends one request for each entry.
pub(super) struct Scenario {
    pub(super) state: ClusterState,
    last_revision: u64,
}

impl Scenario {
    /// Fills every table except that of the users whose sessions are being dropped.
    pub(super) fn run() -> Self {
        let mut scenario = Self {
            state: ClusterState::new(1),
            last_revision: 0,
        };
        scenario.add_members();
        scenario.add_log();
        scenario.add_access();
        scenario.add_administrators();
        scenario.add_objects();
        scenario.add_sessions();
        scenario.add_settings();
        scenario
    }

    #[track_caller]
    fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        self.last_revision += 1;
        let number = self.last_revision;
        let batch = Batch {
            time: time(number),
            requests: vec![request(1, 1, number, commands)],
        };
        let entry = wire::encode_batch(&batch);
        let mut applied = self.state.apply(revision(number), &batch, &entry);
        let replies = applied.outcomes.remove(0).unwrap().replies;
        for reply in &replies {
            assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
        }
        replies
    }

    #[track_caller]
    fn apply(&mut self, command: Command) {
        self.apply_all(vec![command]);
    }

    #[track_caller]
    fn edit(&mut self, edit: Edit) {
        self.apply(Command::Access(Box::new(AccessCommand::Edit(edit))));
    }

    #[track_caller]
    fn catalog(&mut self, command: CatalogCommand) {
        self.apply(Command::Catalog(Box::new(command)));
    }

    #[track_caller]
    fn claim(&mut self, id: ClientId, claim: SessionRequest) -> SessionGrant {
        let command = Command::ClaimSession {
            client: id,
            request: claim,
        };
        match self.apply_all(vec![command]).remove(0) {
            Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) => grant,
            other => panic!("{other:?}"),
        }
    }

    fn add_members(&mut self) {
        let founder = |id: u64, roles: Roles| Member {
            max_version: 4,
            ..member(id, roles)
        };
        self.apply(Command::Form {
            id: ClusterId::new(7),
            name: cluster_name(),
            founders: vec![
                founder(1, Roles::Both),
                founder(2, Roles::Core),
                founder(3, Roles::Replicant),
            ],
        });
        self.last_revision += 1;
        let voters = BTreeSet::from([node(1), node(2)]);
        self.state
            .apply_voters(revision(self.last_revision), voters);
        self.apply(join(4, Roles::Replicant, JoinCredential::Cookie));
        self.apply(Command::RemoveMember { node: node(4) });
        self.apply(Command::CreateToken {
            id: TokenId::new(5),
            role: TokenRole::Replicant,
            key: [6; 32],
            lifetime_ms: 86_400_000,
        });
        self.apply(Command::AddAuthority {
            serial: 1,
            certificate: vec![2],
            key: SecretKey::new(vec![3, 4]),
        });
        self.apply(Command::AcquireLease { duration_ms: 6_000 });
        self.apply(Command::ReportHints {
            peer: origin(3, 1),
            status: HintStatus::Overflowed,
        });
        self.apply(Command::SetProfile(Box::new(profile())));
    }

    /// Completes one resize, and begins another.
    fn add_log(&mut self) {
        self.apply(Command::CreateLog {
            shards: 2,
            replication: 3,
        });
        for step in [
            ResizeStep::Prepare { shards: 3 },
            ResizeStep::Switch { first: 4 },
            ResizeStep::Close {
                first: 0,
                ends: vec![offset(70), offset(80)],
            },
            ResizeStep::Prepare { shards: 4 },
        ] {
            self.apply(Command::ResizeLog(Box::new(step)));
        }
        for update in log_limits_updates() {
            self.apply(Command::UpdateLogLimits(Box::new(update)));
        }
    }

    /// Leaves an import in progress.
    fn add_access(&mut self) {
        self.edit(Edit::Tenant(Box::new(TenantEdit::Create {
            name: tenant_name(),
            settings: tenant_settings(1),
        })));
        self.edit(Edit::Tenant(Box::new(TenantEdit::Update {
            id: tenant_id(),
            expected: tenant_settings(1),
            settings: tenant_settings(2),
        })));
        for name in ["alice", "bob", "carol"] {
            self.edit(Edit::AddUser {
                name: user(name),
                password: password("$old"),
                is_superuser: name == "bob",
                replace: false,
            });
        }
        self.edit(Edit::RotatePassword {
            name: user("alice"),
            password: password("$new"),
            keep_ms: 86_400_000,
        });
        self.edit(Edit::RevokeUser { name: user("bob") });
        self.edit(Edit::AddRule {
            rule: rule(),
            priority: -1,
        });
        self.edit(Edit::AddRuleIn {
            tenant: tenant_id(),
            rule: Box::new(rule()),
            priority: 2,
        });
        let id = ImportId::new(3);
        self.apply(Command::Access(Box::new(AccessCommand::BeginImport {
            id,
            source: ManagedBy::File,
        })));
        let edits = vec![
            Edit::RemoveUser {
                name: user("carol"),
            },
            Edit::SetFileDigest([4; 32]),
        ];
        self.apply(Command::Access(Box::new(AccessCommand::Stage {
            id,
            edits,
        })));
    }

    fn add_administrators(&mut self) {
        for command in [
            AdminCommand::AddOperator {
                name: user("root"),
                operator: operator(),
            },
            AdminCommand::LogInPerson(person_login()),
            AdminCommand::RecordBackup,
        ] {
            self.apply(Command::Admin(Box::new(command)));
        }
        self.apply(audit("root", "client.kick"));
        self.apply(audit("root", "message.publish"));
        self.apply(audit("tenant:acme/root", "client.kick"));
    }

    fn add_objects(&mut self) {
        self.catalog(CatalogCommand::AddSchema {
            id: schema_id(),
            descriptor_set: vec![3, 4],
        });
        // These get the IDs 1 to 4.
        for (name, settings) in [
            ("events", stream_spec()),
            ("jobs", queue_spec(2)),
            ("archive", sink_spec()),
            ("orders", spec(Mode::Source(Box::new(connector())))),
        ] {
            self.catalog(CatalogCommand::Create {
                name: object_name(name),
                spec: settings,
                secrets: options("password", name),
            });
        }
        self.catalog(CatalogCommand::Update {
            id: object_id(2),
            expected: queue_spec(2),
            spec: queue_spec(3),
            secrets: Options::default(),
        });
        self.catalog(CatalogCommand::SetStatus {
            id: object_id(1),
            status: object_status(),
        });
        self.catalog(CatalogCommand::SetUsage {
            id: object_id(1),
            usage: object_usage(),
        });
        self.catalog(CatalogCommand::Relocate {
            id: object_id(3),
            from: node(1),
            to: node(3),
        });
        self.apply(Command::RecordBirths(birth_batch()));
        self.apply(Command::SaveSourcePosition {
            source: object_id(4),
            position: "0:17".into(),
        });
    }

    fn add_sessions(&mut self) {
        // Resuming advances the range of packet IDs, and takes the first connection's will.
        let first = self.claim(client(), session_request(None));
        let grant = self.claim(client(), session_request(Some(first.epoch)));
        for text in ["plant/+/temperature", "$share/workers/jobs/#"] {
            self.apply(Command::Subscribe {
                client: client(),
                request: SubscriptionRequest {
                    epoch: grant.epoch,
                    subscription: subscription(text),
                    wants_retained: true,
                },
            });
        }
        self.apply(Command::AddRoute {
            filter: filter("plant/7/temperature"),
        });
        self.apply(Command::Retain {
            topic: topic(),
            message: message(),
            owner: retained_owner(),
            publisher: Some(client()),
        });
        let retained_at = revision(self.last_revision);
        self.apply(Command::CommitCursorsWithHolds {
            client: client(),
            checkpoint: checkpoint(retained_at),
            epoch: grant.epoch,
            withholding: Box::new(withholding()),
        });
        // The replaced message is kept, because the checkpoint has it as unacknowledged.
        self.apply(Command::RetainOnce(Box::new(RetainOnce {
            topic: topic(),
            value: Some((message(), retained_owner())),
            publisher: client(),
            id: UnreleasedId {
                session: grant.session,
                packet_id: 258,
            },
            is_retransmission: false,
        })));
        self.apply(Command::CommitReactorCursor {
            reactor: 2,
            offsets: vec![offset(46), offset(47)],
        });

        let offline = ClientId::stored(tenant_id().qualify("meter-2")).unwrap();
        let left = self.claim(offline.clone(), SessionRequest::new(None, 3_600));
        self.apply(Command::LeaveSession {
            client: offline,
            epoch: left.epoch,
            expiry_s: Some(7_200),
        });
    }

    fn add_settings(&mut self) {
        for subject in ban_subjects() {
            self.apply(Command::Ban {
                subject,
                ban: ban(),
            });
        }
        for alarm in alarms() {
            self.apply(Command::RaiseAlarm(alarm));
        }
        self.apply(Command::RecordAlarms {
            periods: vec![alarm_period()],
        });
        self.apply(Command::SetQuotas(quotas()));
        self.apply(Command::StartRebalance { rate: 500 });
        self.apply(Command::SetClockOffset { millis: -5_000 });
        self.apply(Command::SetSetting {
            key: "key".into(),
            value: "value".into(),
        });
        self.apply(Command::ConfigureSealed(sealed_config(revision(0))));
    }

    /// The session uses up what one entry may delete, so its user is listed until the next entry.
    fn begin_dropping_sessions(&mut self) {
        let id = ClientId::new("leaver").unwrap();
        let claim = SessionRequest {
            user: Some(user("erin")),
            ..SessionRequest::new(None, 3_600)
        };
        let grant = self.claim(id.clone(), claim);
        let mut commands = Vec::new();
        for number in 0..2_000 {
            let mut unlogged = subscription(&format!("t/{number}"));
            unlogged.params.qos = QoS::AtMostOnce;
            commands.push(Command::Subscribe {
                client: id.clone(),
                request: SubscriptionRequest {
                    epoch: grant.epoch,
                    subscription: unlogged,
                    wants_retained: false,
                },
            });
        }
        self.apply_all(commands);
        self.apply(Command::DropSessions { user: user("erin") });
    }
}

/// Checks that the chunks have each of the first `sections` variants, and lists them in a file.
///
/// A frame ends with its archived enum, which starts with the number of its variant. The last chunk
/// holds nothing else, so it shows the size of that enum.
fn file_of(chunks: &[Vec<u8>], sections: u8) -> GoldenFile {
    let enum_bytes = chunks.last().unwrap().len() - HEADER_BYTES;
    let mut missing: BTreeSet<u8> = (0..sections).collect();
    let mut file = GoldenFile::default();
    for chunk in chunks {
        let variant = chunk[chunk.len() - enum_bytes];
        missing.remove(&variant);
        file.push(&format!("variant {variant} of `Chunk`"), chunk);
    }
    assert!(missing.is_empty(), "no chunk of the variants {missing:?}");
    file
}

#[test]
fn snapshot_v4() {
    let mut scenario = Scenario::run();
    scenario.begin_dropping_sessions();
    let state = scenario.state;
    let mut snapshot = state.snapshot();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    let restored = ClusterState::restore(2, &chunks).unwrap();
    restored.validate();
    assert_eq!(restored.digest(), state.digest());

    let mut file = file_of(&chunks, METADATA_SECTIONS);
    let view_digest = state.view().digest().get();
    file.push("the view's digest", &view_digest.to_le_bytes());
    let page = state.births().page(object_id(3), revision(0), None);
    assert!(!page.histories.is_empty());
    let page = BirthPage {
        next: Some((1, "spBv1.0/plant/NBIRTH/edge".into(), 2)),
        ..page
    };
    file.push_all(vec![page], BirthPage::to_bytes, BirthPage::from_bytes);
    push_nested(&mut file, event_kinds());
    file.assert_matches(CRATE_DIR, "snapshot.v4.bin");
}

fn event_kinds() -> Vec<EventKind> {
    let incarnation = Incarnation::new(2);
    every_variant![
        EventKind::Formed {
            name: cluster_name()
        },
        EventKind::Admitted {
            node: node(1),
            name: node_name(),
            roles: Roles::Both,
            credential: JoinCredential::Cookie
        },
        EventKind::Up {
            node: node(1),
            name: node_name(),
            incarnation,
            addresses: vec!["10.0.0.1:4370".into()]
        },
        EventKind::Down {
            node: node(1),
            name: node_name(),
            incarnation
        },
        EventKind::Leaving {
            node: node(1),
            name: node_name()
        },
        EventKind::Removed {
            node: node(1),
            name: node_name()
        },
        EventKind::VotersChanged {
            voters: vec![node(1)]
        },
        EventKind::TokenCreated {
            id: TokenId::new(2),
            role: TokenRole::Replicant
        },
        EventKind::TokenRevoked {
            id: TokenId::new(2)
        },
        EventKind::AuthorityAdded { serial: 1 },
        EventKind::AuthorityRemoved { serial: 1 },
        EventKind::Upgraded { version: 4 },
        EventKind::Suspended {
            node: node(1),
            name: node_name()
        },
        EventKind::Resumed {
            node: node(1),
            name: node_name()
        },
    ]
}

/// Stores six messages in stream 1, a delayed message, a dead letter of source 4, and an addressed
/// message. Sink 3 reads the stream, partition 2 is closed, and so is the shard in the end.
fn shard_commands() -> Vec<ShardCommand> {
    let body = record().to_bytes();
    let stored = StoredMessage {
        id: None,
        topic: "plant/7/temperature",
        filters: LoggedFor::new("$object/1\0"),
        addressees: Addressees::default(),
        body: &body,
    };
    let mut messages = MessageWriter::default();
    messages.add(&StoredMessage {
        id: Some(publish_id()),
        ..stored
    });
    for _ in 1..6 {
        messages.add(&stored);
    }
    for key in ["$object/0\0", "$object/4\0"] {
        messages.add(&StoredMessage {
            filters: LoggedFor::new(key),
            ..stored
        });
    }
    let mut addressees = AddresseesBuf::default();
    addressees.push(node(2), None);
    messages.add(&StoredMessage {
        filters: LoggedFor::new(""),
        addressees: addressees.get(),
        ..stored
    });

    let message_bytes = u64::from(message_size(stored.topic, &body));
    let place = |count: u64| Place {
        offset: offset(count),
        passed: Amount {
            messages: count,
            bytes: count * message_bytes,
        },
    };
    let eviction = Eviction {
        gaps: vec![Gap {
            start: place(2),
            end: place(4),
        }],
        is_drop: true,
        ..Eviction::default()
    };
    let rewind = Rewind {
        attachment: Attachment {
            stream: object_id(1),
            rewinds: 2,
        },
        cursor: ObjectCursor::default(),
    };
    let on =
        |id: u64, command: ObjectCommand| ShardCommand::Object(object_id(id), Box::new(command));
    vec![
        ShardCommand::Append {
            view_revision: revision(17),
            messages: messages.into_bytes(),
        },
        on(3, ObjectCommand::Rewind(Box::new(rewind))),
        on(1, ObjectCommand::Evict(Box::new(eviction))),
        on(4, ObjectCommand::MarkAppended(vec![pending()])),
        on(2, ObjectCommand::Seal),
        ShardCommand::Compact(Box::new(Compaction {
            from: offset(0),
            kept: message_batch(1),
        })),
        ShardCommand::MarkCounted {
            through: revision(16),
        },
        ShardCommand::Seal,
    ]
}

#[test]
fn shard_snapshot_v4() {
    let batch = Batch {
        time: time(1),
        requests: vec![request(1, 2, 3, shard_commands())],
    };
    let mut state = ShardState::default();
    state.apply(ShardIndex::new(5), &batch, &wire::encode_batch(&batch));
    assert_every_variant!(
        state.objects().row_batches().flatten(),
        ObjectRow: Progress, Pending, Gaps, Attachment, DelayedCharge, Seal, Routing
    );
    let mut snapshot = state.snapshot();
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| snapshot.next_chunk()).collect();
    let restored = ShardState::restore(&chunks).unwrap();
    assert_eq!(restored.digest(), state.digest());

    let mut file = file_of(&chunks, SHARD_SECTIONS);
    let delta = ShardDelta::between(&ShardState::default(), &state);
    push_nested(&mut file, vec![delta]);
    // Only a restore makes the offsets of a stream jump.
    let catalog = Scenario::run().state.view().catalog_of(2).unwrap();
    let mut objects = ObjectTables::default();
    objects.rebuild(&catalog, time(100));
    let rows: Vec<ObjectRow> = objects.row_batches().flatten().collect();
    assert!(!rows.is_empty());
    push_nested(&mut file, rows);
    file.assert_matches(CRATE_DIR, "shard-snapshot.v4.bin");
}
