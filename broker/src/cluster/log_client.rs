//! Sends the broker's requests to the message log, and posts the responses to the reactors.
//!
//! Sessions that are up to date with a shard share one repeated fetch of its newest messages, the
//! *tail*; lagging sessions use catch-up reads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use quorate_model::ids::{NodeId, Offset};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Addressees, Assignment, CatchUpBatch, CatchUpRead, GroupFetch, LogLayout, LogRead, MessageId,
    ShardCommand, ShardReply, TailMessages,
};
use quorate_model::session::Cursor;
use quorate_mqtt::time::MonotonicTime;
use quorate_transport::LogError;

use crate::internode::control_plane::ControlPlane;
use crate::internode::log_driver::{LogCall, LogDriver};
use crate::internode::message_log::{
    FetchOutcome, LogWaiter, LogWaiters, LogWriter, ObjectWindows, Tail, record_id_outcomes,
};
use crate::state::mailbox::{GroupResponse, Mailboxes, ReactorEvent};
use crate::util::Clock;
use crate::util::ids::ReactorNumber;

pub(crate) struct LogClient {
    /// The session shards, and then the object shard, whose tail is never started.
    shards: OnceLock<Box<[LogShard]>>,
    pub(crate) windows: ObjectWindows,
    /// Set, and never cleared, once the cluster may have subscriptions served from the log. Until
    /// then, publishing skips the check for them.
    is_used: AtomicBool,
    /// A client connected before the log existed, so any of its messages may be addressed to it.
    has_early_clients: AtomicBool,
    /// This node's ID in the latest view that was asked for it.
    local_node: RwLock<Option<NodeId>>,
    /// The cost of the messages that this node holds for its members of logged groups.
    leased_bytes: Arc<AtomicU64>,
    /// The same for its consumers of queues.
    leased_object_bytes: Arc<AtomicU64>,
    control: Arc<dyn ControlPlane>,
    driver: Arc<dyn LogDriver>,
    mailboxes: Arc<Mailboxes>,
    clock: Clock,
}

#[derive(Debug, Default)]
pub(crate) struct LogShard {
    pub(crate) writer: LogWriter,
    pub(crate) tail: Tail,
    appended: AtomicU64,
    /// The offsets of the messages that the tail has passed, but that a reactor still broadcasts.
    broadcasts: Mutex<Vec<Offset>>,
    /// The numbers of writes and of tail fetches that have succeeded, which reveal a stall.
    pub(crate) completed_writes: AtomicU64,
    pub(crate) completed_fetches: AtomicU64,
}

impl LogShard {
    /// The offset after the last message that this node has appended.
    pub(crate) fn appended(&self) -> Offset {
        Offset::new(self.appended.load(Ordering::Acquire))
    }
}

impl LogClient {
    pub(crate) fn new(
        control: &Arc<dyn ControlPlane>,
        mailboxes: &Arc<Mailboxes>,
        clock: Clock,
    ) -> Self {
        Self {
            shards: OnceLock::new(),
            windows: ObjectWindows::default(),
            is_used: AtomicBool::new(false),
            has_early_clients: AtomicBool::new(false),
            local_node: RwLock::default(),
            leased_bytes: Arc::default(),
            leased_object_bytes: Arc::default(),
            control: Arc::clone(control),
            driver: Arc::clone(control).log_driver(),
            mailboxes: Arc::clone(mailboxes),
            clock,
        }
    }

    /// Returns the session shards, creating the local state of all shards on first use. `None` while
    /// this node's view has no message log.
    pub(crate) fn open(&self) -> Option<&[LogShard]> {
        if self.shards.get().is_none() {
            let mut session_shards = 0;
            self.control.view(&mut |view| {
                session_shards = view.log_layout().map_or(0, LogLayout::session_shard_count);
            });
            if session_shards == 0 {
                return None;
            }
            self.shards
                .get_or_init(|| (0..=session_shards).map(|_| LogShard::default()).collect());
        }
        Some(self.shards())
    }

    /// Returns the session shards; empty until `open` has succeeded.
    pub(crate) fn shards(&self) -> &[LogShard] {
        self.all_shards()
            .split_last()
            .map_or(&[], |(_, session_shards)| session_shards)
    }

    /// Includes the object shard.
    pub(crate) fn all_shards(&self) -> &[LogShard] {
        self.shards.get().map_or(&[], |shards| shards)
    }

