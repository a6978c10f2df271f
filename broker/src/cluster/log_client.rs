//! Sends the broker's requests to the message log, and posts the responses to the reactors.
//!
//! Sessions that are up to date with a shard share one repeated fetch of its newest messages, the
//! *tail*; lagging sessions use catch-up reads.
//!
//! A resize adds a generation of shards, and closes the previous one. What is known of a shard is
//! only ever added to, so that the reactors read it without a lock. See `docs/design/resize.md`.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use quorate_model::cluster::shard_map::{Generation, ShardMap};
use quorate_model::ids::{NodeId, ObjectId, Offset, Revision};
use quorate_model::limits::MAX_SHARDS;
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Addressees, Assignment, CatchUpBatch, CatchUpRead, GroupFetch, LogRead, MessageId,
    ShardCommand, ShardReply, TailMessages,
};
use quorate_model::object::ObjectShard;
use quorate_model::session::Cursor;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::LogPosition;
use quorate_mqtt::time::MonotonicTime;
use quorate_transport::LogError;

use crate::internode::control_plane::ControlPlane;
use crate::internode::log_driver::{LogCall, LogDriver};
use crate::internode::message_log::{
    FetchOutcome, LogWaiter, LogWaiters, LogWriter, ObjectWindows, Tail, record_id_outcomes,
};
use crate::state::mailbox::{GroupResponse, Mailboxes, ReactorEvent};
use crate::util::Clock;
use crate::util::ids::{LogGeneration, ReactorNumber};

pub(crate) struct LogClient {
    /// Every shard that a log can have. To sessions, an object shard is closed and empty.
    shards: Box<[LogShard]>,
    /// The end of the current generation's shards. 0 while there is no log.
    session_end: AtomicU8,
    /// The end of the last object shard.
    object_end: AtomicU8,
    /// As of the latest [`Self::refresh`].
    repartitioned_at: AtomicU64,
    /// Whether the node follows the tails. Locked while shards are added or their tails started.
    is_following: Mutex<bool>,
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
    stores_objects: AtomicBool,
    /// Without its closure. Never set for an object shard.
    generation: OnceLock<Generation>,
    /// Set once the shard is closed.
    end: OnceLock<Offset>,
    appended: AtomicU64,
    /// The offsets of the messages that the tail has passed, but that a reactor still broadcasts.
    broadcasts: Mutex<Vec<Offset>>,
    /// The numbers of writes and of tail fetches that have succeeded, which reveal a stall.
    pub(crate) completed_writes: AtomicU64,
    pub(crate) completed_fetches: AtomicU64,
}

impl LogShard {
    pub(crate) fn end(&self) -> Option<Offset> {
        self.end.get().copied()
    }

    pub(crate) fn generation(&self) -> Option<&Generation> {
        self.generation.get()
    }

    /// Whether the shard is closed, and this node's subscribers have all its messages.
    fn is_delivered(&self) -> bool {
        let has_reached_end = self.end().is_some_and(|end| self.tail.delivered() >= end);
        has_reached_end && self.broadcasts.lock().is_empty()
    }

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
            shards: (0..=MAX_SHARDS).map(|_| LogShard::default()).collect(),
            session_end: AtomicU8::new(0),
            object_end: AtomicU8::new(0),
            repartitioned_at: AtomicU64::new(0),
            is_following: Mutex::new(false),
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

    /// Returns [`Self::shards`], after learning of them on first use. `None` while this node's view
    /// has no message log.
    pub(crate) fn open(&self) -> Option<&[LogShard]> {
        if self.shards().is_empty() {
            self.learn_shards();
        }
        Some(self.shards()).filter(|shards| !shards.is_empty())
    }

    /// Learns of any resize in the view, and starts the tails that it allows to start.
    pub(crate) fn refresh(self: &Arc<Self>) {
        self.learn_shards();
        self.release_tails();
    }

    /// Whether the view has gone beyond `generation`.
    pub(crate) fn has_other_generation(&self, generation: LogGeneration) -> bool {
        let mut current = None;
        self.control.view(&mut |view| {
            current = view.shard_map().map(|map| LogGeneration {
                shards: map.current().shards.end,
                partitions: view.catalog().repartitioned_at(),
            });
        });
        current.is_some_and(|current| current != generation)
    }

    pub(crate) fn repartitioned_at(&self) -> Revision {
        Revision::new(self.repartitioned_at.load(Ordering::Acquire))
    }

