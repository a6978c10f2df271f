//! Proptest strategies that generate random command histories for a cluster founded by three cores.
//! Commands need not be valid. Their IDs and names come from small ranges, so that they often refer
//! to the same client, node or route.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use quorate_model::access::command::{AccessCommand, Edit, ImportId};
use quorate_model::access::{
    Action, ManagedBy, NameMatcher, PasswordHash, Permission, Rule, RuleId, RuleTopic, UserName,
    WillAuthor,
};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::alarm::LogAlarm;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::cluster::candidate::JoinCredential;
use quorate_model::cluster::hints::HintStatus;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{
    ClusterId, Epoch, Incarnation, NodeId, ObjectId, Offset, Origin, Revision, SessionId,
    Timestamp, TokenId,
};
use quorate_model::message_log::UnreleasedId;
use quorate_model::object::{
    Birth, BirthBatch, BirthMark, BirthPayer, CatalogCommand, Holding, NodeEvent, NodeEventKind,
    ObjectKind, ObjectName, ObjectSpec, ObjectStatus, ObjectUsage, Options, Publisher, SchemaId,
};
use quorate_model::protocol::wire;
use quorate_model::quota::Quotas;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::will::{Will, WillId, WillKind};
use quorate_model::session::{
    SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::command::{Batch, Command, Request, RetainOnce};
use quorate_model::state::reply::Applied;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::samples::{join, member, request};

/// A sequence of requests, each applied as one Raft entry after the cluster has been formed.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) requests: Vec<Request>,
    /// Changes of the Raft voters. The set with key `n` is applied just before the `n`th batch,
    /// counting from 0.
    pub(crate) voters: BTreeMap<usize, BTreeSet<NodeId>>,
}

impl History {
    /// Applies the history, calling `check` with the state and the changes after each entry.
    pub(crate) fn run(
        &self,
        state: &mut ClusterState,
        mut check: impl FnMut(&ClusterState, &[Change]) -> Result<(), TestCaseError>,
    ) -> Result<(), TestCaseError> {
        for (index, batch) in self.batches(state).enumerate() {
            self.apply_voter_change(index, state);
            let revision = state.revision().next();
            let applied = state.apply(revision, &batch, &wire::encode_batch(&batch));
            check(state, &applied.changes)?;
        }
        Ok(())
    }

    /// Applies the history and returns each entry's result as `Debug` text, for comparison.
    pub(crate) fn results(&self, state: &mut ClusterState) -> Vec<String> {
        self.results_of(state, |state, revision, batch| {
            state.apply(revision, batch, b"entry")
        })
    }

    pub(crate) fn results_of(
        &self,
        state: &mut ClusterState,
        apply: impl Fn(&mut ClusterState, Revision, &Batch) -> Applied,
    ) -> Vec<String> {
        let batches = self.batches(state).enumerate();
        batches
            .map(|(index, batch)| {
                self.apply_voter_change(index, state);
                let revision = state.revision().next();
                format!("{:?}", apply(state, revision, &batch))
            })
            .collect()
    }

    fn apply_voter_change(&self, index: usize, state: &mut ClusterState) {
        if let Some(voters) = self.voters.get(&index) {
            let revision = state.revision().next();
            state.apply_voters(revision, voters.clone());
        }
    }

    /// Returns all requests as a single batch, the content of one Raft entry.
    pub(crate) fn batch(&self, time: Timestamp) -> Batch {
        let requests = self.requests.clone();
        Batch { time, requests }
    }

    /// Returns one batch per request, a second apart. If `state` is still empty, the first batch
    /// forms the cluster.
    fn batches(&self, state: &ClusterState) -> impl Iterator<Item = Batch> + use<> {
        let start = state.revision().get();
        let form = (start == 0).then(form_request);
        let requests = form.into_iter().chain(self.requests.clone());
        requests.enumerate().map(move |(index, request)| Batch {
            time: Timestamp::new(1_000 * (start + index as u64)),
            requests: vec![request],
        })
    }
}

