//! Sends a node's requests for the message log to the cores that store each shard.
//!
//! A request goes to the shard's leader, as named by the previous response. Any replica can serve
//! it, so if the response is late, the request is *hedged*: it is also sent to the next replica,
//! and the first response counts. A failed core thus costs a short delay instead of a timeout.
//!
//! A read of older messages goes to a replica in the node's own zone first.
//!
//! Tail reads and group polls are subscriptions: the shard's leader goes on pushing what follows its
//! response, and the caller's next read or poll takes what has arrived.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt};
use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Origin};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::message_log::{
    Assignment, BacklogQuery, CatchUpBatch, CatchUpRead, GroupFetchRequest, LogRead, LogReply,
    LogRequest, LogResponse, ReadDepth, ReplicaState, ShardBacklogs, ShardCommand, ShardReply,
    ShardSize, ShardSurvey, SurveyQuery, TailMessages, Urgency,
};
use quorate_model::protocol::wire::{self, Sequencer};
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use tokio::time::Instant;

use super::error::LogError;
use crate::connection::backoff::Backoff;
use crate::endpoint::Transport;
use crate::future_set::FutureSet;
use crate::rpc::service::Service;
use crate::rpc::subscription::Subscription;

/// Long enough for a core to wait out a leader election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// A write is hedged after four times the usual latency, within these bounds. The lower one leaves
/// time to get around a core that was stopped, and the upper one is shorter than an election.
const MIN_WRITE_HEDGE: Duration = Duration::from_millis(100);
const MAX_WRITE_HEDGE: Duration = Duration::from_millis(500);
/// Exceeds the time after which a core responds to a tail read even without messages.
const READ_HEDGE: Duration = Duration::from_millis(750);
/// A core returns a shard's end offset at once, and a node's first client waits for it.
const END_OFFSET_HEDGE: Duration = Duration::from_millis(100);
/// The same for the sessions that have just resumed.
const RECENT_READ_HEDGE: Duration = Duration::from_millis(200);
/// Measuring the backlogs of millions of sessions takes seconds.
const MEASURE_HEDGE: Duration = Duration::from_secs(5);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, because a shard's new leader waits for the next fetch of every node with members.
const GROUP_FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Pushed replies that wait for the node are merged up to about this size.
const MAX_MERGED_BYTES: usize = 256 * 1024;
/// How long a core that has not responded is tried last.
const SUSPICION: Duration = Duration::from_secs(10);

/// How a [`ShardClient`] finds and calls cores.
pub trait LogCores: Sync {
    /// The cores that store `shard`; see [`replicas_in`].
    fn replicas(&self, shard: u8) -> Vec<NodeId>;

    /// False if the caller has no zone.
    fn is_in_own_zone(&self, core: NodeId) -> bool;

    /// The caller, if it is a core. Its own replica is preferred to the leader, except for reads of
    /// the newest messages.
    fn local_node(&self) -> Option<NodeId>;

    /// Fails if the core does not respond.
    fn call<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<LogReply, LogError>>;

    /// Like `call`, and also returns the replies that the core pushes after the first.
    fn subscribe<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(LogReply, PushedReplies), LogError>>;
}

pub type PushedReplies = BoxStream<'static, LogReply>;

/// Implements [`LogCores::subscribe`] for another node.
pub async fn subscribe_to_log(
    transport: &Transport,
    to: NodeId,
    request: &LogRequest,
    timeout: Duration,
) -> Result<(LogReply, PushedReplies), LogError> {
    let sent_at = Instant::now();
    let subscribing = transport.subscribe(to, Service::Log, request.encode().into(), timeout);
    let (first, subscription) = subscribing.await.map_err(LogError::unavailable)?;
    let first = LogReply::decode(&first).map_err(LogError::unavailable)?;
    let receiver = ReplyReceiver {
        subscription,
        last_keep_alive: matches!(request, LogRequest::FetchGroup(_)).then_some(sent_at),
    };
    let pushed = futures::stream::unfold(receiver, |mut receiver| async move {
        let reply = receiver.next().await?;
        Some((reply, receiver))
    });
    Ok((first, pushed.boxed()))
}

struct ReplyReceiver {
    subscription: Subscription,
    /// `None` for a tail read, which needs no keep-alives because it withholds nothing from others.
    last_keep_alive: Option<Instant>,
}

