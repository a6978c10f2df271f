//! What a worker needs of its node.

use futures::future::BoxFuture;
use quorate_model::ids::{ObjectId, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::object::ConnectorState;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::task::JoinHandle;

use super::directory::ClientDirectory;
use crate::contract::Unavailable;

pub trait Host: Send + Sync + 'static {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()>;

    /// The workers' only source of randomness.
    fn random(&self) -> u64;

    /// Calls `read`, unless the node has no view.
    fn view(&self, read: &mut dyn FnMut(&ClusterView));

    fn node_name(&self) -> &str;

    fn has_lease(&self) -> bool;

    fn cluster_time(&self) -> Timestamp;

    /// `None` if the node cannot query other members. Its sinks then take no roll calls.
    fn clients(&self) -> Option<&dyn ClientDirectory> {
        None
    }

    fn request_objects(
        &self,
        request: ObjectRequest,
    ) -> BoxFuture<'_, Result<ObjectResponse, Unavailable>>;

    /// A linearizable read. It fails unless the secrets have that version, so that they are never sent
    /// to a server that they were not meant for.
    fn load_state(
        &self,
        id: ObjectId,
        secrets_version: u32,
    ) -> BoxFuture<'_, Result<ConnectorState, Unavailable>>;

    fn save_position(
        &self,
        source: ObjectId,
        position: String,
    ) -> BoxFuture<'_, Result<(), Unavailable>>;

    /// Completes when Quorate has acknowledged the messages, or fails with the index of the first that
    /// it has not.
    fn publish<'a>(
        &'a self,
        principal: &'a str,
        messages: &'a [Publication<'a>],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>>;
}