pub(crate) fn history() -> impl Strategy<Value = History> {
    let voters = prop::collection::btree_set((1..4_u64).prop_map(NodeId::new), 1..3);
    (
        prop::collection::vec(any_request(), 1..40),
        prop::collection::btree_map(0..40_usize, voters, 0..4),
    )
        .prop_map(|(requests, voters)| History { requests, voters })
}

/// Generates the same inserts, overwrites and removals in two orders. A row is one route or one
/// setting, and the commands for any one row keep their relative order.
pub(crate) fn rows_in_two_orders() -> impl Strategy<Value = (History, History)> {
    let routes = prop::collection::btree_map(filter(), row_ops(), 1..12);
    let settings = prop::collection::btree_map("[a-z]{1,3}", row_ops(), 0..12);
    let rows = (routes, settings).prop_map(|(routes, settings)| {
        let routes = routes
            .into_iter()
            .map(|(filter, ops)| route_commands(&filter, &ops));
        let settings = settings
            .into_iter()
            .map(|(key, ops)| setting_commands(&key, &ops));
        routes.chain(settings).collect::<Vec<_>>()
    });
    rows.prop_flat_map(|rows| {
        let ordered = history_from_rows(&rows);
        let shuffled = Just(rows).prop_shuffle();
        let shuffled = shuffled.prop_map(|rows| history_from_rows(&rows));
        (Just(ordered), shuffled)
    })
}

/// The successive operations on one row: set (`true`) or remove (`false`).
fn row_ops() -> impl Strategy<Value = Vec<bool>> {
    prop::collection::vec(prop::bool::weighted(0.7), 1..4)
}

fn route_commands(filter: &TopicFilter, ops: &[bool]) -> Vec<Command> {
    let filter = || filter.clone();
    let command = |is_set: &bool| {
        if *is_set {
            Command::AddRoute { filter: filter() }
        } else {
            Command::RemoveRoute { filter: filter() }
        }
    };
    ops.iter().map(command).collect()
}

fn setting_commands(key: &str, ops: &[bool]) -> Vec<Command> {
    let key = || key.to_owned();
    let command = |(number, is_set): (usize, &bool)| {
        if *is_set {
            Command::SetSetting {
                key: key(),
                value: number.to_string(),
            }
        } else {
            Command::RemoveSetting { key: key() }
        }
    };
    ops.iter().enumerate().map(command).collect()
}

fn history_from_rows(rows: &[Vec<Command>]) -> History {
    let commands = rows.iter().flatten();
    // Sequence number 1 belongs to the request that forms the cluster.
    let requests = commands
        .zip(2..)
        .map(|(command, sequence)| request(1, 1, sequence, vec![command.clone()]));
    History {
        requests: requests.collect(),
        voters: BTreeMap::new(),
    }
}

fn form_request() -> Request {
    let form = Command::Form {
        id: ClusterId::new(1),
        name: ClusterName::new("laws").unwrap(),
        founders: (1..=3).map(|id| member(id, Roles::Core)).collect(),
    };
    request(1, 1, 1, vec![form])
}

/// A request from one of the nodes 1 to 4, of which 4 is not a founder. Its sequence number, by
/// which the state machine detects retries, is random and so may be repeated or out of order.
fn any_request() -> impl Strategy<Value = Request> {
    let commands = prop_oneof![
        5 => prop::collection::vec(command(), 1..6),
        1 => prop::collection::vec(security_command(), 1..9),
        1 => prop::collection::vec(access_command(), 1..9),
    ];
    let incarnation = prop_oneof![8 => Just(1_u64), 1 => 1..4_u64];
    let fields = (1..=4_u64, incarnation, 1..200_u64, commands);
    fields.prop_map(|(node, incarnation, sequence, mut commands)| {
        // Three in four requests from a new incarnation announce it first. The others test that
        // the state machine rejects an unannounced one.
        if incarnation > 1 && sequence % 4 != 0 {
            commands.insert(0, member_up(incarnation));
        }
        request(node, incarnation, sequence, commands)
    })
}

fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec!["10.0.0.1:4370".into()],
        max_version: 1,
        memory_limit: None,
        version: "0.1.1".into(),
    }
}

fn command() -> impl Strategy<Value = Command> {
    let node = || (1..=5_u64).prop_map(NodeId::new);
    let any_incarnation = || (1..3_u64).prop_map(Incarnation::new);
    prop_oneof![
        12 => filter().prop_map(|filter| Command::AddRoute { filter }),
        4 => (filter(), prop::option::of(user()))
            .prop_map(|(filter, user)| Command::AddGroupRoute { filter, user }),
        4 => filter().prop_map(|filter| Command::RemoveRoute { filter }),
        8 => (client(), prop::option::weighted(0.3, epoch()))
            .prop_map(|(client, expected_epoch)| Command::Claim { client, expected_epoch }),
        4 => (client(), epoch()).prop_map(|(client, epoch)| Command::Release { client, epoch }),
        6 => (client(), prop::option::weighted(0.3, epoch()), will()).prop_map(
            |(client, expected_epoch, will)| Command::ClaimWithWill { client, will, expected_epoch }
        ),
        2 => will_id().prop_map(|id| Command::TakeWill { id }),
        2 => (will_id(), will()).prop_map(|(id, event)| Command::StoreEvent { id, event }),
        1 => ((0..3_u64).prop_map(ObjectId::new), "[ab]")
            .prop_map(|(source, position)| Command::SaveSourcePosition { source, position }),
        1 => births().prop_map(|batch| Command::RecordBirths(Box::new(batch))),
        1 => will_id().prop_map(|id| Command::RemoveWill { id }),
        8 => (client(), prop::option::weighted(0.3, epoch()), prop::option::weighted(0.3, will()))
            .prop_map(|(client, expected_epoch, will)| Command::ClaimSession {
                client,
                request: session_request(expected_epoch, will),
            }),
        3 => (client(), prop::option::weighted(0.3, epoch()), user(), any::<[bool; 2]>()).prop_map(
            |(client, expected_epoch, user, [adopts_anonymous, is_clean])| Command::ClaimSession {
                client,
                request: SessionRequest {
                    user: Some(user),
                    adopts_anonymous,
                    clean_start: is_clean,
                    expiry_s: if is_clean { 0 } else { 5 },
                    ..session_request(expected_epoch, None)
                },
            }
        ),
        6 => (client(), epoch(), filter()).prop_map(|(client, epoch, filter)| Command::Subscribe {
            client,
            request: SubscriptionRequest {
                epoch,
                subscription: subscription(filter),
                wants_retained: true,
            },
        }),
        1 => (client(), epoch(), filter()).prop_map(
            |(client, epoch, filter)| Command::Unsubscribe { client, epoch, filter }
        ),
        1 => (client(), epoch()).prop_map(|(client, epoch)| Command::LeaveSession {
            client,
            epoch,
            expiry_s: Some(3),
        }),
        1 => Just(Command::ExpireSessions),
        1 => user().prop_map(|user| Command::DropSessions { user }),
        1 => (reader(), any::<bool>()).prop_map(|(reader, drops_messages)| Command::AdvanceCursors {
            shard: 0,
            readers: vec![(reader, Offset::new(9))],
            drops_messages,
        }),
        1 => node().prop_map(|to| Command::OfferWills { to }),
        1 => client().prop_map(|client| Command::DropSession { client }),
        2 => (client(), user())
            .prop_map(|(client, user)| Command::TransferSession { client, user }),
        4 => (topic(), message(), retained_owner()).prop_map(
            |(topic, message, owner)| Command::Retain { publisher: None, topic, message, owner }
        ),
        2 => (topic(), message(), retained_owner(), any::<bool>()).prop_map(|(topic, message, owner, is_new)| {
            let published_at = Timestamp::new(if is_new { u64::MAX } else { 0 });
            Command::UpdateRetained { publisher: None, topic, message, owner, published_at }
        }),
        2 => (topic(), message(), retained_owner(), client(), 0..40_u64, 1..3_u16).prop_map(
            |(topic, message, owner, publisher, revision, packet_id)| {
                let session = SessionId::new(revision << 20 | 1);
                let id = UnreleasedId { session, packet_id };
                let value = Some((message, owner));
                let is_retransmission = id.packet_id > 1;
                Command::RetainOnce(Box::new(RetainOnce { topic, value, publisher, id, is_retransmission }))
            }
        ),
        1 => quotas().prop_map(Command::SetQuotas),
        1 => (0..3_u8).prop_map(|shards| Command::CreateLog { shards, replication: 2 }),
        1 => alarm().prop_map(Command::RaiseAlarm),
        1 => alarm().prop_map(Command::ClearAlarm),
        2 => catalog_command().prop_map(|command| Command::Catalog(Box::new(command))),
        1 => (1..9_u32).prop_map(|rate| Command::StartRebalance { rate }),
        1 => (-2..2_i64).prop_map(|millis| Command::SetClockOffset { millis }),
        2 => topic().prop_map(|topic| Command::ClearRetained { publisher: None, topic }),
        4 => ("[abc]", "[a-z]{0,40}").prop_map(|(key, value)| Command::SetSetting { key, value }),
        1 => "[abc]".prop_map(|key| Command::RemoveSetting { key }),
        2 => (subject(), "[a-z]{0,9}", prop::option::of(1..9_u64)).prop_map(
            |(subject, reason, until)| {
                let until = until.map(Timestamp::new);
                Command::Ban { subject, ban: Ban { reason, until } }
            }
        ),
        1 => subject().prop_map(|subject| Command::Unban { subject }),
        1 => (node(), any_incarnation())
            .prop_map(|(node, incarnation)| Command::MemberDown { node, incarnation }),
        2 => (node(), any_incarnation(), 0..3_usize).prop_map(|(node, incarnation, index)| {
            let status = [HintStatus::Held, HintStatus::Overflowed, HintStatus::Delivered][index];
            Command::ReportHints { peer: Origin { node, incarnation }, status }
        }),
        1 => (1..=6_u64, 1..=6_u64).prop_map(|(id, requester)| Command::RetireMember {
            node: NodeId::new(id),
            requested_by: NodeId::new(requester),
        }),
        1 => (3..=6_u64).prop_map(|id| Command::RemoveMember { node: NodeId::new(id) }),
        1 => (1..4_u64).prop_map(member_up),
    ]
}