impl ReplyReceiver {
    async fn next(&mut self) -> Option<LogReply> {
        if let Some(last) = &mut self.last_keep_alive
            && last.elapsed() >= GroupFetchRequest::KEEP_ALIVE_INTERVAL
        {
            *last = Instant::now();
            if !self.subscription.report(Bytes::new()) {
                return None;
            }
        }
        let encoded = self.subscription.next().await?;
        LogReply::decode(&encoded).ok()
    }
}

/// The cores that store `shard`, according to `view`.
pub fn replicas_in(view: &ClusterView, shard: u8) -> Vec<NodeId> {
    let shard = view.log_layout().and_then(|layout| layout.shard(shard));
    shard.map_or_else(Vec::new, |shard| {
        shard.nodes(ReplicaState::has_data).collect()
    })
}

#[derive(Default)]
pub struct ShardClient {
    timing: Timing,
    routes: Mutex<Routes>,
    /// One for each shard, locked while a write to that shard is in flight.
    sequencers: Mutex<BTreeMap<u8, Arc<tokio::sync::Mutex<Sequencer>>>>,
    /// By shard. A read takes its shard's entry, and returns it if it is still of use.
    tails: Mutex<BTreeMap<u8, TailSubscription>>,
    /// By shard and reactor, and taken by a poll in the same way.
    consumers: Mutex<BTreeMap<(u8, u8), GroupSubscription>>,
}

/// The leader regards what it has pushed as delivered, so a subscription that is dropped before its
/// last reply must end its fetch session.
struct GroupSubscription {
    core: NodeId,
    session: u64,
    replies: PushedReplies,
}

struct TailSubscription {
    core: NodeId,
    /// The read to which the next pushed reply responds.
    next_read: LogRead,
    replies: PushedReplies,
}

/// The first response to a request that is not a refusal.
struct Served<T> {
    core: NodeId,
    reply: LogReply,
    /// A subscription's later replies, or `()` for a call.
    pushed: T,
}

/// What the responses so far have shown about the cores.
#[derive(Debug, Default)]
struct Routes {
    /// For each shard, the replica to try first is the one with the lowest ID from this on.
    first: BTreeMap<u8, NodeId>,
    suspected_until: BTreeMap<NodeId, Instant>,
    /// The replicas in this node's zone that have failed a read, by shard and core.
    avoided_until: BTreeMap<(u8, NodeId), Instant>,
    /// A moving average.
    write_latency: Duration,
}

impl Routes {
    /// Sorts `replicas`, which are in ID order, into the order in which to try them.
    fn rank(
        &mut self,
        shard: u8,
        replicas: &mut [NodeId],
        preferred: Option<NodeId>,
        now: Instant,
    ) {
        self.suspected_until.retain(|_, until| now < *until);
        let first = self.first.get(&shard);
        replicas.sort_by_key(|core| {
            (
                self.suspected_until.contains_key(core),
                Some(*core) != preferred,
                Some(core) < first,
            )
        });
    }

    fn suspect(&mut self, core: NodeId, now: Instant) {
        self.suspected_until.insert(core, now + SUSPICION);
    }

    /// Without a usable leader, the replicas take turns, because any of them may be cut off.
    fn on_reply(&mut self, shard: u8, from: NodeId, leader: Option<NodeId>) {
        self.suspected_until.remove(&from);
        let leader = leader.filter(|leader| !self.suspected_until.contains_key(leader));
        let next = NodeId::new(from.get().wrapping_add(1));
        self.first.insert(shard, leader.unwrap_or(next));
    }
}

