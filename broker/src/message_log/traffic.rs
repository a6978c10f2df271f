//! Between the reactors and the message log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::message_log::{Assignment, GroupFetch, LogRead, MessageBatch};
use quorate_model::state::reply::Reply;

use super::{FetchOutcome, FetchRequest, LogWaiter, LogWaiters};
use crate::control_plane::{Committed, Unavailable};
use crate::mailbox::ReactorEvent;
use crate::seat::ReactorNumber;
use crate::shared::Shared;

impl Shared {
    /// Writes what has been gathered for shards that nothing is on its way to.
    pub(crate) fn write_log(self: &Arc<Self>) {
        for (number, shard) in (0..).zip(self.log.shards()) {
            if let Some(mut batch) = shard.writer.take() {
                let (bytes, waiters) = (batch.bytes, std::mem::take(&mut batch.waiters));
                let shared = Arc::clone(self);
                let done = move |decision| shared.on_written(number, bytes, waiters, decision);
                let commands = batch.into_commands();
                self.control.write_log(number, commands, Box::new(done));
            }
        }
    }

    fn on_written(
        self: &Arc<Self>,
        shard: u8,
        bytes: usize,
        waiters: LogWaiters,
        decision: Result<Committed, Unavailable>,
    ) {
        let is_refused = |reply: &Reply| matches!(reply, Reply::Rejected(_));
        let is_written = match &decision {
            Ok(decided) => !decided.replies.iter().any(is_refused),
            Err(_) => false,
        };
        if !is_written {
            tracing::warn!(shard, ?decision, "messages may not have come into the log");
        }
        for reply in decision.iter().flat_map(|decided| &decided.replies) {
            if let Reply::Appended { end } = reply {
                let appended = &self.log.shards()[usize::from(shard)].appended;
                appended.store(end.get(), Ordering::Release);
            }
        }
        for (reactor, mailbox) in self.mailboxes.iter().enumerate() {
            let here = waiters.iter().filter(|(of, _)| of.index() == reactor);
            let waiters: Vec<LogWaiter> = here.map(|(_, waiter)| *waiter).collect();
            if !waiters.is_empty() {
                mailbox.put(ReactorEvent::Logged {
                    waiters,
                    is_written,
                });
            }
        }
        if self.log.shards()[usize::from(shard)].writer.end(bytes) {
            for mailbox in &self.mailboxes {
                mailbox.put(ReactorEvent::LineLoad);
            }
        }
        self.write_log();
    }

    /// Begins to read the log, if nobody has.
    pub(crate) fn begin_to_read(self: &Arc<Self>) {
        for (number, shard) in (0..).zip(self.log.shards()) {
            if let Some(question) = shard.tail.begin() {
                self.ask_log(number, question);
            }
        }
    }

    /// For all sessions that read along.
    pub(crate) fn ask_log(self: &Arc<Self>, shard: u8, question: FetchRequest) {
        let read = LogRead {
            shard,
            from: question.from,
            known: question.known,
            sessions: Vec::new(),
            is_urgent: question.is_urgent,
        };
        let shared = Arc::clone(self);
        let done = move |portion: Result<MessageBatch, Unavailable>| {
            shared.on_tail_answer(shard, question, portion);
        };
        self.control.read_log(read, Box::new(done));
    }

    fn on_tail_answer(
        self: &Arc<Self>,
        shard: u8,
        question: FetchRequest,
        portion: Result<MessageBatch, Unavailable>,
    ) {
        let tail = &self.log.shards()[usize::from(shard)].tail;
        match tail.on_answer(shard, question, portion.ok(), self.mailboxes.len()) {
            FetchOutcome::Nothing => {}
            FetchOutcome::Ask(next) => self.ask_log(shard, next),
            FetchOutcome::End(next) => {
                for mailbox in &self.mailboxes {
                    mailbox.put(ReactorEvent::LogEnds);
                }
                self.ask_log(shard, next);
            }
            FetchOutcome::Round(round) => {
                let round = Arc::new(round);
                for mailbox in &self.mailboxes {
                    mailbox.put(ReactorEvent::Found(Arc::clone(&round)));
                }
            }
        }
    }

    /// For the members of a group.
    pub(crate) fn ask_for_group(self: &Arc<Self>, reactor: ReactorNumber, mut wish: GroupFetch) {
        wish.number = self.group_wishes.fetch_add(1, Ordering::Relaxed);
        let shared = Arc::clone(self);
        let (group, shard) = (wish.group.clone(), wish.shard);
        let done = move |dealt: Result<Option<Assignment>, Unavailable>| {
            shared.mailboxes[reactor.index()].put(ReactorEvent::Dealt {
                group,
                shard,
                dealt: dealt.ok(),
            });
        };
        self.control.take_for_group(wish, Box::new(done));
    }

    /// Sends a catch-up read. The response arrives in the reactor's mailbox.
    pub(crate) fn send_catch_up_read(self: &Arc<Self>, reactor: ReactorNumber, read: LogRead) {
        let (shared, shard) = (Arc::clone(self), read.shard);
        let done = move |response: Result<MessageBatch, Unavailable>| {
            let response = response.ok();
            shared.mailboxes[reactor.index()].put(ReactorEvent::CatchUp { shard, response });
        };
        self.control.read_log(read, Box::new(done));
    }
}
