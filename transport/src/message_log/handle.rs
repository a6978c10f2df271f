//! `MessageLog`, the handle through which a node of either role writes and reads the message log.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_model::ids::Origin;
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Assignment, CatchUpBatch, CatchUpRead, GroupFetch, GroupFetchRequest, LogRead, ShardCommand,
    ShardReply, TailMessages, Urgency,
};

use super::error::LogError;
use super::shard_client::{LogCores, ShardClient};

/// Boxed, so that it is compiled once, and not again in each crate that awaits it.
pub type LogFuture<T> = BoxFuture<'static, Result<T, LogError>>;

/// What differs between a core and a replicant as clients of the message log.
pub trait LogRole: LogCores + Send {
    fn client(&self) -> &ShardClient;

    fn origin(&self) -> Origin;

    /// [`ObjectRequest::shard_in`] the node's view.
    fn shard_for(&self, request: &ObjectRequest) -> Option<u8>;

    /// Fails if a read for this node's clients could skip messages, because the cores may not have
    /// its routes.
    fn check_registered(&self) -> Result<(), LogError>;

    /// Runs [`ShardClient::write`], after any wait that the role requires.
    fn commit(
        self: Arc<Self>,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> LogFuture<Vec<ShardReply>>;
}

type CurrentRole = dyn Fn() -> Option<Arc<dyn LogRole>> + Send + Sync;

/// A cloneable handle to the message log, which stays valid when its node rejoins the cluster.
///
/// Only writes are retried. Other requests fail once no replica has served them in time.
#[derive(Clone)]
pub struct MessageLog {
    current_role: Arc<CurrentRole>,
}

impl MessageLog {
    /// `current_role` is called for each request, because a core has a new client in each
    /// incarnation, and none outside a cluster.
    pub fn new(
        current_role: impl Fn() -> Option<Arc<dyn LogRole>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            current_role: Arc::new(current_role),
        }
    }

    /// Commits the commands to a shard, in order and exactly once, and returns a reply for each.
    /// Retries without a time limit. If the future is dropped, the outcome is unknown.
    pub fn write(
        &self,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> LogFuture<Vec<ShardReply>> {
        match self.role() {
            Ok(role) => role.commit(shard, commands, urgency),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    /// Waits for a shard's next messages for this node's clients.
    pub fn read_tail(&self, read: LogRead) -> LogFuture<TailMessages> {
        let log = self.clone();
        Box::pin(async move {
            let role = log.registered_role()?;
            role.client().read(&*role, read).await
        })
    }

    /// Reads the messages that some of this node's sessions have missed.
    pub fn catch_up(&self, read: CatchUpRead) -> LogFuture<CatchUpBatch> {
        let log = self.clone();
        Box::pin(async move {
            let role = log.registered_role()?;
            role.client().catch_up(&*role, read).await
        })
    }

    /// Sends a report or a poll for one reactor's members of groups and queues.
    pub fn fetch_group(&self, fetch: GroupFetch) -> LogFuture<Vec<Assignment>> {
        let log = self.clone();
        Box::pin(async move {
            let role = log.registered_role()?;
            let origin = role.origin();
            let request = GroupFetchRequest { origin, fetch };
            role.client().fetch_group(&*role, request).await
        })
    }

    /// Sends a request about streams, queues, sinks or delayed messages to their shard.
    pub fn request_objects(&self, request: ObjectRequest) -> LogFuture<ObjectResponse> {
        let log = self.clone();
        Box::pin(async move {
            let role = log.role()?;
            let Some(shard) = role.shard_for(&request) else {
                return Err(LogError::unavailable(
                    "this node does not know the object's shard yet",
                ));
            };
            role.client().request_objects(&*role, shard, request).await
        })
    }

    fn role(&self) -> Result<Arc<dyn LogRole>, LogError> {
        (self.current_role)().ok_or(LogError::NotInCluster)
    }

    fn registered_role(&self) -> Result<Arc<dyn LogRole>, LogError> {
        let role = self.role()?;
        role.check_registered()?;
        Ok(role)
    }
}
