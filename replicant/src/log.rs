//! Access to the message log from a replicant (a node outside Raft). The log stores messages for
//! persistent sessions, in *shards* that are Raft groups on the core nodes. All appends and reads
//! go through the replicant's *upstream*, the core that it replicates from.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_model::message_log::{
    Assignment, GroupFetch, GroupFetchRequest, LogRead, LogRequest, LogResponse, MessageBatch,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::Replies;
use quorate_transport::Service;

use crate::inner::{Inner, lock};
use crate::node::Replicant;
use crate::proposer::{ProposeError, Proposer};

/// Must exceed the time for which a core holds a long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a fetch for a shared subscription (a *group*). Shorter than `READ_TIMEOUT`, because
/// after a core fails, the shard's next leader waits for this node's next fetch before it
/// dispatches messages to shared subscriptions.
const GROUP_FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// One `Proposer` per shard, which numbers this node's requests so that retries can be recognised.
/// Its lock ensures that each shard has at most one request from this node in flight.
#[derive(Debug, Default)]
pub(crate) struct LogWriters(Mutex<BTreeMap<u8, Arc<tokio::sync::Mutex<Proposer>>>>);

impl Replicant {
    /// Commits the commands to a shard, in order and exactly once, retrying without a time limit.
    /// If the future is dropped, the outcome is unknown.
    pub async fn write_log(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        self.inner.write_log(shard, commands).await
    }

    /// Long-polls a shard for messages for this node's clients. Makes one attempt; the caller
    /// retries.
    pub async fn read_log(&self, read: LogRead) -> Result<MessageBatch, FeedRefusal> {
        match self.call_log(&LogRequest::Read(read), READ_TIMEOUT).await? {
            LogResponse::Messages(batch) => Ok(batch),
            _ => Err(unavailable("unexpected response from the core")),
        }
    }

    /// Fetches messages for this node's members of a shared subscription.
    pub async fn fetch_group(&self, fetch: GroupFetch) -> Result<Assignment, FeedRefusal> {
        let origin = self.inner.origin();
        let request = GroupFetchRequest { origin, fetch };
        match self
            .call_log(&LogRequest::FetchGroup(request), GROUP_FETCH_TIMEOUT)
            .await?
        {
            LogResponse::Assigned(assignment) => Ok(assignment),
            _ => Err(unavailable("unexpected response from the core")),
        }
    }

    /// Sends one request to the upstream core. Fails early if the upstream changes in the meantime.
    async fn call_log(
        &self,
        request: &LogRequest,
        timeout: Duration,
    ) -> Result<LogResponse, FeedRefusal> {
        // `is_synced` is set once this node has registered its routes (the topic filters that its
        // clients subscribe to). A read before then would skip the messages that this node needs.
        if !*self.inner.is_synced.borrow() {
            return Err(unavailable(
                "this node has not registered its clients and routes yet",
            ));
        }
        let mut upstream = self.inner.upstream.subscribe();
        let current = upstream.borrow_and_update().clone();
        let (core, transport) =
            current.ok_or_else(|| unavailable("this node has no upstream core"))?;
        let response = transport.call(core, Service::Log, request.encode().into(), timeout);
        let switched =
            upstream.wait_for(|upstream| upstream.as_ref().is_some_and(|(next, _)| *next != core));
        let response = tokio::select! {
            biased;
            response = response => response.map_err(unavailable)?,
            _ = switched => return Err(unavailable("the replicant switched to another core")),
        };
        match LogResponse::decode(&response).map_err(unavailable)? {
            LogResponse::Refused(refusal) => Err(refusal),
            response => Ok(response),
        }
    }
}

/// Reports a local or transport failure with the same error type as a refusal by the core.
fn unavailable(detail: impl ToString) -> FeedRefusal {
    FeedRefusal::Unavailable {
        detail: detail.to_string(),
    }
}

impl Inner {
    async fn write_log(&self, shard: u8, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        let writer = {
            let mut writers = lock(&self.log_writers.0);
            let new_writer = || Arc::new(tokio::sync::Mutex::new(Proposer::new(self.origin())));
            Arc::clone(writers.entry(shard).or_insert_with(new_writer))
        };
        let mut writer = writer.lock().await;
        // The origin is this node's ID and its incarnation, which increases on every restart or
        // rejoin.
        let origin = self.origin();
        let sequence = writer.next_sequence(origin);
        let request = wire::encode_request(&Request {
            origin,
            sequence,
            commands,
        });
        let message = LogRequest::Propose { shard, request }.encode();
        // The outer error is an invalid response; the inner one is a refusal by the core.
        let decode = |response: &[u8]| match LogResponse::decode(response) {
            Ok(LogResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(LogResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(String::from("unexpected response from the core")),
            Err(error) => Err(error.to_string()),
        };
        // Retries, through whichever core is the upstream, until there is an outcome or a permanent
        // refusal. The shard recognises a retry by its unchanged sequence number.
        self.submit(Service::Log, message.into(), decode).await
    }
}
