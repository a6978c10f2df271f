//! Connects the workers of sinks and sources to this node's cluster role.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use quorate_connectors::{BirthStore, ClientDirectory, Host, LocalBroker, Unavailable};
use quorate_model::ids::{ObjectId, TenantId, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::object::ConnectorState;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use quorate_transport::KnownPeer;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::handle::ClusterHandle;

/// The parts of a [`Host`] that need the node's admin service or its broker.
pub trait NodeServices: Send + Sync + 'static {
    /// Asks a core, which responds with [`connector_state_for`] in a linearizable read.
    fn load_state(
        &self,
        id: ObjectId,
        secrets_version: u32,
    ) -> BoxFuture<'_, Result<ConnectorState, Unavailable>>;

    /// See [`Host::clients`].
    fn clients(&self) -> Option<&dyn ClientDirectory> {
        None
    }

    /// See [`Host::births`].
    fn births(&self) -> Option<&dyn BirthStore> {
        None
    }

    /// See [`Host::deliveries`].
    fn deliveries(&self, sink: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>>;

    /// See [`LocalBroker::publish`].
    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        attributions: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>>;
}

pub struct ConnectorHost {
    pub cluster: ClusterHandle,
    pub node_name: String,
    /// Runs the workers.
    pub runtime: Handle,
    pub services: Box<dyn NodeServices>,
}

impl Host for ConnectorHost {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let _entered = self.runtime.enter();
        quorate_core::spawn(task)
    }

    fn random(&self) -> u64 {
        quorate_core::random_u64()
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        self.cluster.view(read);
    }

    fn node_name(&self) -> &str {
        &self.node_name
    }

    fn has_lease(&self) -> bool {
        let deadline = self.cluster.lease_deadline();
        deadline.is_some_and(|deadline| deadline > Instant::now())
    }

    fn cluster_time(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    fn clients(&self) -> Option<&dyn ClientDirectory> {
        self.services.clients()
    }

    fn births(&self) -> Option<&dyn BirthStore> {
        self.services.births()
    }

    fn deliveries(&self, sink: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>> {
        self.services.deliveries(sink)
    }

    fn request_objects(
        &self,
        request: ObjectRequest,
    ) -> BoxFuture<'_, Result<ObjectResponse, Unavailable>> {
        Box::pin(async move { Ok(self.cluster.message_log().request_objects(request).await?) })
    }

    fn load_state(
        &self,
        id: ObjectId,
        secrets_version: u32,
    ) -> BoxFuture<'_, Result<ConnectorState, Unavailable>> {
        self.services.load_state(id, secrets_version)
    }

    fn save_position(
        &self,
        source: ObjectId,
        position: String,
    ) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            let command = Command::SaveSourcePosition { source, position };
            for reply in self.cluster.propose(vec![command]).await?.replies {
                reply.into_result()?;
            }
            Ok(())
        })
    }
}

impl LocalBroker for ConnectorHost {
    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
        attributions: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        Box::pin(async move {
            let result = self
                .services
                .publish(principal, messages, attributions)
                .await;
            result.map_err(|(index, reason)| {
                let tenant = TenantId::of(principal);
                let mut is_active = tenant.is_default();
                self.view(&mut |view| is_active = view.policy().tenants().is_active(tenant));
                // Until its worker is paused, a suspension must not make dead letters.
                if is_active {
                    (index, reason)
                } else {
                    (index, ReasonCode::ServerUnavailable)
                }
            })
        })
    }
}

/// What a core tells `peer`, or itself, of a connector. Of the other nodes, only the connector's own
/// gets its secrets, and only those of the version that it names.
pub fn connector_state_for(
    state: &ClusterState,
    peer: Option<&KnownPeer>,
    id: ObjectId,
    secrets_version: u32,
) -> Option<ConnectorState> {
    let view = state.view();
    let object = &view.catalog().partition(id)?.object;
    let is_current = object.spec.connector()?.secrets_version == secrets_version;
    let is_assigned = peer.is_none_or(|peer| {
        view.is_active(peer.origin())
            && view.connector_placement().node_of(object) == Some(peer.node)
    });
    if !is_current || !is_assigned {
        return None;
    }
    state.connector_state(id.object()).cloned()
}