    /// Any shard. The log must be open.
    pub(crate) fn shard(&self, number: u8) -> &LogShard {
        &self.all_shards()[usize::from(number)]
    }

    /// Opens the log if necessary.
    pub(crate) fn object_shard(&self) -> Option<u8> {
        self.open().map(|session_shards| session_shards.len() as u8)
    }

    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Returns a cursor at the end of each shard, which is where a new session starts. `None` while
    /// any shard's end is unknown.
    pub(crate) fn end_cursors(&self) -> Option<Vec<Cursor>> {
        let shards = (0..).zip(self.shards());
        let end_cursors = shards.map(|(shard, log_shard)| {
            let next = log_shard.tail.end()?;
            Some(Cursor {
                shard,
                next,
                sent: next,
                received: Vec::new(),
                unconfirmed: Vec::new(),
            })
        });
        end_cursors.collect()
    }

    /// This node's ID, which changes if it rejoins after a removal. Returns the previous ID while
    /// there is no view, and `None` before the first.
    pub(crate) fn local_node(&self) -> Option<NodeId> {
        let previous = *self.local_node.read();
        let mut current = previous;
        self.control
            .view(&mut |view| current = view.local_node().or(previous));
        if current != previous {
            *self.local_node.write() = current;
        }
        current
    }

    #[inline]
    pub(crate) fn is_addressed_here(&self, addressees: Addressees<'_>) -> bool {
        !addressees.is_empty()
            && self
                .local_node()
                .is_some_and(|node| addressees.contains(node))
    }

    /// Returns whether no write is queued or in flight.
    pub(crate) fn is_flushed(&self) -> bool {
        self.all_shards()
            .iter()
            .all(|shard| shard.writer.is_empty())
    }

    /// Sends the next queued batch of each shard that has no write in flight. Returns the time at
    /// which to call this again for the batches that linger.
    pub(crate) fn write(self: &Arc<Self>, interval_ms: u64) -> MonotonicTime {
        let shards = self.all_shards();
        if shards.is_empty() {
            return MonotonicTime::NEVER;
        }
        let now = self.clock.now();
        let cluster_time = || self.control.cluster_time();
        let mut retry_at = MonotonicTime::NEVER;
        for (shard_index, shard) in (0..).zip(shards) {
            let writer = &shard.writer;
            let started = writer.start_write(now, interval_ms, cluster_time, &mut retry_at);
            if let Some((mut batch, urgency)) = started {
                let bytes = batch.bytes;
                let waiters = std::mem::take(&mut batch.waiters);
                let client = Arc::clone(self);
                let charges = std::mem::take(&mut batch.charges);
                let done = move |outcome| {
                    drop(charges);
                    client.on_written(shard_index, bytes, waiters, outcome, interval_ms);
                };
                let received_at = batch.ids_received_at;
                let mut commands = batch.into_commands();
                commands.extend(received_at.map(|time| self.received_at_command(time)));
                self.driver.submit(LogCall::Write {
                    shard: shard_index,
                    commands,
                    urgency,
                    done: Box::new(done),
                });
            }
        }
        self.review_windows(now);
        retry_at
    }

    /// A reactor with a waiting publisher polls, so no timer is needed for this.
    fn review_windows(self: &Arc<Self>, now: MonotonicTime) {
        let review = self.windows.review(now);
        if review.has_opened {
            self.mailboxes
                .broadcast(|| ReactorEvent::BackpressureChanged);
        }
        let ids = review.to_read;
        if ids.is_empty() {
            return;
        }
        let request = ObjectRequest::Stats(ids.clone());
        let client = Arc::clone(self);
        let done = move |response: Result<ObjectResponse, LogError>| {
            let now = client.clock.now();
            if let Ok(ObjectResponse::Stats(stats)) = response {
                client.windows.on_stats(&ids, &stats, now);
                client.review_windows(now);
            } else {
                client.windows.on_stats(&ids, &[], now);
            }
        };
        self.driver
            .submit(LogCall::Objects(request, Box::new(done)));
    }

    fn received_at_command(&self, received_at: MonotonicTime) -> ShardCommand {
        // In this order, a pause between the two readings can only make the request seem older.
        let cluster_time = self.control.cluster_time();
        let age_ms = received_at.millis_until(self.clock.now());
        let time = cluster_time.minus_millis(age_ms);
        ShardCommand::ReceivedAt { time }
    }

