//! Commits a replicant's commands exactly once, through its upstream core. One request is in flight
//! at a time, and it is retried with the same sequence number so that the cluster can deduplicate
//! it.
//!
//! A proposal of nothing but reactor cursors is left to the heartbeats instead. Each busy replicant
//! has one twice a second, so requests for them would grow with the number of replicants.

use std::sync::Arc;

use quorate_model::protocol::feed::{FeedRequest, FeedResponse};
use quorate_model::protocol::wire::Sequencer;
use quorate_model::session::ReactorCursor;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Replies, Reply};
use quorate_transport::Service;

use crate::identity_store::IdentityStore;
use crate::upstream::{ProposeError, Upstream};
use crate::view::View;

pub(crate) struct Proposer {
    identity: Arc<IdentityStore>,
    view: Arc<View>,
    upstream: Arc<Upstream>,
    /// Locked while a request is in flight.
    sequencer: tokio::sync::Mutex<Sequencer>,
}

impl Proposer {
    pub(crate) fn new(
        identity: Arc<IdentityStore>,
        view: Arc<View>,
        upstream: Arc<Upstream>,
    ) -> Self {
        Self {
            identity,
            view,
            upstream,
            sequencer: tokio::sync::Mutex::default(),
        }
    }

    /// Commits the commands and waits until the view includes them, unless they only commit
    /// cursors, which the feed does not announce. Reactor cursors alone are committed after the call
    /// has returned. Concurrent calls queue.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        let only_commits_cursors = commands.iter().all(Command::is_cursor_commit);
        let mut sequencer = self.sequencer.lock().await;
        // A cursor must not overtake the command with which a session stops following it. With the
        // lock held, all earlier proposals have their outcomes. It may commit late, because a session
        // starts following only at or beyond all earlier cursors.
        if let Some(cursors) = self.as_reactor_cursors(&commands) {
            for cursor in cursors {
                self.upstream.set_cursor(cursor);
            }
            return Ok(Replies {
                revision: self.view.applied(),
                replies: vec![Reply::Done; commands.len()],
            });
        }
        let request = sequencer.encode_next(self.identity.origin(), commands);
        let message = FeedRequest::Propose { request }.encode();
        let decode = |response: &[u8]| match FeedResponse::decode(response) {
            Ok(FeedResponse::Proposed { outcome }) => Ok(Ok(outcome)),
            Ok(FeedResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(other) => Err(format!("unexpected response to a proposal: {other:?}")),
            Err(error) => Err(error.to_string()),
        };
        let replies = self
            .upstream
            .submit(Service::Feed, message.into(), decode)
            .await?;
        // The request has its outcome, so the next one may start while this call waits.
        drop(sequencer);
        if only_commits_cursors {
            return Ok(replies);
        }
        self.view
            .wait_until(|| self.view.applied() >= replies.revision)
            .await;
        Ok(replies)
    }

    /// Returns `None` if any of the commands is of another kind.
    fn as_reactor_cursors(&self, commands: &[Command]) -> Option<Vec<ReactorCursor>> {
        let origin = self.identity.origin();
        let cursors = commands.iter().map(|command| match command {
            Command::CommitReactorCursor { reactor, offsets } => Some(ReactorCursor {
                origin,
                reactor: *reactor,
                offsets: offsets.clone(),
            }),
            _ => None,
        });
        cursors.collect()
    }
}