fn roles() -> impl Strategy<Value = Roles> {
    prop_oneof![
        4 => Just(Roles::Core),
        1 => Just(Roles::Replicant),
        1 => Just(Roles::Both),
    ]
}

fn token_role() -> impl Strategy<Value = TokenRole> {
    prop_oneof![3 => Just(TokenRole::Core), 1 => Just(TokenRole::Replicant)]
}

fn credential() -> impl Strategy<Value = JoinCredential> {
    prop_oneof![
        4 => (1..4_u64).prop_map(|id| JoinCredential::Token(TokenId::new(id))),
        1 => Just(JoinCredential::Cookie),
        1 => Just(JoinCredential::Certificate),
    ]
}

/// Join, token and CA commands. They are generated together because they rarely succeed on their
/// own.
fn security_command() -> impl Strategy<Value = Command> {
    let token = || (1..4_u64).prop_map(TokenId::new);
    prop_oneof![
        3 => (4..=6_u64, roles(), credential())
            .prop_map(|(id, roles, credential)| join(id, roles, credential)),
        3 => (token(), token_role(), 0..30_000_u64).prop_map(|(id, role, lifetime_ms)| {
            Command::CreateToken { id, role, key: [7; 32], lifetime_ms }
        }),
        1 => token().prop_map(|id| Command::RevokeToken { id }),
        3 => (1..4_u32, "[ab]").prop_map(|(serial, text)| Command::AddAuthority {
            serial,
            certificate: text.clone().into_bytes(),
            key: SecretKey::new(text.into_bytes()),
        }),
        2 => (1..3_u32, renewed_nodes())
            .prop_map(|(serial, renewed)| Command::RemoveAuthority { serial, renewed }),
    ]
}