    fn learn_shards(&self) {
        let mut known = None;
        self.control.view(&mut |view| {
            // The lock on the view keeps an older value from replacing a newer one.
            let repartitioned_at = view.catalog().repartitioned_at().get();
            self.repartitioned_at
                .store(repartitioned_at, Ordering::Release);
            known = view
                .shard_map()
                .map(|map| (map.into_owned(), view.revision()));
        });
        if let Some((map, revision)) = known {
            self.add_shards(&map, revision);
        }
    }

    fn add_shards(&self, map: &ShardMap, revision: Revision) {
        let is_following = self.is_following.lock();
        for number in map.object_shards() {
            let shard = self.shard(number);
            if shard.end.set(Offset::default()).is_ok() && *is_following {
                shard.tail.skip_to(Offset::default());
            }
            self.object_end.fetch_max(number + 1, Ordering::Release);
            shard.stores_objects.store(true, Ordering::Release);
        }
        for generation in map.generations() {
            for number in generation.shards.clone() {
                let shard = self.shard(number);
                let is_new = shard.generation.get().is_none();
                shard.generation.get_or_init(|| Generation {
                    closure: None,
                    ..generation.clone()
                });
                // The sessions that this node already has need the shard from its beginning.
                if is_new && *is_following {
                    shard.tail.cover(revision);
                    shard.tail.hold();
                }
            }
            for (number, end) in generation.ends() {
                self.shard(number).end.get_or_init(|| end);
            }
        }
        self.session_end
            .fetch_max(map.current().shards.end, Ordering::Release);
    }

    /// Starts the tails of each generation whose predecessors have been delivered.
    fn release_tails(self: &Arc<Self>) {
        let mut first_undelivered = None;
        for (number, shard) in (0..).zip(self.shards()) {
            let start = shard
                .generation()
                .map_or(0, |generation| generation.shards.start);
            if first_undelivered.is_some_and(|undelivered| undelivered < start) {
                return;
            }
            if let Some(request) = shard.tail.release(number) {
                self.send_tail_fetch(request);
                // Those who asked before the shard was known must ask again.
                self.mailboxes.broadcast(|| ReactorEvent::TailDelivered);
            }
            if !shard.is_delivered() {
                first_undelivered.get_or_insert(number);
            }
        }
    }

    /// The shards that a session has a position in, by number. After a resize, that includes
    /// object shards. Empty until `open` has succeeded.
    pub(crate) fn shards(&self) -> &[LogShard] {
        &self.shards[..usize::from(self.session_end.load(Ordering::Acquire))]
    }

    /// Includes all object shards.
    pub(crate) fn all_shards(&self) -> &[LogShard] {
        let object_end = usize::from(self.object_end.load(Ordering::Acquire));
        &self.shards[..self.shards().len().max(object_end)]
    }

    pub(crate) fn shard(&self, number: u8) -> &LogShard {
        &self.shards[usize::from(number)]
    }

    #[inline]
    pub(crate) fn stores_objects(&self, shard: u8) -> bool {
        self.shard(shard).stores_objects.load(Ordering::Acquire)
    }

    /// Opens the log if necessary.
    pub(crate) fn object_shards(&self) -> impl Iterator<Item = u8> {
        self.open();
        let numbers = 0..self.object_end.load(Ordering::Acquire);
        numbers.filter(|shard| self.stores_objects(*shard))
    }

    /// Returns the number of an object shard that the view has had. May lock the view.
    #[inline]
    pub(crate) fn number_of(&self, shard: ObjectShard) -> Option<u8> {
        let find = || self.object_shards().nth(shard.0.into());
        find().or_else(|| {
            self.learn_shards();
            find()
        })
    }

    /// The generation whose last shard precedes `end`.
    pub(crate) fn generation_before(&self, end: u8) -> Option<&Generation> {
        self.shard(end.checked_sub(1)?).generation()
    }

    /// The shards of the generation that `shard` belongs to.
    pub(crate) fn peers_of(&self, shard: u8) -> Range<u8> {
        let generation = self
            .shards
            .get(usize::from(shard))
            .and_then(LogShard::generation);
        generation.map_or(0..0, |generation| generation.shards.clone())
    }

