//! Serves appends, reads and group fetches for the shards on this core, and sends the core's own
//! requests to whichever core stores their shard.
//!
//! A *tail read* waits for new messages on behalf of a whole node. A *catch-up read* returns
//! the older messages of specific sessions. Both select messages by the subscriptions in this core's
//! copy of the cluster state.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use quorate_model::ids::{NodeId, ObjectId, Offset, Origin, Revision, Timestamp};
use quorate_model::message_log::objects::{ObjectCommand, ObjectRequest, PendingAction};
use quorate_model::message_log::{
    BacklogQuery, CatchUpRead, GroupFetchRequest, LogRead, LogReply, LogRequest, LogResponse,
    MessageBatch, ShardBacklogs, ShardCommand, ShardReply, ShardSize, ShardSurvey, SurveyQuery,
    TailMessages, Urgency,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{OwnersSnapshot, SessionsSnapshot};
use quorate_transport::{
    KnownPeer, LogCores, LogError, LogFuture, LogRole, PushedReplies, Service, ShardClient,
    replicas_in, subscribe_to_log,
};

use crate::health::Health;
use crate::message_log::index::{IndexError, IndexSnapshot, Period, Subscriptions};
use crate::message_log::objects;
use crate::message_log::retention::{backpressure, budget};
use crate::message_log::shards::Shards;
use crate::message_log::shared::fetch;
use crate::message_log::survey::Survey;
use crate::message_log::tail::{self, MAX_WAIT};
use crate::message_log::{Shard, authorization, backlog, catch_up};
use crate::peers::client::Peers;
use crate::state::members::is_live;

/// A catch-up read skips its remaining sessions once it has this many filters.
const MAX_CATCH_UP_FILTERS: usize = 16_384;
/// How often a query is tried on a new copy of the index, if a compaction overtakes it.
const INDEX_ATTEMPTS: usize = 3;

pub(crate) struct LogServer {
    pub(crate) peers: Peers,
    pub(crate) shards: Arc<Shards>,
    health: Arc<Health>,
    /// Sends this core's own requests, which may be for shards that it does not store.
    client: ShardClient,
}

impl LogServer {
    pub(crate) fn new(peers: Peers, shards: Arc<Shards>, health: Arc<Health>) -> Self {
        Self {
            client: ShardClient::new(peers.core().config().timing),
            peers,
            shards,
            health,
        }
    }

    pub(crate) async fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let reply = match LogRequest::decode(request) {
            Ok(request) => self.reply(Some(from), &request).await,
            Err(error) => LogReply {
                leader: None,
                response: LogResponse::Refused(FeedRefusal::malformed(error)),
            },
        };
        reply.encode().into()
    }

    /// `from` is `None` for this core's own requests.
    pub(super) async fn reply(&self, from: Option<&KnownPeer>, request: &LogRequest) -> LogReply {
        let response = match request {
            LogRequest::Propose {
                shard,
                request,
                urgency,
            } => self.propose(from, *shard, request, *urgency).await,
            LogRequest::Read(read) => self.serve_read(from, read).await,
            LogRequest::FetchGroup(request) => self.serve_fetch(from, request).await,
            LogRequest::CatchUp(read) => self.serve_catch_up(from, read).await,
            LogRequest::Objects { shard, request } => {
                self.serve_objects(from, *shard, request).await
            }
            LogRequest::Size { shard } => self.serve_size(from, *shard),
            LogRequest::Survey(query) => self.serve_survey(from, *query).await,
            LogRequest::Backlogs(query) => self.serve_backlogs(from, query).await,
        };
        LogReply {
            leader: self.leader_hint(request.shard()),
            response: response.unwrap_or_else(LogResponse::Refused),
        }
    }

    /// `None` sends the caller to another core, in case this one is behind or cut off.
    fn leader_hint(&self, shard: u8) -> Option<NodeId> {
        let shard = self.shards.get(shard)?;
        let group = shard.replica.group();
        let silence = group.since_quorum_ack();
        let is_out_of_touch = self.health.is_lagging()
            || self.health.may_be_cut_off()
            || silence.is_some_and(|silence| silence > group.config.leader_lease());
        group.leader().filter(|_| !is_out_of_touch)
    }

    /// A learner may be far behind, and a removed replica receives no more entries.
    fn shard(&self, number: u8) -> Result<Shard, FeedRefusal> {
        let shard = self
            .shards
            .get(number)
            .filter(|shard| shard.replica.group().is_voter());
        shard.ok_or_else(|| FeedRefusal::Unavailable {
            detail: format!("this core does not serve message log shard {number}"),
        })
    }

    /// Relays a write request to the shard's leader. Retries are deduplicated and get the original
    /// outcome.
    async fn propose(
        &self,
        from: Option<&KnownPeer>,
        shard: u8,
        bytes: &[u8],
        urgency: Urgency,
    ) -> Result<LogResponse, FeedRefusal> {
        let request =
            wire::decode_request::<ShardCommand>(bytes).map_err(FeedRefusal::malformed)?;
        if from.is_some_and(|from| request.origin != from.origin()) {
            let detail = String::from("a node may write only under its own ID");
            return Err(FeedRefusal::NotAllowed { detail });
        }
        if from.is_some_and(|from| !from.roles.is_core()) {
            authorization::check_write(self.peers.core(), shard, &request.commands).await?;
        }
        self.check_live(from)?;
        let shard = self.shard(shard)?;
        // The leader's own appends have already waited, in `write`.
        let has_waited = from.is_none() && shard.replica.leader_term().is_some();
        if !has_waited && self.must_wait(&shard, &request.commands) {
            return Err(FeedRefusal::unavailable("the shard is reclaiming space"));
        }
        let outcome = shard.replica.relay(request, bytes, urgency).await?;
        Ok(LogResponse::Proposed { outcome })
    }

    fn must_wait(&self, shard: &Shard, commands: &[ShardCommand]) -> bool {
        backpressure::must_wait(self.peers.core(), &self.shards, shard, commands)
    }

    /// Checks that the caller's incarnation is up. Being connected does not prove that, because a
    /// certificate can outlive its membership. A node that is down has no routes, so its reads
    /// would silently skip messages.
    fn check_live(&self, from: Option<&KnownPeer>) -> Result<(), FeedRefusal> {
        let core = self.peers.core();
        if from.is_none_or(|from| core.read_local(|state| is_live(state, from.origin()))) {
            Ok(())
        } else {
            Err(FeedRefusal::unavailable(
                "this incarnation of the node is not up in this core's view",
            ))
        }
    }

    async fn serve_read(
        &self,
        from: Option<&KnownPeer>,
        read: &LogRead,
    ) -> Result<LogResponse, FeedRefusal> {
        self.check_live(from)?;
        let shard = self.shard(read.shard)?;
        let core = self.peers.core();
        let node = from.map_or(core.node(), |from| from.node);
        let batch = tail::read(&shard, core, node, read).await?;
        // If the node was marked down during the read, its routes were gone and messages may have
        // been skipped.
        self.check_live(from)?;
        Ok(LogResponse::Messages(TailMessages {
            batch,
            may_lack_addressed: shard.may_lack_addressed_from(node, read.from),
        }))
    }

    /// Serves a shared-subscription fetch. Only cores may forward one on behalf of another node.
    async fn serve_fetch(
        &self,
        from: Option<&KnownPeer>,
        request: &GroupFetchRequest,
    ) -> Result<LogResponse, FeedRefusal> {
        let is_forwarded = from.is_some_and(|from| request.origin != from.origin());
        let is_allowed = |from: &KnownPeer| {
            self.peers.core().read_local(|state| {
                let sender = state.view().member(from.node);
                let is_core = sender.is_some_and(|member| member.roles.is_core());
                is_live(state, request.origin) && (is_core || !is_forwarded)
            })
        };
        if !from.is_none_or(is_allowed) {
            let detail = String::from("the requesting incarnation is not up in this core's view");
            return Err(FeedRefusal::Unavailable { detail });
        }
        let shard = self.shard(request.fetch.shard)?;
        fetch::serve(&self.peers, &shard, request.clone(), is_forwarded).await
    }

    async fn serve_catch_up(
        &self,
        from: Option<&KnownPeer>,
        read: &CatchUpRead,
    ) -> Result<LogResponse, FeedRefusal> {
        if read.sessions.len() > CatchUpRead::MAX_SESSIONS {
            return Err(FeedRefusal::malformed(
                "too many sessions in a catch-up read",
            ));
        }
        self.check_live(from)?;
        let shard = self.shard(read.shard)?;
        let mut applied = shard.replica.watch_applied();
        let has_end =
            async { while shard.end_offset() < read.min_end && applied.changed().await.is_ok() {} };
        let has_end = tokio::time::timeout(MAX_WAIT, has_end).await;
        has_end.map_err(|_| lagging())?;
        let node = from.map_or(self.peers.core().node(), |from| from.node);
        let requested = Arc::new(read.clone());
        let reader = shard.clone();
        let query = move |index: &IndexSnapshot, state: &StateCopy| {
            let readers = state.catch_up_readers(node, &requested);
            if readers.iter().all(|reader| reader.subscriptions.is_none()) {
                return Ok(None);
            }
            catch_up::read(&reader, index, &readers, requested.depth).map(Some)
        };
        let batch = self.query(&shard, read.min_revision, query).await?;
        let batch = batch.ok_or_else(|| FeedRefusal::NotAllowed {
            detail: String::from("the node owns none of the requested sessions"),
        })?;
        Ok(LogResponse::CaughtUp(batch))
    }

    async fn serve_objects(
        &self,
        from: Option<&KnownPeer>,
        shard: u8,
        request: &ObjectRequest,
    ) -> Result<LogResponse, FeedRefusal> {
        self.check_live(from)?;
        let core = self.peers.core();
        let catalog = core.read_local(|state| state.view().catalog_of(shard));
        let is_served = catalog.is_some_and(|catalog| {
            // A partition that this core does not know is deleted, or newer than its view.
            let mut ids = request.partitions().into_iter();
            ids.all(|id| catalog.contains(id) || !catalog.whole().contains(id))
        });
        if !is_served {
            return Err(FeedRefusal::unavailable("this is not the object's shard"));
        }
        let shard = self.shard(shard)?;
        let mut request = Cow::Borrowed(request);
        if let Some(replicant) = from.filter(|from| !from.roles.is_core()) {
            authorization::restrict_request(core, replicant.node, &mut request).await?;
        }
        let request = &*request;
        let response = objects::read::serve(self, &shard, request).await?;
        Ok(LogResponse::Objects(response))
    }

    fn serve_size(&self, from: Option<&KnownPeer>, shard: u8) -> Result<LogResponse, FeedRefusal> {
        check_is_core(from)?;
        Ok(LogResponse::Size(self.shard(shard)?.size()))
    }

    async fn serve_survey(
        &self,
        from: Option<&KnownPeer>,
        request: SurveyQuery,
    ) -> Result<LogResponse, FeedRefusal> {
        check_is_core(from)?;
        let shard = self.shard(request.shard)?;
        let period = self.period(request.until);
        let permit = Arc::new(Arc::clone(&shard.surveys).acquire_owned().await);
        let query = move |index: &IndexSnapshot, state: &StateCopy| {
            // The survey goes on if the caller stops waiting.
            let _permit = &permit;
            let survey = Survey::run(index, &state.sessions, request.shard, period)?;
            Ok(survey.report(|consumer, usage| {
                let exceeds =
                    |limit| usage.size.exceeds(limit) && state.sessions.is_offline(consumer);
                request.offline_above.is_none_or(exceeds)
            }))
        };
        let survey = self.query(&shard, request.min_revision, query).await?;
        Ok(LogResponse::Survey(survey))
    }

    async fn serve_backlogs(
        &self,
        from: Option<&KnownPeer>,
        request: &BacklogQuery,
    ) -> Result<LogResponse, FeedRefusal> {
        check_is_core(from)?;
        let shard = self.shard(request.shard)?;
        let period = self.period(request.until);
        let requested = Arc::new(request.clone());
        let permit = Arc::new(Arc::clone(&shard.measurements).acquire_owned().await);
        let query = move |index: &IndexSnapshot, state: &StateCopy| {
            let _permit = &permit;
            let subscriptions =
                |reader| state.sessions.positions(reader, requested.shard).collect();
            let readers: Vec<Subscriptions> = requested.readers.iter().map(subscriptions).collect();
            backlog::measure(index, &readers, period, requested.max_spans as usize)
        };
        let readers = self.query(&shard, request.min_revision, query).await?;
        Ok(LogResponse::Backlogs(ShardBacklogs { readers }))
    }

    fn period(&self, until: Timestamp) -> Period {
        let core = self.peers.core();
        let now = core.entry_time();
        let expiry = core.read_local(|state| budget::expiry(core.config(), state.view(), now));
        Period { expiry, until }
    }

    /// Runs `query` on a thread of its own. Its copy of the cluster state is of `min_revision` or
    /// later, and has every subscription that precedes a message in its copy of the index.
    async fn query<T: Send + 'static>(
        &self,
        shard: &Shard,
        min_revision: Revision,
        query: impl Fn(&IndexSnapshot, &StateCopy) -> Result<T, IndexError> + Clone + Send + 'static,
    ) -> Result<T, FeedRefusal> {
        let core = self.peers.core();
        for _ in 0..INDEX_ATTEMPTS {
            let index = shard.index().map_err(FeedRefusal::unavailable)?;
            let revision = min_revision.max(index.max_revision());
            let caught_up = core
                .replica()
                .wait_applied(revision.get().saturating_add(1));
            if tokio::time::timeout(MAX_WAIT, caught_up).await != Ok(true) {
                return Err(lagging());
            }
            let state = core.read_complete(|state| StateCopy {
                sessions: state.sessions_snapshot(),
                owners: state.owners_snapshot(),
            });
            let state = state.map_err(|_| lagging())?.value;
            let query = query.clone();
            match shard.offload(move || query(&index, &state)).await {
                Err(IndexError::Outdated) => {}
                result => return result.map_err(FeedRefusal::unavailable),
            }
        }
        Err(FeedRefusal::unavailable(IndexError::Outdated))
    }
}