/// Edits and the steps of imports. Most steps name the same import, so that some imports commit.
fn access_command() -> impl Strategy<Value = Command> {
    let id = || prop_oneof![4 => Just(1_u64), 1 => Just(2_u64)].prop_map(ImportId::new);
    let source = prop_oneof![Just(ManagedBy::Api), Just(ManagedBy::File)];
    let command = prop_oneof![
        5 => edit().prop_map(AccessCommand::Edit),
        3 => (id(), source).prop_map(|(id, source)| AccessCommand::BeginImport { id, source }),
        5 => (id(), prop::collection::vec(edit(), 0..3))
            .prop_map(|(id, edits)| AccessCommand::Stage { id, edits }),
        2 => id().prop_map(|id| AccessCommand::CommitImport { id }),
        1 => id().prop_map(|id| AccessCommand::AbortImport { id }),
    ];
    command.prop_map(|command| Command::Access(Box::new(command)))
}

fn edit() -> impl Strategy<Value = Edit> {
    let password = || "[a-z]{1,20}".prop_map(|text: String| PasswordHash::new(text));
    prop_oneof![
        4 => (user(), password(), any::<[bool; 2]>()).prop_map(
            |(name, password, [is_superuser, replace])| {
                Edit::AddUser { name, password, is_superuser, replace }
            }
        ),
        1 => (user(), prop::option::of(password()), any::<Option<bool>>()).prop_map(
            |(name, password, is_superuser)| Edit::UpdateUser { name, password, is_superuser }
        ),
        1 => user().prop_map(|name| Edit::RemoveUser { name }),
        5 => (rule(), -1..2_i32).prop_map(|(rule, priority)| Edit::AddRule { rule, priority }),
        2 => (1..5_u64).prop_map(|id| Edit::RemoveRule { id: RuleId::new(id) }),
        1 => Just(Edit::DenyByDefault),
        1 => any::<u8>().prop_map(|byte| Edit::SetFileDigest([byte; 32])),
    ]
}

fn rule() -> impl Strategy<Value = Rule> {
    let names = || {
        prop::sample::select(vec![
            NameMatcher::Any,
            NameMatcher::Absent,
            NameMatcher::exact("a").unwrap(),
            NameMatcher::regex("^[ab]").unwrap(),
        ])
    };
    let permission = prop_oneof![Just(Permission::Allow), Just(Permission::Deny)];
    let address = prop::sample::select(vec!["", "10.0.0.0/8", "fe80::/10"]);
    let fields = (permission, filter(), names(), names(), address);
    fields.prop_map(|(permission, filter, user, client, address)| {
        let topic = RuleTopic::filter(filter.pattern()).unwrap();
        Rule {
            user,
            client,
            address: address.parse().ok(),
            group: filter.share_group().map(str::to_owned),
            ..Rule::new(permission, Action::All, topic)
        }
    })
}

fn user() -> impl Strategy<Value = UserName> {
    "[ab]".prop_map(|text| UserName::new(text).unwrap())
}

/// The nodes with renewed certificates: either all of them or a random list, which is rarely
/// complete.
fn renewed_nodes() -> impl Strategy<Value = Vec<NodeId>> {
    let ids = prop_oneof![
        Just((1..=6).collect()),
        prop::collection::vec(1..=6_u64, 0..9)
    ];
    ids.prop_map(|ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect())
}

