//! Streams, queues, sinks and delayed messages. Machine 1 is a core, and the clients use replicants.

mod bursts;
mod consumers;
mod damage;
mod delayed;
mod floods;
mod partitions;
mod queues;
mod retransmissions;
mod sinks;
mod streams;

use quorate_core::Role;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{Action, Permission, Rule, RuleTopic};
use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::{
    BulkAction, ListRequest, Listing, MessageFilter, ObjectRequest, ObjectResponse, ObjectStats,
    PendingAction, Search, Selection, SinkBatch,
};
use quorate_model::object::{
    CatalogCommand, ConsumerSettings, ObjectKind, ObjectName, ObjectSpec, ObjectStatus, Options,
};
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::reason::ReasonCode;
use quorate_test_support::client::{Client, ReceivedPacket};

use crate::script::Script;

/// Long enough for a checkpoint, and for every node to learn of a change.
pub(super) const SETTLE_MS: u64 = 600;

pub(super) fn commit(sim: &Script, command: Command) {
    let node = sim.node(1);
    let committed = sim.block_on(1, async move { node.propose(vec![command]).await });
    let replies = committed.unwrap().replies;
    assert!(!matches!(replies[0], Reply::Rejected(_)), "{replies:?}");
    sim.sleep(100);
}

/// An object with the default settings that captures `NAME/#`.
fn default_spec(kind: ObjectKind, name: &str) -> ObjectSpec {
    ObjectSpec::new(kind, vec![TopicFilter::new(format!("{name}/#")).unwrap()])
}

/// The same, for scripts that tell messages apart by their topics, and hold several at a time.
fn spec(kind: ObjectKind, name: &str) -> ObjectSpec {
    default_spec(kind, name).with_consumer_settings(ConsumerSettings {
        original_topics: Some(true),
        prefetch: 32.try_into().ok(),
    })
}

fn create(sim: &Script, name: &str, spec: ObjectSpec) -> ObjectId {
    let name = ObjectName::new(name).unwrap();
    commit(
        sim,
        Command::Catalog(Box::new(CatalogCommand::Create {
            name,
            spec,
            secrets: Options::default(),
        })),
    );
    let mut id = None;
    sim.node(1)
        .view(|view| id = view.catalog().iter().last().map(|object| object.id));
    id.unwrap()
}

fn delete(sim: &Script, id: ObjectId) {
    commit(
        sim,
        Command::Catalog(Box::new(CatalogCommand::Delete { id })),
    );
}

/// A denial precedes all allowing rules.
pub(super) fn add_rule(sim: &Script, permission: Permission, action: Action, filter: &str) {
    let priority = i32::from(permission == Permission::Allow);
    let rule = Rule::new(permission, action, RuleTopic::filter(filter).unwrap());
    let edit = AccessCommand::Edit(Edit::AddRule { rule, priority });
    commit(sim, Command::Access(Box::new(edit)));
}

fn stats(sim: &Script, id: ObjectId) -> ObjectStats {
    sim.sleep(SETTLE_MS);
    let core = sim.machine(1).core_node().unwrap();
    core.object_tables(id).unwrap().stats(id)
}

fn status(sim: &Script, id: ObjectId) -> ObjectStatus {
    let mut status = ObjectStatus::default();
    sim.node(1)
        .view(|view| status = view.catalog().status(id).clone());
    status
}

fn list(sim: &Script, object: ObjectId, selection: Selection) -> Listing {
    let request = ObjectRequest::List(ListRequest {
        object,
        selection,
        from: Offset::default(),
        limit: 100,
    });
    let node = sim.node(1);
    match sim.block_on(1, node.message_log().request_objects(request)) {
        Ok(ObjectResponse::List(listing)) => listing,
        other => panic!("{other:?}"),
    }
}

fn request(sim: &Script, request: ObjectRequest) -> Option<ObjectResponse> {
    request_from(sim, 1, request)
}

fn request_from(sim: &Script, machine: u64, request: ObjectRequest) -> Option<ObjectResponse> {
    let node = sim.node(machine);
    let call = async move { node.message_log().request_objects(request).await };
    sim.block_on(machine, call).ok()
}

fn read_sink(sim: &Script, sink: ObjectId) -> SinkBatch {
    match request(sim, ObjectRequest::ReadSink(sink, None)) {
        Some(ObjectResponse::ReadSink(batch)) => batch,
        other => panic!("{other:?}"),
    }
}

/// Removes one page of a client's messages, and returns their number.
fn purge_client(sim: &Script, object: ObjectId, client_id: &str) -> u64 {
    let search = Search {
        page: ListRequest {
            object,
            selection: Selection::Waiting,
            from: Offset::default(),
            limit: 1_000,
        },
        end: Offset::MAX,
        filter: MessageFilter {
            client_id: Some(client_id.to_owned()),
            ..MessageFilter::default()
        },
    };
    match request(
        sim,
        ObjectRequest::Resolve(BulkAction::Purge, Box::new(search)),
    ) {
        Some(ObjectResponse::Resolve(resolution)) => resolution.count,
        other => panic!("{other:?}"),
    }
}

fn resolve_all(sim: &Script, id: ObjectId, action: PendingAction) -> u64 {
    let core = sim.machine(1).core_node().unwrap();
    let all = Offset::default()..Offset::MAX;
    sim.block_on(
        1,
        async move { core.resolve_pending(id, action, all).await },
    )
    .unwrap()
}

/// The machine that leads the object shard, among the first three.
fn shard_leader(sim: &Script) -> u64 {
    let leads = |machine: &u64| {
        let shard = sim
            .machine(*machine)
            .core_node()
            .and_then(|core| core.shards().pop());
        shard.is_some_and(|shard| shard.raft.role == Role::Leader)
    };
    (1..=3).find(leads).unwrap()
}

fn subscribed(sim: &Script, machine: u64, id: &str, filter: &str) -> Client {
    let mut client = sim.connect(machine, id);
    client.subscribe_to(filter, QoS::AtLeastOnce);
    client
}

fn suback(client: &mut Client, filter: &str) -> ReasonCode {
    client.subscribe(&[(filter, SubscriptionOptions::from_qos(QoS::AtLeastOnce))])[0]
}

fn property(received: &ReceivedPacket, name: &str) -> u64 {
    let properties = received.as_publish().properties.user_properties;
    let values: Vec<_> = properties.iter().filter(|(key, _)| *key == name).collect();
    assert_eq!(values.len(), 1, "{name}");
    values[0].1.parse().unwrap()
}

#[track_caller]
fn expect_silence(sim: &Script, client: &mut Client) {
    sim.sleep(SETTLE_MS);
    client.expect_nothing_pending();
}
