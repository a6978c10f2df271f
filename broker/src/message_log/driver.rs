//! Sends the broker's requests to the *message log*, the replicated store of messages for
//! persistent sessions, and posts the responses to the mailboxes (event queues) of the *reactors*
//! (broker threads).
//!
//! The log is split into *shards*. Sessions that are up to date with a shard share one repeated
//! fetch of its newest messages, the *tail*; those that lag behind use catch-up reads. `Shared` is
//! the state common to all reactors, and its `control` carries the requests to the nodes that store
//! the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::state::reply::Reply;

use super::{FetchOutcome, FetchRequest, LogWaiter, LogWaiters};
use crate::control_plane::{Committed, Unavailable};
use crate::mailbox::ReactorEvent;
use crate::session_addr::ReactorNumber;
use crate::shared::Shared;

impl Shared {
    /// Sends the next queued batch of each shard that has no write in flight.
    pub(crate) fn write_log(self: &Arc<Self>) {
        for (shard_index, shard) in (0..).zip(self.log.shards()) {
            if let Some(mut batch) = shard.writer.start_write() {
                let (bytes, waiters) = (batch.bytes, std::mem::take(&mut batch.waiters));
                let shared = Arc::clone(self);
                let done = move |outcome| shared.on_written(shard_index, bytes, waiters, outcome);
                let commands = batch.into_commands();
                self.control
                    .write_log(shard_index, commands, Box::new(done));
            }
        }
    }

    /// Handles a finished write: tells the reactors the outcome, resumes paused publishers and
    /// starts the next write. `waiters` are the publishes and PUBRELs whose acknowledgements waited
    /// for it, and `bytes` is the size of the batch.
    fn on_written(
        self: &Arc<Self>,
        shard: u8,
        bytes: usize,
        waiters: LogWaiters,
        outcome: Result<Committed, Unavailable>,
    ) {
        let is_rejected = |reply: &Reply| matches!(reply, Reply::Rejected(_));
        let is_written = match &outcome {
            Ok(committed) => !committed.replies.iter().any(is_rejected),
            Err(_) => false,
        };
        if !is_written {
            tracing::warn!(
                shard,
                ?outcome,
                "message log write failed; messages may not have been stored"
            );
        }
        for reply in outcome.iter().flat_map(|committed| &committed.replies) {
            if let Reply::Appended { end } = reply {
                // Record the offset after this node's last append.
                let appended = &self.log.shards()[usize::from(shard)].appended;
                appended.store(end.get(), Ordering::Release);
            }
        }
        for (reactor, mailbox) in self.mailboxes.iter().enumerate() {
            let reactor_waiters = waiters.iter().filter(|(owner, _)| owner.index() == reactor);
            let waiters: Vec<LogWaiter> = reactor_waiters.map(|(_, waiter)| *waiter).collect();
            if !waiters.is_empty() {
                mailbox.push(ReactorEvent::LogWriteDone {
                    waiters,
                    is_written,
                });
            }
        }
        // `finish_write` returns whether the write queue has stopped being full.
        if self.log.shards()[usize::from(shard)]
            .writer
            .finish_write(bytes)
        {
            for mailbox in &self.mailboxes {
                mailbox.push(ReactorEvent::BackpressureChanged);
            }
        }
        self.write_log();
    }

    /// Starts following the end of each shard, unless that has already been started.
    pub(crate) fn start_tailing(self: &Arc<Self>) {
        for (shard_index, shard) in (0..).zip(self.log.shards()) {
            if let Some(request) = shard.tail.start() {
                self.send_tail_fetch(shard_index, request);
            }
        }
    }

    /// Fetches new messages on behalf of all sessions that are up to date with the shard.
    pub(crate) fn send_tail_fetch(self: &Arc<Self>, shard: u8, request: FetchRequest) {
        let read = LogRead {
            shard,
            from: request.from,
            // The node that serves the read must first have applied the cluster state up to this
            // Raft index, so that it knows which subscriptions to filter by.
            min_revision: request.min_revision,
            // An empty list reads for all sessions of this node.
            sessions: Vec::new(),
            // Respond at once, even without messages, instead of long-polling.
            no_wait: request.is_urgent,
        };
        let shared = Arc::clone(self);
        let done = move |response: Result<MessageBatch, Unavailable>| {
            shared.on_tail_response(shard, request, response);
        };
        self.control.read_log(read, Box::new(done));
    }

    fn on_tail_response(
        self: &Arc<Self>,
        shard: u8,
        request: FetchRequest,
        response: Result<MessageBatch, Unavailable>,
    ) {
        let tail = &self.log.shards()[usize::from(shard)].tail;
        match tail.on_response(shard, request, response.ok(), self.mailboxes.len()) {
            // A newer fetch has replaced this one, so the response is discarded.
            FetchOutcome::Superseded => {}
            // The response is discarded for the same reason, but sessions that want to join the
            // tail are waiting for a new fetch.
            FetchOutcome::Refetch(next) => self.send_tail_fetch(shard, next),
            // The first fetch only finds the end of the shard, where new sessions start reading.
            // Wake the clients that are waiting for that offset.
            FetchOutcome::EndOffset(next) => {
                for mailbox in &self.mailboxes {
                    mailbox.push(ReactorEvent::LogEndKnown);
                }
                self.send_tail_fetch(shard, next);
            }
            // Each reactor delivers the messages to its sessions; the last one to finish sends the
            // next fetch.
            FetchOutcome::Batch(batch) => {
                let batch = Arc::new(batch);
                for mailbox in &self.mailboxes {
                    mailbox.push(ReactorEvent::TailBatch(Arc::clone(&batch)));
                }
            }
        }
    }

    /// Fetches messages for the local members of a shared subscription (a *group*). The response,
    /// an `Assignment` of messages to this node, arrives in the reactor's mailbox.
    pub(crate) fn send_group_fetch(
        self: &Arc<Self>,
        reactor: ReactorNumber,
        mut request: GroupFetch,
    ) {
        // Numbers the request, so that the shard's leader can reject superseded ones.
        request.sequence = self.group_fetch_seq.fetch_add(1, Ordering::Relaxed);
        let shared = Arc::clone(self);
        let (group, shard) = (request.group.clone(), request.shard);
        let done = move |response: Result<Option<Assignment>, Unavailable>| {
            shared.mailboxes[reactor.index()].push(ReactorEvent::GroupAssignment {
                group,
                shard,
                response: response.ok(),
            });
        };
        self.control.fetch_for_group(request, Box::new(done));
    }

    /// Sends a read for sessions that lag behind. The response arrives in the reactor's mailbox.
    pub(crate) fn send_catch_up_read(self: &Arc<Self>, reactor: ReactorNumber, read: LogRead) {
        let (shared, shard) = (Arc::clone(self), read.shard);
        let done = move |response: Result<MessageBatch, Unavailable>| {
            let response = response.ok();
            shared.mailboxes[reactor.index()].push(ReactorEvent::CatchUp { shard, response });
        };
        self.control.read_log(read, Box::new(done));
    }
}