fn filter() -> impl Strategy<Value = TopicFilter> {
    let level = prop_oneof![4 => "[abé]{1,2}", 1 => Just(String::new()), 1 => Just("+".into())];
    let levels = prop::collection::vec(level, 1..4).prop_map(|levels| levels.join("/"));
    let suffixes = prop_oneof![3 => Just(""), 1 => Just("/#")];
    let prefixes = prop_oneof![4 => Just(""), 1 => Just("$share/g/"), 1 => Just("$share/h/")];
    (prefixes, levels, suffixes)
        .prop_map(|(prefix, levels, suffix)| format!("{prefix}{levels}{suffix}"))
        .prop_filter_map("empty", |text| TopicFilter::new(text).ok())
}

fn topic() -> impl Strategy<Value = TopicName> {
    prop_oneof!["[ab]", "[ab/é]{1,3}"].prop_map(|text| TopicName::new(text).unwrap())
}

fn client() -> impl Strategy<Value = ClientId> {
    "[a-d]".prop_map(|text| ClientId::new(text).unwrap())
}

fn subject() -> impl Strategy<Value = BanSubject> {
    prop_oneof![
        client().prop_map(BanSubject::Client),
        "[ab]".prop_map(BanSubject::User),
        r"10\.0\.0\.[01](/24)?".prop_map(|text| BanSubject::Address(text.parse().unwrap())),
    ]
}

fn session_request(expected: Option<Epoch>, will: Option<Will>) -> SessionRequest {
    SessionRequest {
        will,
        ..SessionRequest::new(expected, 5)
    }
}

fn subscription(filter: TopicFilter) -> Subscription {
    Subscription {
        filter,
        since: Revision::default(),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    }
}

fn retained_owner() -> impl Strategy<Value = RetainedOwner> {
    (prop::option::of("[ab]"), 0..3_u64)
        .prop_map(|(user, client)| RetainedOwner::new(user.as_deref(), client))
}

/// Small enough to cause rejections.
fn catalog_command() -> impl Strategy<Value = CatalogCommand> {
    let id = || (0..3_u64).prop_map(ObjectId::new);
    let kind = prop::sample::select(vec![
        ObjectKind::Queue,
        ObjectKind::Sink,
        ObjectKind::Source,
    ]);
    let create = ("[ab]", kind, filter()).prop_map(|(name, kind, filter)| {
        let mut secrets = Options::default();
        secrets.set("password", &name);
        CatalogCommand::Create {
            name: ObjectName::new(name).unwrap(),
            spec: ObjectSpec::new(kind, vec![filter]),
            secrets,
        }
    });
    let set_status = (id(), any::<bool>()).prop_map(|(id, is_lagging)| {
        let status = ObjectStatus {
            is_lagging,
            ..ObjectStatus::default()
        };
        CatalogCommand::SetStatus { id, status }
    });
    let set_usage = (id(), prop::option::of("[ab]")).prop_map(|(id, principal)| {
        let holding = principal.map(|name| Holding {
            publisher: Publisher {
                principal: Some(name),
                client_id: None,
            },
            percent: 60,
        });
        let usage = Box::new(ObjectUsage {
            largest: Vec::from_iter(holding),
            ..ObjectUsage::default()
        });
        CatalogCommand::SetUsage { id, usage }
    });
    prop_oneof![
        create,
        set_status,
        set_usage,
        (id(), 1..=5_u64).prop_map(|(id, to)| CatalogCommand::Relocate {
            id,
            from: NodeId::new(1),
            to: NodeId::new(to),
        }),
        ("[ab]", 1..=2_u32).prop_map(|(name, version)| CatalogCommand::AddSchema {
            descriptor_set: name.as_bytes().to_vec(),
            id: SchemaId {
                name: ObjectName::new(name).unwrap(),
                version
            },
        }),
        "[ab]".prop_map(|name| CatalogCommand::DeleteSchema {
            name: ObjectName::new(name).unwrap()
        }),
        id().prop_map(|id| CatalogCommand::Delete { id })
    ]
}

