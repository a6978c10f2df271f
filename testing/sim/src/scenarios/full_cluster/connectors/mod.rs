//! Runs the real workers of sinks and sources on a simulated node, against an in-memory `server`.
//!
//! A simulated node has no admin API, so this module also carries the one query that workers send
//! through it. A request is a connector's ID and the version of its secrets. A response is empty, or
//! `FOUND` and the position. No simulated connector has secrets.

mod edits;
mod server;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_broker::BrokerAdmin;
use quorate_connectors::{Attempt, Unavailable, Workers};
use quorate_core::CoreNode;
use quorate_model::ids::{NodeId, ObjectId};
use quorate_model::object::{ConnectorState, ObjectKind, ObjectSpec, Overflow};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use quorate_transport::{Caller, KnownPeer, Serve, Service};
use quorate_wiring::{ClusterHandle, ConnectorHost, NodeServices, connector_state_for};
use tokio::runtime::Handle;

pub(super) use self::edits::edit_sinks;
use self::server::Server;
pub(super) use self::server::{Deliveries, GOOD_LEVEL, Outage, SOURCE_TOPIC};
use crate::cluster::machine::Machine;
use crate::scenarios::full_cluster::Process;
use crate::scenarios::full_cluster::client::payload;
use crate::scenarios::full_cluster::event::{Observation, SourceEvent};

const QUERY_TIMEOUT: Duration = Duration::from_millis(1_500);
const FOUND: &str = "position ";

/// The default timeout and backoff would outlast the load of a run.
pub(super) fn spec(kind: ObjectKind, topics: Vec<TopicFilter>) -> Option<ObjectSpec> {
    let mut spec = ObjectSpec::new(kind, topics);
    // The checkers excuse no loss at a sink's limit.
    spec.overflow = Overflow::Refuse;
    let connector = spec.connector_mut()?;
    // An edit is validated for the kind in the URL.
    connector.url = String::from("http://server/");
    connector.options.set("timeout", "1s");
    connector.options.set("max_backoff", "500ms");
    if kind == ObjectKind::Sink {
        edits::set_rule(&mut spec, 0)?;
    }
    Some(spec)
}

/// Empty unless the plan has connectors. A script that creates its own plays their workers too.
pub(super) fn start_workers(
    process: &Arc<Process>,
    cluster: &ClusterHandle,
    broker: &BrokerAdmin,
) -> Vec<Arc<Workers>> {
    (0..process.world.plan.workers_per_connector)
        .map(|_| start_supervisor(process, cluster.clone(), broker.clone()))
        .collect()
}

fn start_supervisor(
    process: &Arc<Process>,
    cluster: ClusterHandle,
    broker: BrokerAdmin,
) -> Arc<Workers> {
    let services = Services {
        process: Arc::clone(process),
        cluster: cluster.clone(),
        broker,
    };
    let host = ConnectorHost {
        cluster,
        node_name: process.machine.name().to_string(),
        runtime: Handle::current(),
        services: Box::new(services),
    };
    let server = Server::new(Arc::clone(process));
    let max_sockets = 0;
    Workers::start(Arc::new(host), Box::new(server), max_sockets)
}

pub(super) fn serve_queries(node: &CoreNode, process: &Process) {
    node.set_admin_handler(Arc::new(QueryHandler(Arc::clone(&process.machine))));
}

struct Services {
    process: Arc<Process>,
    cluster: ClusterHandle,
    broker: BrokerAdmin,
}

impl Services {
    async fn ask(&self, core: NodeId, request: Bytes) -> Result<Bytes, ()> {
        if let ClusterHandle::Core(node) = &self.cluster {
            return answer(node, None, &request).await.ok_or(());
        }
        let transport = self.cluster.transport().ok_or(())?;
        let response = transport.call(core, Service::Admin, request, QUERY_TIMEOUT);
        response.await.map_err(|_| ())
    }
}

impl NodeServices for Services {
    fn load_state(&self, id: ObjectId, secrets_version: u32) -> Attempt<'_, ConnectorState> {
        let request = Bytes::from(format!("{} {secrets_version}", id.get()));
        Box::pin(async move {
            let asking = self
                .cluster
                .first_core(|core| self.ask(core, request.clone()));
            let response = asking.await.unwrap_or_default();
            match String::from_utf8_lossy(&response).strip_prefix(FOUND) {
                Some(position) => Ok(ConnectorState {
                    position: position.to_owned(),
                    ..ConnectorState::default()
                }),
                None => Err(Unavailable::new("cannot load its state")),
            }
        })
    }

    /// The server's count stands for those of all partitions.
    fn deliveries(&self, sink: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>> {
        let mut deliveries = BTreeMap::new();
        self.cluster.view(|view| {
            if let Some(object) = view.catalog().get(sink) {
                let counts = &self.process.world.state.deliveries;
                deliveries.insert(sink, counts.of(object.name.plain()));
            }
        });
        Box::pin(async move { deliveries })
    }

    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        attributions: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        Box::pin(async move {
            let result = self
                .broker
                .publish_as(principal, messages, attributions)
                .await;
            let count = match result {
                Ok(()) => messages.len(),
                Err((first_refused, _)) => first_refused,
            };
            for message in &messages[..count] {
                let event = SourceEvent::AckedByBroker(payload::decode(message.payload));
                self.process.observe(Observation::Source(event));
            }
            result
        })
    }
}

/// The node owns its handler, which therefore must not own the node.
struct QueryHandler(Arc<Machine>);

impl Serve for QueryHandler {
    fn serve(&self, caller: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let node = self.0.core_node();
        Box::pin(async move {
            let (Some(node), Caller::Node(peer)) = (node, caller) else {
                return Bytes::new();
            };
            answer(&node, Some(&peer), &request)
                .await
                .unwrap_or_default()
        })
    }
}

async fn answer(node: &CoreNode, peer: Option<&KnownPeer>, request: &[u8]) -> Option<Bytes> {
    let (id, secrets_version) = str::from_utf8(request).ok()?.split_once(' ')?;
    let id = ObjectId::new(id.parse().ok()?);
    let secrets_version: u32 = secrets_version.parse().ok()?;
    let core = node.core()?;
    let read = core.read(|state| connector_state_for(state, peer, id, secrets_version));
    let stored = read.await.ok()?.value?;
    Some(Bytes::from(format!("{FOUND}{}", stored.position)))
}