impl ShardClient {
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            ..Self::default()
        }
    }

    /// Commits `commands` exactly once, retrying until there is an outcome or a permanent refusal.
    /// Concurrent writes to a shard queue. `origin` is called when this one's turn has come.
    pub async fn write(
        &self,
        cores: &dyn LogCores,
        origin: impl FnOnce() -> Origin,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> Result<Vec<ShardReply>, LogError> {
        let sequencer = Arc::clone(self.sequencers.lock().entry(shard).or_default());
        let mut sequencer = sequencer.lock().await;
        let request = LogRequest::Propose {
            shard,
            request: sequencer.encode_next(origin(), commands),
            urgency,
        };
        let mut backoff = Backoff::default();
        loop {
            let started = Instant::now();
            let latency = self.routes.lock().write_latency;
            let hedge = (4 * latency).clamp(MIN_WRITE_HEDGE, MAX_WRITE_HEDGE);
            match self.call(cores, &request, Some(hedge), WRITE_TIMEOUT).await {
                Ok(LogResponse::Proposed { outcome }) => {
                    let sample = started.elapsed().min(MAX_WRITE_HEDGE);
                    self.routes.lock().write_latency = (7 * latency + sample) / 8;
                    match wire::decode_outcome::<ShardCommand>(&outcome) {
                        Ok(outcome) => return outcome.map_err(LogError::Rejected),
                        Err(error) => tracing::warn!(%error, "malformed write outcome; retrying"),
                    }
                }
                Err(error @ LogError::Refused(_)) => return Err(error),
                result => tracing::debug!(shard, ?result, "message log write failed; retrying"),
            }
            backoff.wait().await;
        }
    }

    /// Takes the response from the shard's subscription, if `read` continues the previous read.
    pub(super) async fn read(
        &self,
        cores: &dyn LogCores,
        read: LogRead,
    ) -> Result<TailMessages, LogError> {
        let request = LogRequest::Read(read);
        if read.from == LogRead::END {
            let response = self.call(cores, &request, Some(END_OFFSET_HEDGE), READ_TIMEOUT);
            return tail_messages(response.await?);
        }
        let served = match self.receive_pushed(read).await {
            Some(served) => served,
            None => {
                let subscribe = |core| cores.subscribe(core, &request, READ_TIMEOUT);
                self.try_replicas(cores, &request, Some(READ_HEDGE), subscribe)
                    .await?
            }
        };
        let is_continued = served.reply.is_continued_by(served.core);
        let mut messages = tail_messages(served.reply.response)?;
        if !is_continued {
            return Ok(messages);
        }
        let mut replies = served.pushed;
        let is_open = merge_arrived(&mut messages, &mut replies, served.core);
        if is_open {
            let from = messages.batch.next.max(read.from);
            let subscription = TailSubscription {
                core: served.core,
                next_read: LogRead { from, ..read },
                replies,
            };
            self.tails.lock().insert(read.shard, subscription);
        }
        Ok(messages)
    }

    /// Returns `None`, and ends the shard's subscription, unless that responds to `read` in time.
    async fn receive_pushed(&self, read: LogRead) -> Option<Served<PushedReplies>> {
        let subscription = self.tails.lock().remove(&read.shard)?;
        if subscription.next_read != read {
            return None;
        }
        let pushed = self.next_pushed(
            read.shard,
            subscription.core,
            subscription.replies,
            READ_HEDGE,
        );
        pushed.await.ok()
    }

    async fn next_pushed(
        &self,
        shard: u8,
        core: NodeId,
        mut replies: PushedReplies,
        timeout: Duration,
    ) -> Result<Served<PushedReplies>, LogError> {
        let timeout = self.timing.with_latency(timeout);
        let Ok(reply) = tokio::time::timeout(timeout, replies.next()).await else {
            self.routes.lock().suspect(core, Instant::now());
            return Err(LogError::unavailable("the core has fallen silent"));
        };
        Ok(Served {
            core,
            reply: self.accept_pushed(shard, core, reply)?,
            pushed: replies,
        })
    }

    /// Fails if the subscription has ended, or `reply` is a refusal.
    fn accept_pushed(
        &self,
        shard: u8,
        core: NodeId,
        reply: Option<LogReply>,
    ) -> Result<LogReply, LogError> {
        let closed = || LogError::unavailable("the stream to the core has closed");
        let reply = reply.ok_or_else(closed)?;
        self.routes.lock().on_reply(shard, core, reply.leader);
        if let LogResponse::Refused(refusal) = reply.response {
            return Err(refusal.into());
        }
        Ok(reply)
    }

    pub(super) async fn catch_up(
        &self,
        cores: &dyn LogCores,
        read: CatchUpRead,
    ) -> Result<CatchUpBatch, LogError> {
        let hedge = match read.depth {
            ReadDepth::Recent => RECENT_READ_HEDGE,
            ReadDepth::All => READ_HEDGE,
        };
        let request = LogRequest::CatchUp(read);
        let response = if needs_newest(&request) {
            self.call(cores, &request, Some(hedge), READ_TIMEOUT)
                .await?
        } else {
            self.read_in_own_zone(cores, &request).await?
        };
        match response {
            LogResponse::CaughtUp(batch) => Ok(batch),
            _ => Err(unexpected_response()),
        }
    }

    /// Makes one attempt, because a fetch changes what the shard's leader has assigned to the node.
    /// A poll returns all the assignments that have arrived, oldest first, and a report none.
    pub(super) async fn fetch_group(
        &self,
        cores: &dyn LogCores,
        request: GroupFetchRequest,
    ) -> Result<Vec<Assignment>, LogError> {
        if request.fetch.report.is_none() {
            return self.poll_group(cores, request).await;
        }
        let request = LogRequest::FetchGroup(request);
        self.call(cores, &request, None, GROUP_FETCH_TIMEOUT)
            .await?;
        Ok(Vec::new())
    }

    async fn poll_group(
        &self,
        cores: &dyn LogCores,
        poll: GroupFetchRequest,
    ) -> Result<Vec<Assignment>, LogError> {
        let shard = poll.fetch.shard;
        let consumer = (shard, poll.fetch.reactor);
        let session = poll.fetch.session;
        let served = match self.take_group_subscription(consumer, session) {
            Some(GroupSubscription { core, replies, .. }) => {
                self.next_pushed(shard, core, replies, GROUP_FETCH_TIMEOUT)
                    .await?
            }
            None => {
                let request = LogRequest::FetchGroup(poll);
                let subscribe = |core| cores.subscribe(core, &request, GROUP_FETCH_TIMEOUT);
                self.try_replicas(cores, &request, None, subscribe).await?
            }
        };
        let core = served.core;
        let mut reply = served.reply;
        let mut replies = served.pushed;
        let mut assignments = Vec::new();
        let mut bytes = 0;
        loop {
            // This node's own replica pushes nothing, and is simply asked again.
            let is_last = !reply.is_continued_by(core) || cores.local_node() == Some(core);
            let LogResponse::Assigned(assignment) = reply.response else {
                return Err(unexpected_response());
            };
            bytes += assignment.batch.bytes();
            assignments.push(assignment);
            if is_last {
                return Ok(assignments);
            }
            if bytes >= MAX_MERGED_BYTES {
                break;
            }
            let Some(arrived) = replies.next().now_or_never() else {
                break;
            };
            reply = self.accept_pushed(shard, core, arrived)?;
        }
        let subscription = GroupSubscription {
            core,
            session,
            replies,
        };
        self.keep_group_subscription(consumer, subscription);
        Ok(assignments)
    }

    fn take_group_subscription(
        &self,
        consumer: (u8, u8),
        session: u64,
    ) -> Option<GroupSubscription> {
        let mut consumers = self.consumers.lock();
        if consumers.get(&consumer)?.session != session {
            return None;
        }
        consumers.remove(&consumer)
    }

    /// The last poll of an ended fetch session may finish after the first poll of the next.
    fn keep_group_subscription(&self, consumer: (u8, u8), subscription: GroupSubscription) {
        let mut consumers = self.consumers.lock();
        let current = consumers.get(&consumer);
        if current.is_none_or(|current| current.session < subscription.session) {
            consumers.insert(consumer, subscription);
        }
    }

    pub(super) async fn request_objects(
        &self,
        cores: &dyn LogCores,
        shard: u8,
        request: ObjectRequest,
    ) -> Result<ObjectResponse, LogError> {
        let hedge = match request {
            ObjectRequest::Seek(..) | ObjectRequest::Stats(_) | ObjectRequest::Sizes(_) => {
                RECENT_READ_HEDGE
            }
            ObjectRequest::Read(_)
            | ObjectRequest::List(_)
            | ObjectRequest::ReadSink(..)
            | ObjectRequest::AwaitSinks(_)
            | ObjectRequest::CommitSinks(_)
            | ObjectRequest::ReadRewoundSink(..)
            | ObjectRequest::ReadNumberedSink(..)
            | ObjectRequest::CommitRewoundSinks(_)
            | ObjectRequest::Find(_)
            | ObjectRequest::Resolve(..)
            | ObjectRequest::StoreDeadLetters(..)
            | ObjectRequest::Removed(..) => READ_HEDGE,
        };
        let is_replay = matches!(&request, ObjectRequest::Read(read) if !read.waits);
        let request = LogRequest::Objects { shard, request };
        let response = if is_replay {
            self.read_in_own_zone(cores, &request).await?
        } else {
            self.call(cores, &request, Some(hedge), READ_TIMEOUT)
                .await?
        };
        match response {
            LogResponse::Objects(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    pub async fn size(&self, cores: &dyn LogCores, shard: u8) -> Result<ShardSize, LogError> {
        let request = LogRequest::Size { shard };
        let response = self.call(cores, &request, Some(END_OFFSET_HEDGE), READ_TIMEOUT);
        match response.await? {
            LogResponse::Size(size) => Ok(size),
            _ => Err(unexpected_response()),
        }
    }

    pub async fn survey(
        &self,
        cores: &dyn LogCores,
        query: SurveyQuery,
    ) -> Result<ShardSurvey, LogError> {
        let request = LogRequest::Survey(query);
        let response = self.call(cores, &request, Some(MEASURE_HEDGE), MEASURE_TIMEOUT);
        match response.await? {
            LogResponse::Survey(survey) => Ok(survey),
            _ => Err(unexpected_response()),
        }
    }

    pub async fn backlogs(
        &self,
        cores: &dyn LogCores,
        query: BacklogQuery,
    ) -> Result<ShardBacklogs, LogError> {
        let request = LogRequest::Backlogs(query);
        let response = self.call(cores, &request, Some(MEASURE_HEDGE), MEASURE_TIMEOUT);
        match response.await? {
            LogResponse::Backlogs(backlogs) => Ok(backlogs),
            _ => Err(unexpected_response()),
        }
    }

    /// Like `call`, but first tries a replica in this node's zone. One that fails or is overtaken
    /// loses that preference for a while.
    async fn read_in_own_zone(
        &self,
        cores: &dyn LogCores,
        request: &LogRequest,
    ) -> Result<LogResponse, LogError> {
        let shard = request.shard();
        let anywhere = || self.call(cores, request, Some(READ_HEDGE), READ_TIMEOUT);
        let Some(near) = self.replica_in_own_zone(cores, shard) else {
            return anywhere().await;
        };
        let call = |core| {
            cores
                .call(core, request, READ_TIMEOUT)
                .map_ok(|reply| (reply, ()))
        };
        let served = self.try_from(Some(near), cores, request, Some(READ_HEDGE), call);
        let Served { core, reply, .. } = served.await?;
        // A core that names no leader may be cut off.
        if core != near || reply.leader.is_none() {
            let until = Instant::now() + SUSPICION;
            self.routes
                .lock()
                .avoided_until
                .insert((shard, near), until);
        }
        // Only the leader knows where a stream ends.
        if reply.leader != Some(core) && reaches_end_of_stream(&reply.response) {
            return anywhere().await;
        }
        Ok(reply.response)
    }

    fn replica_in_own_zone(&self, cores: &dyn LogCores, shard: u8) -> Option<NodeId> {
        let mut replicas = cores.replicas(shard);
        replicas.retain(|core| cores.is_in_own_zone(*core));
        let now = Instant::now();
        let mut routes = self.routes.lock();
        routes.avoided_until.retain(|_, until| now < *until);
        replicas.retain(|core| !routes.avoided_until.contains_key(&(shard, *core)));
        routes.rank(shard, &mut replicas, cores.local_node(), now);
        replicas.first().copied()
    }

    async fn call(
        &self,
        cores: &dyn LogCores,
        request: &LogRequest,
        hedge: Option<Duration>,
        timeout: Duration,
    ) -> Result<LogResponse, LogError> {
        let call = |core| {
            cores
                .call(core, request, timeout)
                .map_ok(|reply| (reply, ()))
        };
        let served = self.try_replicas(cores, request, hedge, call).await?;
        Ok(served.reply.response)
    }

    /// Tries the replicas in turn, or only the first if `hedge` is `None`.
    async fn try_replicas<T: Send, F: Future<Output = Result<(LogReply, T), LogError>> + Send>(
        &self,
        cores: &dyn LogCores,
        request: &LogRequest,
        hedge: Option<Duration>,
        attempt: impl Fn(NodeId) -> F,
    ) -> Result<Served<T>, LogError> {
        let local = cores.local_node().filter(|_| !needs_newest(request));
        self.try_from(local, cores, request, hedge, attempt).await
    }

    /// Starts with `preferred`, unless that core is suspected.
    ///
    /// A failed core holds a request until its timeout. Meanwhile the others can elect a leader, or
    /// the view can name new replicas, so they are asked again while a first attempt is pending.
    async fn try_from<T: Send, F: Future<Output = Result<(LogReply, T), LogError>> + Send>(
        &self,
        preferred: Option<NodeId>,
        cores: &dyn LogCores,
        request: &LogRequest,
        hedge: Option<Duration>,
        attempt: impl Fn(NodeId) -> F,
    ) -> Result<Served<T>, LogError> {
        let shard = request.shard();
        let hedge = hedge.map(|hedge| self.timing.with_latency(hedge));
        let ranked_replicas = || {
            let mut replicas = cores.replicas(shard);
            let mut routes = self.routes.lock();
            routes.rank(shard, &mut replicas, preferred, Instant::now());
            replicas
        };
        let mut in_first_attempt = ranked_replicas();
        in_first_attempt.truncate(if hedge.is_some() { usize::MAX } else { 1 });
        let mut untried = in_first_attempt.clone().into_iter();
        let mut awaited = Vec::new();
        let mut attempts = FutureSet::default();
        let mut refusal = None;
        while !in_first_attempt.is_empty() {
            if let Some(core) = untried.next() {
                awaited.push(core);
                attempts.push(attempt(core).map(move |result| (core, result)));
            }
            let finished = match hedge {
                Some(delay) => tokio::time::timeout(delay, attempts.next()).await,
                None => Ok(attempts.next().await),
            };
            let Ok(finished) = finished else {
                if untried.len() == 0 {
                    let mut idle = ranked_replicas();
                    idle.retain(|core| !awaited.contains(core));
                    untried = idle.into_iter();
                }
                continue;
            };
            let Some((core, result)) = finished else {
                break;
            };
            let mut routes = self.routes.lock();
            let now = Instant::now();
            match result {
                Ok((
                    LogReply {
                        leader,
                        response: LogResponse::Refused(refused),
                    },
                    _,
                )) => {
                    routes.on_reply(shard, core, leader);
                    let refused = LogError::from(refused);
                    if matches!(refused, LogError::Refused(_)) {
                        return Err(refused);
                    }
                    refusal = Some(refused);
                }
                Ok((reply, pushed)) => {
                    if !may_read_disk(request) {
                        for overtaken in awaited.iter().take_while(|earlier| **earlier != core) {
                            routes.suspect(*overtaken, now);
                        }
                    }
                    routes.on_reply(shard, core, reply.leader);
                    return Ok(Served {
                        core,
                        reply,
                        pushed,
                    });
                }
                Err(error) => {
                    routes.suspect(core, now);
                    refusal = Some(error);
                }
            }
            awaited.retain(|other| *other != core);
            in_first_attempt.retain(|other| *other != core);
        }
        Err(refusal.unwrap_or_else(|| LogError::unavailable("no core stores the shard yet")))
    }
}

/// Adds the replies that have already arrived to `messages`. A read takes a turn of every reactor,
/// so a busy node would never catch up with one small reply per read. Returns whether the
/// subscription to `leader` is still of use.
fn merge_arrived(messages: &mut TailMessages, replies: &mut PushedReplies, leader: NodeId) -> bool {
    while messages.batch.bytes() < MAX_MERGED_BYTES
        && let Some(arrived) = replies.next().now_or_never()
    {
        let Some(reply) = arrived.filter(|reply| reply.is_continued_by(leader)) else {
            return false;
        };
        let LogResponse::Messages(following) = reply.response else {
            return false;
        };
        messages.batch.append(following.batch);
        messages.may_lack_addressed |= following.may_lack_addressed;
    }
    true
}

/// Whether the response must include the newest messages. Followers learn late that those are
/// committed.
fn needs_newest(request: &LogRequest) -> bool {
    match request {
        LogRequest::Read(_)
        | LogRequest::FetchGroup(_)
        | LogRequest::Backlogs(_)
        | LogRequest::Objects { .. } => true,
        LogRequest::CatchUp(read) => read.depth == ReadDepth::Recent,
        _ => false,
    }
}

fn reaches_end_of_stream(response: &LogResponse) -> bool {
    let LogResponse::Objects(ObjectResponse::Read(batch)) = response else {
        return false;
    };
    batch.parts.iter().any(|part| part.is_at_end)
}

/// Such a request can be slow on a core that is well.
const fn may_read_disk(request: &LogRequest) -> bool {
    match request {
        LogRequest::Objects {
            request: ObjectRequest::Read(read),
            ..
        } => !read.waits,
        LogRequest::CatchUp(_) | LogRequest::Objects { .. } => true,
        _ => false,
    }
}

fn tail_messages(response: LogResponse) -> Result<TailMessages, LogError> {
    match response {
        LogResponse::Messages(messages) => Ok(messages),
        _ => Err(unexpected_response()),
    }
}

fn unexpected_response() -> LogError {
    LogError::unavailable("unexpected response from the core")
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Offset, Revision, Timestamp};
    use quorate_model::message_log::MessageBatch;
    use quorate_model::protocol::feed::FeedRefusal;

    use super::*;

    /// Each pushed reply advances the tail by one offset.
    const PUSH_INTERVAL: Duration = Duration::from_millis(10);

    /// Three replicas that all name the same leader, and of which one may be silent.
    #[derive(Default)]
    struct Cores {
        leader: Option<u64>,
        silent: Option<u64>,
        local: Option<u64>,
        in_own_zone: Option<u64>,
        /// The number of replies that a core pushes before it falls silent. `None` closes the stream.
        pushes: Option<u32>,
        called: Mutex<Vec<u64>>,
    }

    impl LogCores for Cores {
        fn replicas(&self, _: u8) -> Vec<NodeId> {
            [1, 2, 3].map(NodeId::new).into()
        }

        fn is_in_own_zone(&self, core: NodeId) -> bool {
            self.in_own_zone == Some(core.get())
        }

        fn local_node(&self) -> Option<NodeId> {
            self.local.map(NodeId::new)
        }

        fn call<'a>(
            &'a self,
            to: NodeId,
            _: &'a LogRequest,
            _: Duration,
        ) -> BoxFuture<'a, Result<LogReply, LogError>> {
            self.called.lock().push(to.get());
            let reply = LogReply {
                leader: self.leader.map(NodeId::new),
                response: LogResponse::Messages(TailMessages::default()),
            };
            if self.silent == Some(to.get()) {
                Box::pin(std::future::pending())
            } else {
                Box::pin(std::future::ready(Ok(reply)))
            }
        }

        fn subscribe<'a>(
            &'a self,
            to: NodeId,
            request: &'a LogRequest,
            timeout: Duration,
        ) -> BoxFuture<'a, Result<(LogReply, PushedReplies), LogError>> {
            Box::pin(async move {
                let reply = self.call(to, request, timeout).await?;
                let pushed = match self.pushes {
                    Some(count) => {
                        let leader = reply.leader;
                        let started = Instant::now();
                        let push = move |number: u32| async move {
                            tokio::time::sleep_until(started + PUSH_INTERVAL * number).await;
                            let batch = MessageBatch::empty(Offset::new(number.into()));
                            let response = LogResponse::Messages(batch.into());
                            LogReply { leader, response }
                        };
                        let replies = futures::stream::iter(1..=count).then(push);
                        replies.chain(futures::stream::pending()).boxed()
                    }
                    None => futures::stream::empty().boxed(),
                };
                Ok((reply, pushed))
            })
        }
    }

    /// Core 1 has failed. Core 2 takes its place at `serves_from`.
    struct Succession {
        serves_from: Instant,
        /// Otherwise it is no replica before then.
        refuses_first: bool,
    }

    impl LogCores for Succession {
        fn replicas(&self, _: u8) -> Vec<NodeId> {
            let has_successor = self.refuses_first || Instant::now() >= self.serves_from;
            let last = if has_successor { 2 } else { 1 };
            (1..=last).map(NodeId::new).collect()
        }

        fn is_in_own_zone(&self, _: NodeId) -> bool {
            false
        }

        fn local_node(&self) -> Option<NodeId> {
            None
        }

        fn call<'a>(
            &'a self,
            to: NodeId,
            _: &'a LogRequest,
            timeout: Duration,
        ) -> BoxFuture<'a, Result<LogReply, LogError>> {
            Box::pin(async move {
                if to == NodeId::new(1) {
                    tokio::time::sleep(timeout).await;
                    return Err(LogError::unavailable("timed out"));
                }
                let response = if Instant::now() >= self.serves_from {
                    LogResponse::Objects(ObjectResponse::Stats(Vec::new()))
                } else {
                    LogResponse::Refused(FeedRefusal::unavailable("no leader"))
                };
                let leader = None;
                Ok(LogReply { leader, response })
            })
        }

        fn subscribe<'a>(
            &'a self,
            _: NodeId,
            _: &'a LogRequest,
            _: Duration,
        ) -> BoxFuture<'a, Result<(LogReply, PushedReplies), LogError>> {
            unreachable!("this test makes only calls")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_does_not_wait_for_a_failed_core_once_another_can_serve() {
        for refuses_first in [false, true] {
            let serves_from = Instant::now() + READ_TIMEOUT / 2;
            let cores = Succession {
                serves_from,
                refuses_first,
            };
            let client = ShardClient::default();
            let request = ObjectRequest::Stats(Vec::new());
            client.request_objects(&cores, 0, request).await.unwrap();
            assert!(serves_from.elapsed() <= 2 * RECENT_READ_HEDGE);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_fails_if_no_core_can_serve() {
        let started = Instant::now();
        let cores = Succession {
            serves_from: started + 10 * READ_TIMEOUT,
            refuses_first: true,
        };
        let client = ShardClient::default();
        let request = ObjectRequest::Stats(Vec::new());
        assert!(client.request_objects(&cores, 0, request).await.is_err());
        assert_eq!(started.elapsed(), READ_TIMEOUT);
    }

    /// Reads four times and returns the cores that were called.
    async fn calls(leader: Option<u64>, silent: Option<u64>) -> Vec<u64> {
        let client = ShardClient::default();
        let cores = Cores {
            leader,
            silent,
            ..Cores::default()
        };
        for _ in 0..4 {
            let read = LogRead {
                shard: 0,
                from: Offset::default(),
                min_revision: Revision::default(),
            };
            client.read(&cores, read).await.unwrap();
        }
        cores.called.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_follow_the_leader() {
        assert_eq!(calls(Some(3), None).await, [1, 3, 3, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_stay_in_their_zone_while_its_replica_responds() {
        for (silent, expected) in [(None, &[2, 2, 2][..]), (Some(2), &[2, 1, 3, 3])] {
            let client = ShardClient::default();
            let cores = Cores {
                leader: Some(3),
                in_own_zone: Some(2),
                silent,
                ..Cores::default()
            };
            let request = LogRequest::Objects {
                shard: 0,
                request: ObjectRequest::Stats(Vec::new()),
            };
            for _ in 0..3 {
                client.read_in_own_zone(&cores, &request).await.unwrap();
            }
            assert_eq!(cores.called.into_inner(), expected);
        }
    }

    /// `session list` would otherwise miss the messages that have just been acknowledged.
    #[tokio::test(start_paused = true)]
    async fn follower_asks_the_leader_for_backlogs_but_itself_for_the_size() {
        let client = ShardClient::default();
        let cores = Cores {
            leader: Some(3),
            local: Some(2),
            ..Cores::default()
        };
        let query = BacklogQuery {
            shard: 0,
            min_revision: Revision::default(),
            until: Timestamp::NEVER,
            readers: Vec::new(),
            max_spans: 1,
        };
        for request in [LogRequest::Size { shard: 0 }, LogRequest::Backlogs(query)] {
            let response = client.call(&cores, &request, None, READ_TIMEOUT);
            response.await.unwrap();
        }
        assert_eq!(cores.called.into_inner(), [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn leader_pushes_until_a_new_session_needs_its_routes_or_it_falls_silent() {
        let client = ShardClient::default();
        let cores = Cores {
            leader: Some(1),
            pushes: Some(2),
            ..Cores::default()
        };
        let mut calls = Vec::new();
        let mut from = Offset::default();
        for min_revision in [0, 0, 0, 5, 5, 5, 5] {
            let read = LogRead {
                shard: 0,
                from,
                min_revision: Revision::new(min_revision),
            };
            let messages = client.read(&cores, read).await.unwrap();
            from = from.max(messages.batch.next);
            calls.push(cores.called.lock().pop());
        }
        assert_eq!(calls, [Some(1), None, None, Some(1), None, None, Some(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_node_takes_all_pushed_replies_in_one_read() {
        let client = ShardClient::default();
        let cores = Cores {
            leader: Some(1),
            pushes: Some(50),
            ..Cores::default()
        };
        let read = LogRead {
            shard: 0,
            from: Offset::default(),
            min_revision: Revision::default(),
        };
        client.read(&cores, read).await.unwrap();
        tokio::time::sleep(20 * PUSH_INTERVAL).await;
        let messages = client.read(&cores, read).await.unwrap();
        assert_eq!(messages.batch.next, Offset::new(20));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_leader_is_bypassed_and_then_avoided() {
        assert_eq!(calls(Some(1), Some(1)).await, [1, 2, 3, 2, 3]);
    }

    /// A node's first client waits for this read, before any request has shown which
    /// cores respond.
    #[tokio::test(start_paused = true)]
    async fn end_offset_is_read_past_a_stopped_core_without_waiting_out_a_long_poll() {
        let cores = Cores {
            silent: Some(1),
            ..Cores::default()
        };
        let read = LogRead {
            shard: 0,
            from: LogRead::END,
            min_revision: Revision::default(),
        };
        let started = Instant::now();
        ShardClient::default().read(&cores, read).await.unwrap();
        assert_eq!(started.elapsed(), END_OFFSET_HEDGE);
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_take_turns_without_a_leader() {
        assert_eq!(calls(None, None).await, [1, 2, 3, 1]);
    }
}