/// What a query needs of the cluster state.
struct StateCopy {
    sessions: SessionsSnapshot,
    owners: OwnersSnapshot,
}

impl StateCopy {
    /// A node is served only the sessions that it owns.
    fn catch_up_readers(&self, node: NodeId, read: &CatchUpRead) -> Vec<catch_up::Reader> {
        let mut filter_count = 0;
        let mut readers = Vec::with_capacity(read.sessions.len());
        for &(ref client, next) in &read.sessions {
            let is_owned = self.owners.node_of(client) == Some(node);
            let subscriptions = (is_owned && filter_count < MAX_CATCH_UP_FILTERS).then(|| {
                let session = ReaderId::Session(client.clone());
                catch_up::subscriptions_from(&self.sessions, &session, read.shard, next)
            });
            filter_count += subscriptions.as_ref().map_or(0, Subscriptions::len);
            readers.push(catch_up::Reader {
                max_kib: read.max_session_kib,
                next,
                subscriptions,
            });
        }
        readers
    }
}

fn check_is_core(from: Option<&KnownPeer>) -> Result<(), FeedRefusal> {
    if from.is_none_or(|from| from.roles.is_core()) {
        return Ok(());
    }
    let detail = String::from("only cores may measure backlogs");
    Err(FeedRefusal::NotAllowed { detail })
}