    /// Handles a finished write: tells the reactors the outcome, resumes paused publishers and
    /// starts the next write. `waiters` are the publishes and PUBRELs whose acknowledgements waited
    /// for it, and `bytes` is the size of the batch.
    fn on_written(
        self: &Arc<Self>,
        shard: u8,
        mut bytes: usize,
        mut waiters: LogWaiters,
        outcome: Result<Vec<ShardReply>, LogError>,
        interval_ms: u64,
    ) {
        let is_rejected = |reply: &ShardReply| matches!(reply, ShardReply::MalformedMessage { .. });
        let is_written = match &outcome {
            Ok(replies) => !replies.iter().any(is_rejected),
            Err(_) => false,
        };
        let log_shard = self.shard(shard);
        if is_written && let Ok(replies) = &outcome {
            record_id_outcomes(&mut waiters, replies);
            log_shard.completed_writes.fetch_add(1, Ordering::Relaxed);
        } else {
            bytes += log_shard.writer.discard_messages(&mut waiters);
            tracing::warn!(
                shard,
                ?outcome,
                "message log write failed; messages may not have been stored"
            );
        }
        for reply in outcome.iter().flatten() {
            if let ShardReply::Appended { end } = reply {
                let previous = log_shard.appended.swap(end.get(), Ordering::AcqRel);
                let count = end.get().saturating_sub(previous);
                log_shard
                    .writer
                    .record_arrivals(count, self.clock.now(), interval_ms);
            }
        }
        for (reactor, mailbox) in self.mailboxes.iter().enumerate() {
            let reactor_waiters = waiters.iter().filter(|(owner, _)| owner.index() == reactor);
            let waiters: Vec<LogWaiter> = reactor_waiters.map(|(_, waiter)| *waiter).collect();
            if !waiters.is_empty() {
                mailbox.push(ReactorEvent::LogWriteDone {
                    shard,
                    waiters,
                    end: is_written.then(|| log_shard.appended()),
                });
            }
        }
        self.check_overfull(shard);
        if log_shard.writer.finish_write(bytes) {
            self.mailboxes
                .broadcast(|| ReactorEvent::BackpressureChanged);
        }
        // The reactors that appended lingering messages come back for them.
        self.write(interval_ms);
    }

    pub(crate) fn check_overfull(&self, shard: u8) {
        let writer = &self.shard(shard).writer;
        self.control.view(&mut |view| {
            writer.set_shard_overfull(view.log_limits().overfull_shards.contains(&shard));
        });
    }

    /// Makes the node follow the tail of each shard, now or once the log exists. Returns whether a
    /// client may connect, which is when the tail is sure to bring every later message.
    pub(crate) fn follow_tail(self: &Arc<Self>) -> bool {
        if self.open().is_none() {
            let mut is_early = false;
            // The lock on the view orders this before any start of the tail.
            self.control.view(&mut |view| {
                is_early = view.log_layout().is_none();
                self.has_early_clients.fetch_or(is_early, Ordering::AcqRel);
            });
            if is_early {
                return true;
            }
        }
        let Some(shards) = self.open() else {
            return false;
        };
        let from = self.has_early_clients().then_some(Offset::default());
        for (shard_index, shard) in (0..).zip(shards) {
            if let Some(request) = shard.tail.start(shard_index, from) {
                self.send_tail_fetch(request);
            }
        }
        shards.iter().all(|shard| shard.tail.end().is_some())
    }

    pub(crate) fn has_early_clients(&self) -> bool {
        self.has_early_clients.load(Ordering::Acquire)
    }

    /// Records that a reactor has delivered the latest batch. The last one fetches the next.
    pub(crate) fn finish_tail_batch(self: &Arc<Self>, shard: u8) {
        let tail = &self.shards()[usize::from(shard)].tail;
        let Some(request) = tail.finish_dispatch(shard) else {
            return;
        };
        if tail.take_watched() {
            self.mailboxes.broadcast(|| ReactorEvent::TailDelivered);
        }
        self.send_tail_fetch(request);
    }

    /// Returns whether this node's subscribers have their messages of `shard` that precede `end`.
    /// If not, the reactors get [`ReactorEvent::TailDelivered`] after the next batch or broadcast.
    pub(crate) fn poll_delivered(&self, shard: u8, end: Offset) -> bool {
        let shard = self.shards().get(usize::from(shard));
        // A broadcast starts before its batch ends, so it is checked last.
        shard.is_none_or(|shard| {
            shard.tail.poll_delivered(end)
                && shard.broadcasts.lock().iter().all(|offset| *offset >= end)
        })
    }