    /// The packet ID is derived from the position, so that every node uses the same one.
    pub(crate) fn position(&self, shard: u8, offset: Offset) -> LogPosition {
        let peers = self.peers_of(shard);
        LogPosition {
            shard,
            offset,
            packet_id: PacketId::for_log_message(shard - peers.start, peers.len() as u8, offset),
        }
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
                let waiters = mem::take(&mut batch.waiters);
                let client = Arc::clone(self);
                let charges = mem::take(&mut batch.charges);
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
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for id in review.to_read {
            let mut shard = None;
            self.control
                .view(&mut |view| shard = view.shard_of_object(id));
            by_shard.entry(shard).or_default().push(id);
        }
        for ids in by_shard.into_values() {
            self.read_sizes(ids);
        }
    }

    /// The partitions must be on one shard.
    fn read_sizes(self: &Arc<Self>, ids: Vec<ObjectId>) {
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
        let is_rejected = |reply: &ShardReply| {
            matches!(
                reply,
                ShardReply::MalformedMessage { .. } | ShardReply::Sealed { .. }
            )
        };
        let is_written = match &outcome {
            Ok(replies) => !replies.iter().any(is_rejected),
            Err(_) => false,
        };
        let log_shard = self.shard(shard);
        // The shard executes releases and lookups even if it rejects messages next to them.
        if let Ok(replies) = &outcome {
            record_id_outcomes(&mut waiters, replies);
        }
        if is_written {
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
        if self.open().is_none() {
            return false;
        }
        self.start_tails();
        let mut shards = self.shards().iter();
        shards.all(|shard| shard.tail.end().is_some())
    }

    fn start_tails(self: &Arc<Self>) {
        let mut is_following = self.is_following.lock();
        if mem::replace(&mut is_following, true) {
            return;
        }
        for shard in self.all_shards() {
            if shard.stores_objects.load(Ordering::Acquire) {
                shard.tail.skip_to(Offset::default());
            }
        }
        let mut requests = Vec::new();
        let mut first_open = None;
        for (number, shard) in (0..).zip(self.shards()) {
            let start = self.peers_of(number).start;
            let follows_open = first_open.is_some_and(|open| open < start);
            match shard.end() {
                _ if follows_open || self.has_early_clients() => shard.tail.hold(),
                Some(end) => shard.tail.skip_to(end),
                None => {
                    first_open.get_or_insert(number);
                    requests.extend(shard.tail.start(number, None));
                }
            }
        }
        drop(is_following);
        for request in requests {
            self.send_tail_fetch(request);
        }
        self.release_tails();
    }

    pub(crate) fn has_early_clients(&self) -> bool {
        self.has_early_clients.load(Ordering::Acquire)
    }

    /// Records that a reactor has delivered the latest batch. The last one fetches the next.
    pub(crate) fn finish_tail_batch(self: &Arc<Self>, shard: u8) {
        let log_shard = self.shard(shard);
        let tail = &log_shard.tail;
        let Some(request) = tail.finish_dispatch(shard) else {
            return;
        };
        if tail.take_watched() {
            self.mailboxes.broadcast(|| ReactorEvent::TailDelivered);
        }
        if log_shard.end().is_none_or(|end| request.from < end) {
            return self.send_tail_fetch(request);
        }
        tail.finish();
        self.mailboxes.broadcast(|| ReactorEvent::LogEndKnown);
        self.release_tails();
    }

    /// Returns whether this node's subscribers have their messages of `shard` that precede `end`.
    /// If not, the reactors get [`ReactorEvent::TailDelivered`] after the next batch or broadcast.
    pub(crate) fn poll_delivered(&self, shard: u8, end: Offset) -> bool {
        if usize::from(shard) >= self.shards().len() {
            // The sender has learned of a resize first.
            return !*self.is_following.lock();
        }
        let shard = self.shard(shard);
        // A broadcast starts before its batch ends, so it is checked last.
        shard.tail.poll_delivered(end)
            && shard.broadcasts.lock().iter().all(|offset| *offset >= end)
    }

    pub(crate) fn start_broadcast(&self, id: MessageId) {
        self.shard(id.shard).broadcasts.lock().push(id.offset);
    }

    pub(crate) fn finish_broadcast(self: &Arc<Self>, id: MessageId) {
        let mut offsets = self.shard(id.shard).broadcasts.lock();
        let Some(index) = offsets.iter().position(|offset| *offset == id.offset) else {
            panic!("the broadcast of {id} has not started");
        };
        offsets.swap_remove(index);
        drop(offsets);
        self.release_tails();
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
        let log_shard = self.shard(request.shard);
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
                self.release_tails();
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