fn lagging() -> FeedRefusal {
    FeedRefusal::unavailable("this core lags behind the caller")
}

/// This core's own requests.
impl LogServer {
    /// Commits the commands exactly once. Retries until the node stops.
    pub(crate) async fn write(
        &self,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> Result<Vec<ShardReply>, LogError> {
        let group = self.peers.core().replica().group();
        let write = async {
            // `ShardClient::write` holds a per-shard lock, which the leader's garbage collector
            // also needs. An append that waited for space while holding it would deadlock.
            let must_wait = |shard: Shard| {
                shard.replica.leader_term().is_some() && self.must_wait(&shard, &commands)
            };
            while self.shard(shard).is_ok_and(must_wait) {
                tokio::time::sleep(backpressure::RECHECK_INTERVAL).await;
            }
            let origin = || group.origin();
            self.client
                .write(self, origin, shard, commands, urgency)
                .await
        };
        let result = group.stop.run_until_cancelled(write).await;
        result.unwrap_or(Err(LogError::NotInCluster))
    }

    /// Returns the number of messages that `action` has applied to.
    pub(crate) async fn resolve_pending(
        &self,
        object: ObjectId,
        action: PendingAction,
        mut range: Range<Offset>,
    ) -> Result<u64, LogError> {
        let core = self.peers.core();
        let shard = core.read_local(|state| state.view().shard_of_object(object));
        let shard = shard.ok_or(LogError::NotInCluster)?;
        let mut total = 0;
        while !range.is_empty() {
            let command = Box::new(ObjectCommand::Resolve(action, range.clone()));
            let commands = vec![ShardCommand::Object(object, command)];
            let replies = self.write(shard, commands, Urgency::Immediate).await?;
            let [ShardReply::Resolved { count, next }] = replies[..] else {
                break;
            };
            total += u64::from(count);
            range.start = next;
        }
        Ok(total)
    }

    pub(crate) async fn size(&self, shard: u8) -> Result<ShardSize, LogError> {
        self.client.size(self, shard).await
    }

    pub(crate) async fn survey(&self, query: SurveyQuery) -> Result<ShardSurvey, LogError> {
        self.client.survey(self, query).await
    }

    pub(crate) async fn backlogs(&self, query: BacklogQuery) -> Result<ShardBacklogs, LogError> {
        self.client.backlogs(self, query).await
    }

    /// Reads this core's replica, regardless of topic.
    pub(crate) async fn read_unfiltered(
        &self,
        shard: u8,
        from: Offset,
    ) -> Result<MessageBatch, LogError> {
        let shard = self.shard(shard)?;
        Ok(tail::read_all(&shard, self.peers.core(), from).await?)
    }
}

impl LogRole for LogServer {
    fn client(&self) -> &ShardClient {
        &self.client
    }