    pub(crate) fn start_broadcast(&self, id: MessageId) {
        self.shard(id.shard).broadcasts.lock().push(id.offset);
    }

    pub(crate) fn finish_broadcast(&self, id: MessageId) {
        let mut offsets = self.shard(id.shard).broadcasts.lock();
        let Some(index) = offsets.iter().position(|offset| *offset == id.offset) else {
            panic!("the broadcast of {id} has not started");
        };
        offsets.swap_remove(index);
        drop(offsets);
        self.mailboxes.broadcast(|| ReactorEvent::TailDelivered);
    }

    /// Fetches new messages on behalf of all sessions that are up to date with a shard.
    fn send_tail_fetch(self: &Arc<Self>, request: LogRead) {
        let client = Arc::clone(self);
        let done = move |response| client.on_tail_response(request, response);
        self.driver
            .submit(LogCall::ReadTail(request, Box::new(done)));
    }

    fn on_tail_response(
        self: &Arc<Self>,
        request: LogRead,
        response: Result<TailMessages, LogError>,
    ) {
        let log_shard = &self.shards()[usize::from(request.shard)];
        if response.is_ok() {
            log_shard.completed_fetches.fetch_add(1, Ordering::Relaxed);
        }
        let tail = &log_shard.tail;
        match tail.on_response(request, response.ok(), self.mailboxes.len()) {
            // The first fetch only finds the end of the shard, where new sessions start reading.
            // Wake the clients that are waiting for that offset.
            FetchOutcome::EndOffset(next) => {
                self.mailboxes.broadcast(|| ReactorEvent::LogEndKnown);
                self.send_tail_fetch(next);
            }
            // Each reactor delivers the messages to its sessions; the last one to finish sends the
            // next fetch.
            FetchOutcome::Batch(batch) => {
                let batch = Arc::new(batch);
                self.mailboxes
                    .broadcast(|| ReactorEvent::TailBatch(Arc::clone(&batch)));
            }
        }
    }

    pub(crate) fn leased_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.leased_bytes)
    }

    pub(crate) fn leased_object_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.leased_object_bytes)
    }

    /// Posts the response, or `None` after a failure, to the reactor as the event that `to_event` makes.
    pub(crate) fn request_objects(
        &self,
        reactor: ReactorNumber,
        request: ObjectRequest,
        to_event: impl FnOnce(Option<ObjectResponse>) -> ReactorEvent + Send + 'static,
    ) {
        let mailboxes = Arc::clone(&self.mailboxes);
        let done = move |response: Result<ObjectResponse, LogError>| {
            mailboxes[reactor.index()].push(to_event(response.ok()));
        };
        self.driver
            .submit(LogCall::Objects(request, Box::new(done)));
    }

    /// Sends a report or a poll for a reactor's groups. The response arrives in its mailbox.
    pub(crate) fn send_group_fetch(&self, request: GroupFetch) {
        let mailboxes = Arc::clone(&self.mailboxes);
        let reactor = usize::from(request.reactor);
        let shard = request.shard;
        let session = request.session;
        let is_poll = request.report.is_none();
        let done = move |response: Result<Vec<Assignment>, LogError>| {
            mailboxes[reactor].push(ReactorEvent::GroupResponse(Box::new(GroupResponse {
                shard,
                session,
                is_poll,
                assignments: response.ok(),
            })));
        };
        self.driver
            .submit(LogCall::FetchGroup(request, Box::new(done)));
    }

    /// Sends a read for sessions that lag behind. The response arrives in the reactor's mailbox.
    pub(crate) fn send_catch_up_read(self: &Arc<Self>, reactor: ReactorNumber, read: CatchUpRead) {
        let client = Arc::clone(self);
        let shard = read.shard;
        let depth = read.depth;
        let done = move |response: Result<CatchUpBatch, LogError>| {
            let response = response.ok().map(Box::new);
            client.mailboxes[reactor.index()].push(ReactorEvent::CatchUp {
                depth,
                shard,
                response,
            });
        };
        self.driver.submit(LogCall::CatchUp(read, Box::new(done)));
    }
}