fn births() -> impl Strategy<Value = BirthBatch> {
    let birth = || {
        ("[ab]", "[ab]?", 0..2_u64, 0..2_u64).prop_map(|(topic, metrics, holder, client)| Birth {
            topic,
            metrics: metrics.into_bytes(),
            repeats: None,
            payer: BirthPayer { holder, client },
        })
    };
    let seq = || prop::option::of(0..3_u8);
    let kind = prop_oneof![
        birth().prop_map(|birth| NodeEventKind::NodeBirth { birth, session: 0 }),
        birth().prop_map(NodeEventKind::DeviceBirth),
        (0..2_u64).prop_map(|session| NodeEventKind::Death { session }),
        ("[ab]", seq(), any::<bool>()).prop_map(|(topic, last_seq, advances)| {
            NodeEventKind::Data {
                births: vec![topic],
                last_seq,
                advances,
            }
        }),
    ];
    let event = (0..4_u64, 0..2_u64, seq(), kind).prop_map(|(at, missed, seq, kind)| NodeEvent {
        node: String::from("a"),
        offset: Offset::new(at),
        time: Timestamp::new(at),
        missed,
        seq,
        kind,
    });
    let events = prop::collection::vec(event, 0..4);
    (0..3_u64, 0..2_u64, 0..2_u64, events).prop_map(|(sink, from, next, events)| BirthBatch {
        partition: ObjectId::new(sink),
        rewinds: 0,
        first_of_generation: 0,
        from: Offset::new(from),
        to: BirthMark {
            next: Offset::new(next),
            ..BirthMark::default()
        },
        time: Timestamp::new(next),
        events,
    })
}

fn alarm() -> impl Strategy<Value = LogAlarm> {
    prop_oneof![
        (1..=5_u64).prop_map(|node| LogAlarm::FullDisk(NodeId::new(node))),
        filter().prop_map(LogAlarm::RefusedFilter),
    ]
}

fn quotas() -> impl Strategy<Value = Quotas> {
    (0..4_u64, 0..2_000_u64).prop_map(|(retained_messages, retained_bytes)| Quotas {
        retained_messages,
        retained_bytes,
        ..Quotas::DEFAULT
    })
}

fn epoch() -> impl Strategy<Value = Epoch> {
    (1..40_u64).prop_map(|revision| Epoch::new(Revision::new(revision)))
}

fn reader() -> impl Strategy<Value = ReaderId> {
    prop_oneof![
        client().prop_map(ReaderId::Session),
        filter().prop_map(ReaderId::Group),
    ]
}

fn will_id() -> impl Strategy<Value = WillId> {
    let kind = prop_oneof![4 => Just(WillKind::Client), 1 => Just(WillKind::DisconnectedEvent)];
    (client(), kind, epoch()).prop_map(|(client, kind, epoch)| WillId {
        client,
        kind,
        epoch,
    })
}

fn will() -> impl Strategy<Value = Will> {
    let details = (any::<bool>(), 0..9_u32, prop::option::of(0..9_u32));
    let author = (prop::option::of(user()), any::<bool>()).prop_map(|(user, is_stored_user)| {
        Box::new(WillAuthor {
            is_granted: false,
            user,
            address: [10, 0, 0, 1].into(),
            is_stored_user,
        })
    });
    let fields = (topic(), message(), prop::option::of(author), details);
    fields.prop_map(
        |(topic, message, author, (retain, delay_s, expiry_s))| Will {
            author,
            topic,
            message,
            retain,
            delay_s,
            expiry_s,
            is_persistent: false,
        },
    )
}

fn message() -> impl Strategy<Value = Message> {
    let qos = prop_oneof![
        Just(QoS::AtMostOnce),
        Just(QoS::AtLeastOnce),
        Just(QoS::ExactlyOnce)
    ];
    let payload = prop::collection::vec(any::<u8>(), 0..300);
    // Few distinct values, to cover replacing a message with one that has the same expiry time.
    let expires = prop::option::weighted(0.7, 1..4_u64);
    (qos, payload, expires).prop_map(|(qos, payload, expires)| Message {
        qos,
        properties: payload.iter().take(9).copied().collect(),
        payload,
        expires: expires.map(Timestamp::new),
    })
}
