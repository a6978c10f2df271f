//! The message log, which a replicant reaches by way of the core that it follows.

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

use crate::inner::{Inner, locked};
use crate::node::Replicant;
use crate::proposer::{ProposeError, Proposer};

/// A core holds a question back for less when there is no news.
const READ: Duration = Duration::from_secs(2);
/// The same for messages of groups. If a core has died, the next leader waits for that answer.
const TAKE: Duration = Duration::from_secs(1);

/// Each shard has the requests of this life one at a time.
#[derive(Debug, Default)]
pub(crate) struct LogWriters(Mutex<BTreeMap<u8, Arc<tokio::sync::Mutex<Proposer>>>>);

impl Replicant {
    /// Has the commands written to the shard in order, exactly once, however long it takes. For who
    /// does not wait for the end, the outcome is unknown.
    pub async fn write_log(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        self.inner.write_log(shard, commands).await
    }

    /// What has come to a shard that clients of this node want. An error says why there is no
    /// answer now.
    pub async fn read_log(&self, read: LogRead) -> Result<MessageBatch, FeedRefusal> {
        match self.ask_log(&LogRequest::Read(read), READ).await? {
            LogResponse::Portion(portion) => Ok(portion),
            _ => Err(undecided("the core answered something else")),
        }
    }

    /// What there is for the members that a group has at this node.
    pub async fn take_for_group(&self, wish: GroupFetch) -> Result<Assignment, FeedRefusal> {
        let by = self.inner.origin();
        let take = GroupFetchRequest { by, wish };
        match self.ask_log(&LogRequest::Take(take), TAKE).await? {
            LogResponse::Dealt(dealt) => Ok(dealt),
            _ => Err(undecided("the core answered something else")),
        }
    }

    async fn ask_log(
        &self,
        request: &LogRequest,
        patience: Duration,
    ) -> Result<LogResponse, FeedRefusal> {
        // Before that, cores do not know what clients of this life want, and would leave it out.
        if !*self.inner.is_settled.borrow() {
            return Err(undecided("this node's clients are not announced yet"));
        }
        let mut upstream = self.inner.followed.subscribe();
        let followed = upstream.borrow_and_update().clone();
        let (core, transport) = followed.ok_or_else(|| undecided("no core is followed"))?;
        let answer = transport.call(core, Service::Log, request.encode().into(), patience);
        let switched = upstream.wait_for(|it| it.as_ref().is_some_and(|(next, _)| *next != core));
        let answer = tokio::select! {
            biased;
            answer = answer => answer.map_err(undecided)?,
            _ = switched => return Err(undecided("the replicant switched to another core")),
        };
        match LogResponse::decode(&answer).map_err(undecided)? {
            LogResponse::Refused(refusal) => Err(refusal),
            answer => Ok(answer),
        }
    }
}

fn undecided(detail: impl ToString) -> FeedRefusal {
    FeedRefusal::Undecided {
        detail: detail.to_string(),
    }
}

impl Inner {
    async fn write_log(&self, shard: u8, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        let writer = {
            let mut writers = locked(&self.log_writers.0);
            let new = || Arc::new(tokio::sync::Mutex::new(Proposer::new(self.origin())));
            Arc::clone(writers.entry(shard).or_insert_with(new))
        };
        let mut writer = writer.lock().await;
        let origin = self.origin();
        let sequence = writer.next(origin);
        let request = wire::encode_request(&Request {
            origin,
            sequence,
            commands,
        });
        let message = LogRequest::Propose { shard, request }.encode();
        let read = |answer: &[u8]| match LogResponse::decode(answer) {
            Ok(LogResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(LogResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(String::from("the core answered something else")),
            Err(error) => Err(error.to_string()),
        };
        self.submit(Service::Log, message.into(), read).await
    }
}
