//! Appends to and reads from the message log. All requests go through the upstream core.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::message_log::{
    Assignment, GroupFetch, GroupFetchRequest, LogRead, LogRequest, LogResponse, MessageBatch,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_transport::Service;

use crate::identity_store::IdentityStore;
use crate::proposer::Sequencer;
use crate::readiness::Stage;
use crate::status::Status;
use crate::upstream::{ProposeError, Upstream};

/// Must exceed the time for which a core holds a long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a fetch for a shared subscription. Shorter than `READ_TIMEOUT`, because after a core
/// fails, the shard's next leader waits for this node's next fetch before it dispatches messages to
/// shared subscriptions.
const GROUP_FETCH_TIMEOUT: Duration = Duration::from_secs(1);
const UNEXPECTED_RESPONSE: &str = "unexpected response from the core";

pub(crate) struct MessageLog {
    identity: Arc<IdentityStore>,
    upstream: Arc<Upstream>,
    status: Arc<Status>,
    /// One for each shard, locked while a request to that shard is in flight.
    sequencers: Mutex<BTreeMap<u8, Arc<tokio::sync::Mutex<Sequencer>>>>,
}

impl MessageLog {
    pub(crate) fn new(
        identity: Arc<IdentityStore>,
        upstream: Arc<Upstream>,
        status: Arc<Status>,
    ) -> Self {
        Self {
            identity,
            upstream,
            status,
            sequencers: Mutex::default(),
        }
    }

    pub(crate) async fn read(&self, read: LogRead) -> Result<MessageBatch, FeedRefusal> {
        match self.call(&LogRequest::Read(read), READ_TIMEOUT).await? {
            LogResponse::Messages(batch) => Ok(batch),
            _ => Err(FeedRefusal::unavailable(UNEXPECTED_RESPONSE)),
        }
    }

    pub(crate) async fn fetch_group(&self, fetch: GroupFetch) -> Result<Assignment, FeedRefusal> {
        let origin = self.identity.origin();
        let request = LogRequest::FetchGroup(GroupFetchRequest { origin, fetch });
        match self.call(&request, GROUP_FETCH_TIMEOUT).await? {
            LogResponse::Assigned(assignment) => Ok(assignment),
            _ => Err(FeedRefusal::unavailable(UNEXPECTED_RESPONSE)),
        }
    }

    async fn call(
        &self,
        request: &LogRequest,
        timeout: Duration,
    ) -> Result<LogResponse, FeedRefusal> {
        // A read before this node has registered its routes would skip the messages that it needs.
        if self.status.stage() != Stage::Synced {
            return Err(FeedRefusal::unavailable(
                "this node has not registered its clients and routes yet",
            ));
        }
        let call = self
            .upstream
            .call(Service::Log, request.encode().into(), timeout);
        let response = call.await?;
        match LogResponse::decode(&response).map_err(FeedRefusal::unavailable)? {
            LogResponse::Refused(refusal) => Err(refusal),
            response => Ok(response),
        }
    }

    pub(crate) async fn write(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        let sequencer = Arc::clone(self.sequencers.lock().entry(shard).or_default());
        let mut sequencer = sequencer.lock().await;
        let request = sequencer.encode_next(self.identity.origin(), commands);
        let message = LogRequest::Propose { shard, request }.encode();
        // The outer error is an invalid response; the inner one is a refusal by the core.
        let decode = |response: &[u8]| match LogResponse::decode(response) {
            Ok(LogResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(LogResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(String::from(UNEXPECTED_RESPONSE)),
            Err(error) => Err(error.to_string()),
        };
        self.upstream
            .submit(Service::Log, message.into(), decode)
            .await
    }
}
