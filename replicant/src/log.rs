//! Appends to and reads from the message log, through the cores that store each shard.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_model::ids::NodeId;
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Assignment, CatchUpBatch, CatchUpRead, GroupFetch, GroupFetchRequest, LogLayout, LogRead,
    LogReply, LogRequest, ShardCommand, ShardReply, TailMessages, Urgency,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::timing::Timing;
use quorate_transport::{
    LogCores, PushedReplies, Service, ShardClient, Transport, replicas_in, subscribe_to_log,
};

use crate::identity_store::IdentityStore;
use crate::readiness::Stage;
use crate::status::Status;
use crate::upstream::{ProposeError, Upstream};
use crate::view::View;

pub(crate) struct MessageLog {
    identity: Arc<IdentityStore>,
    view: Arc<View>,
    upstream: Arc<Upstream>,
    status: Arc<Status>,
    client: ShardClient,
}

impl MessageLog {
    pub(crate) fn new(
        identity: Arc<IdentityStore>,
        view: Arc<View>,
        upstream: Arc<Upstream>,
        status: Arc<Status>,
        timing: Timing,
    ) -> Self {
        Self {
            identity,
            view,
            upstream,
            status,
            client: ShardClient::new(timing),
        }
    }

    pub(crate) async fn read(&self, read: LogRead) -> Result<TailMessages, FeedRefusal> {
        self.check_synced()?;
        self.client.read(self, read).await
    }

    pub(crate) async fn catch_up(&self, read: CatchUpRead) -> Result<CatchUpBatch, FeedRefusal> {
        self.check_synced()?;
        self.client.catch_up(self, read).await
    }

    pub(crate) async fn fetch_group(
        &self,
        fetch: GroupFetch,
    ) -> Result<Vec<Assignment>, FeedRefusal> {
        self.check_synced()?;
        let origin = self.identity.origin();
        self.client
            .fetch_group(self, GroupFetchRequest { origin, fetch })
            .await
    }

    pub(crate) async fn request_objects(
        &self,
        request: ObjectRequest,
    ) -> Result<ObjectResponse, FeedRefusal> {
        let shard = self
            .view
            .read(|view| view.log_layout().map(LogLayout::object_shard));
        let no_view = || FeedRefusal::unavailable("this node has not loaded the cluster state");
        let shard = shard.flatten().ok_or_else(no_view)?;
        self.client.request_objects(self, shard, request).await
    }

    fn transport(&self) -> Result<Transport, FeedRefusal> {
        let upstream = self.upstream.current();
        let (_, transport) =
            upstream.ok_or_else(|| FeedRefusal::unavailable("this node is not in a cluster"))?;
        Ok(transport)
    }

    /// A read before this node has registered its routes would skip the messages that it needs.
    fn check_synced(&self) -> Result<(), FeedRefusal> {
        match self.status.stage() {
            Stage::Synced => Ok(()),
            _ => Err(FeedRefusal::unavailable(
                "this node has not registered its clients and routes yet",
            )),
        }
    }

    pub(crate) async fn write(
        &self,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> Result<Vec<ShardReply>, ProposeError> {
        let write = self
            .client
            .write(self, || self.identity.origin(), shard, commands, urgency);
        let outcome = write.await.map_err(ProposeError::Refused)?;
        outcome.map_err(ProposeError::Rejected)
    }
}

impl LogCores for MessageLog {
    fn replicas(&self, shard: u8) -> Vec<NodeId> {
        self.view
            .read(|view| replicas_in(view, shard))
            .unwrap_or_default()
    }

    fn local_node(&self) -> Option<NodeId> {
        None
    }

    fn call<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<LogReply, FeedRefusal>> {
        Box::pin(async move {
            let transport = self.transport()?;
            let call = transport.call(to, Service::Log, request.encode().into(), timeout);
            let reply = call.await.map_err(FeedRefusal::unavailable)?;
            LogReply::decode(&reply).map_err(FeedRefusal::unavailable)
        })
    }

    fn subscribe<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(LogReply, PushedReplies), FeedRefusal>> {
        Box::pin(async move { subscribe_to_log(&self.transport()?, to, request, timeout).await })
    }
}