    fn origin(&self) -> Origin {
        self.peers.core().replica().group().origin()
    }

    fn shard_for(&self, request: &ObjectRequest) -> Option<u8> {
        let core = self.peers.core();
        core.read_local(|state| request.shard_in(state.view()))
    }

    /// A core may read whenever it is a member.
    fn check_registered(&self) -> Result<(), LogError> {
        Ok(())
    }

    fn commit(
        self: Arc<Self>,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
    ) -> LogFuture<Vec<ShardReply>> {
        Box::pin(async move { self.write(shard, commands, urgency).await })
    }
}

impl LogCores for LogServer {
    fn replicas(&self, shard: u8) -> Vec<NodeId> {
        self.peers
            .core()
            .read_local(|state| replicas_in(state.view(), shard))
    }

    fn is_in_own_zone(&self, other: NodeId) -> bool {
        let core = self.peers.core();
        core.read_local(|state| state.view().share_zone(core.node(), other))
    }

    fn local_node(&self) -> Option<NodeId> {
        Some(self.peers.core().node())
    }

    fn call<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<LogReply, LogError>> {
        Box::pin(async move {
            if to == self.peers.core().node() {
                return Ok(self.reply(None, request).await);
            }
            let call =
                self.peers
                    .transport()
                    .call(to, Service::Log, request.encode().into(), timeout);
            let reply = call.await.map_err(LogError::unavailable)?;
            LogReply::decode(&reply).map_err(LogError::unavailable)
        })
    }

    /// This core's own replica is simply asked again.
    fn subscribe<'a>(
        &'a self,
        to: NodeId,
        request: &'a LogRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(LogReply, PushedReplies), LogError>> {
        Box::pin(async move {
            match self.peers.transport().get() {
                Some(transport) if to != self.peers.core().node() => {
                    subscribe_to_log(transport, to, request, timeout).await
                }
                _ => {
                    let reply = self.call(to, request, timeout).await?;
                    Ok((reply, futures::stream::empty().boxed()))
                }
            }
        })
    }
}
