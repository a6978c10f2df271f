//! Drives the `dispatcher` on the leader of a shard: serves the consumers' reports and polls, scans
//! new messages and commits the groups' cursors. Other cores forward requests to the leader.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_model::ids::{NodeId, ObjectId, Offset, Origin, Revision, TenantId, Timestamp};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{
    Assignment, GroupFetchRequest, LogReply, LogRequest, LogResponse,
};
use quorate_model::object::{DeliveryPolicy, HeldPublishers};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::command::Command;
use quorate_model::state::{GroupCursor, ReadPosition};
use quorate_model::topic::filter::TopicFilter;
use quorate_raft_store::StoreError;
use quorate_transport::Service;
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::time::Instant;

use super::consumers::ConsumerId;
use super::dispatcher::{Dispatcher, Outcomes, Source, Visitor};
use crate::leader_task::leader_task;
use crate::message_log::Shard;
use crate::message_log::tail::{MAX_WAIT, idle_deadline};
use crate::peers::client::Peers;
use crate::state::core::Core;

/// Timeout for a fetch forwarded to the leader. Must exceed `MAX_WAIT`.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(800);
/// How long the leader may take to confirm its leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The dispatcher of one shard, while this core leads it.
#[derive(Default)]
pub(crate) struct SharedDispatcher {
    current: Mutex<Option<Dispatcher>>,
    /// Wakes the scan after a change that may have given it work.
    changed: Notify,
    /// Set, under the lock, for the time of `run_poisoning`. Only a panic leaves it set.
    is_poisoned: AtomicBool,
}

impl SharedDispatcher {
    /// Resumes a scan that has stopped at a damaged entry.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Passes on a panic in a request's task to the shard's supervised tasks, which stop the core.
    /// Tokio's mutex alone would leave a half-changed dispatcher in use.
    async fn lock(&self) -> MutexGuard<'_, Option<Dispatcher>> {
        let current = self.current.lock().await;
        let is_poisoned = self.is_poisoned.load(Ordering::Relaxed);
        assert!(!is_poisoned, "the dispatcher has panicked");
        current
    }

    /// The caller must hold the lock.
    fn run_poisoning<T>(&self, action: impl FnOnce() -> T) -> T {
        self.is_poisoned.store(true, Ordering::Relaxed);
        let result = action();
        self.is_poisoned.store(false, Ordering::Relaxed);
        result
    }
}

struct ShardSource<'a> {
    core: &'a Core,
    shard: &'a Shard,
}

impl Source for ShardSource<'_> {
    fn end(&self) -> Offset {
        self.shard.end_offset()
    }

    fn scan(
        &self,
        range: Range<Offset>,
        visit: Visitor<'_>,
    ) -> Result<(Offset, usize), StoreError> {
        let revision = self.core.read_local(|state| state.revision());
        self.shard.scan_range(range, revision, visit)
    }

    fn skip(&self, from: Offset, groups: &[TopicFilter]) -> Offset {
        let Ok(index) = self.shard.index() else {
            return from;
        };
        let position = ReadPosition::new(from, Revision::default());
        let filters = groups.iter().map(|group| (group.unshared(), position));
        index.first_match(&filters.collect(), from)
    }

    fn first_routed_since(&self, revision: Revision) -> Offset {
        let index = self.shard.index();
        index.map_or_else(
            |_| Offset::default(),
            |index| index.first_routed_since(revision),
        )
    }

    fn cursor(&self, group: &TopicFilter) -> Option<GroupCursor> {
        self.core
            .read_local(|state| state.group_cursor(group, self.shard.number))
    }

    fn earlier_backlog(&self, group: &TopicFilter) -> u64 {
        self.core
            .read_local(|state| state.group_backlog_before(group, self.shard.number))
    }

    fn is_closed(&self) -> bool {
        self.core.read_local(|state| {
            let map = state.view().shard_map();
            map.is_some_and(|map| map.is_closed(self.shard.number))
        })
    }

    fn nodes_with_members(&self, group: &TopicFilter) -> Vec<NodeId> {
        self.core.read_local(|state| {
            let view = state.view();
            let serving = view.members().filter(|member| member.is_serving());
            let nodes = serving.map(|member| member.id);
            nodes.filter(|node| view.has_route(*node, group)).collect()
        })
    }

    fn is_active(&self, origin: Origin) -> bool {
        self.core.read_local(|state| state.view().is_active(origin))
    }

    fn entry_time(&self) -> Timestamp {
        self.shard.replica.entry_time()
    }

    fn policy(&self, id: ObjectId) -> Option<DeliveryPolicy> {
        let policy = self
            .core
            .read_local(|state| state.view().catalog().policy(id));
        policy.filter(|_| self.shard.stores_objects)
    }

    fn held_publishers(&self, id: ObjectId) -> HeldPublishers {
        self.core
            .read_local(|state| state.view().catalog().held_publishers(id))
    }

    fn owner(&self, id: ObjectId) -> TenantId {
        self.core.read_local(|state| {
            let object = state.view().catalog().get(id);
            object.map_or(TenantId::DEFAULT, |object| object.name.tenant())
        })
    }

    fn cluster_version(&self) -> u16 {
        self.core.read_local(|state| state.view().cluster_version())
    }

    fn objects(&self) -> ObjectTables {
        self.shard.objects()
    }
}

/// Serves a fetch if this core leads the shard, and otherwise forwards it to the leader. A fetch is
/// forwarded at most once.
pub(crate) async fn serve(
    peers: &Peers,
    shard: &Shard,
    request: GroupFetchRequest,
    is_forwarded: bool,
) -> Result<LogResponse, FeedRefusal> {
    if let Some(term) = shard.replica.leader_term() {
        return serve_as_leader(peers.core(), shard, term, &request)
            .await
            .map(LogResponse::Assigned);
    }
    // The caller may have come here because a quiescent leader has failed.
    shard.replica.group().quiescence.record_request();
    let no_leader = || FeedRefusal::unavailable("the shard has no known leader");
    let leader = shard.replica.group().leader().filter(|_| !is_forwarded);
    let leader = leader.ok_or_else(no_leader)?;
    let encoded = LogRequest::FetchGroup(request).encode();
    let response = peers
        .transport()
        .call(leader, Service::Log, encoded.into(), FORWARD_TIMEOUT);
    let response = tokio::select! {
        biased;
        response = response => response.map_err(FeedRefusal::unavailable)?,
        () = shard.replica.group().wait_for_other_leader(leader) => return Err(no_leader()),
    };
    let reply = LogReply::decode(&response).map_err(FeedRefusal::unavailable)?;
    Ok(reply.response)
}

/// Checks with a quorum that this core still leads the shard. Also ensures that a new leader has
/// applied all the messages that its predecessor may have assigned.
async fn confirm_leadership(shard: &Shard) -> Result<(), FeedRefusal> {
    let timing = shard.replica.group().config.timing;
    let confirmed = tokio::time::timeout(
        timing.with_latency(CONFIRM_TIMEOUT),
        shard.replica.confirm_leadership(),
    );
    match confirmed.await {
        Ok(Ok(())) => Ok(()),
        _ => Err(FeedRefusal::unavailable(
            "this core could not confirm that it leads the shard",
        )),
    }
}

async fn serve_as_leader(
    core: &Core,
    shard: &Shard,
    term: u64,
    request: &GroupFetchRequest,
) -> Result<Assignment, FeedRefusal> {
    let source = ShardSource { core, shard };
    let session = request.fetch.session;
    let consumer = ConsumerId {
        origin: request.origin,
        reactor: request.fetch.reactor,
    };
    if let Some(report) = &request.fetch.report {
        let entry_count = report.min_revision.get().saturating_add(1);
        let caught_up = core.replica().wait_applied(entry_count);
        if tokio::time::timeout(MAX_WAIT, caught_up).await != Ok(true) {
            return Err(FeedRefusal::unavailable(
                "this core has not yet applied the revision that the report requires",
            ));
        }
        ensure_term_started(core, shard, term).await?;
        let apply = |dispatcher: &mut Dispatcher| {
            dispatcher.report(&source, Instant::now(), consumer, session, report)
        };
        with_dispatcher(shard, term, apply).await??;
        return Ok(Assignment::default());
    }
    let deadline = idle_deadline(core);
    loop {
        let poll = |dispatcher: &mut Dispatcher| {
            dispatcher.poll(&source, Instant::now(), consumer, session)
        };
        let (assignment, wake) = with_dispatcher(shard, term, poll).await??;
        let has_commits = !assignment.cursors.is_empty() || assignment.committed_report.is_some();
        if !assignment.groups.is_empty() || has_commits {
            return Ok(assignment);
        }
        let woken = tokio::time::timeout_at(deadline, wake.notified());
        if Instant::now() >= deadline || woken.await.is_err() {
            // A deposed leader receives no new messages. It is harmless while it hands out old
            // ones, which its successor marks as redeliveries, so only an idle poll checks. A
            // quiescent leader finds out with its next heartbeats.
            let group = shard.replica.group();
            if !group.quiescence.is_quiescent() && !group.is_recently_acknowledged() {
                confirm_leadership(shard).await?;
            }
            return Ok(assignment);
        }
    }
}

/// Calls `action` with the dispatcher of `term`, if this core still leads the shard in that term.
async fn with_dispatcher<T>(
    shard: &Shard,
    term: u64,
    action: impl FnOnce(&mut Dispatcher) -> T,
) -> Result<T, FeedRefusal> {
    let mut current = shard.dispatcher.lock().await;
    let is_leader = shard.replica.leader_term() == Some(term);
    let dispatcher = current.as_mut();
    let dispatcher = dispatcher.filter(|dispatcher| is_leader && dispatcher.term == term);
    let result = shard.dispatcher.run_poisoning(|| dispatcher.map(action));
    shard.dispatcher.changed.notify_one();
    result.ok_or_else(|| FeedRefusal::unavailable("the shard's leader has changed"))
}

/// Creates the dispatcher of `term`, unless that has been done. The linearizable read makes the
/// previous leader's checkpoints visible.
async fn ensure_term_started(core: &Core, shard: &Shard, term: u64) -> Result<(), FeedRefusal> {
    let is_started =
        |current: &Option<Dispatcher>| current.as_ref().is_some_and(|current| current.term >= term);
    let has_dispatcher = is_started(&*shard.dispatcher.lock().await);
    if has_dispatcher {
        return Ok(());
    }
    confirm_leadership(shard).await?;
    let end = shard.end_offset();
    let timeout = core.config().timing.with_latency(CONFIRM_TIMEOUT);
    let read = core.read_with_timeout(timeout, |_| ()).await;
    let revision = read.map_err(FeedRefusal::unavailable)?.revision;
    let mut current = shard.dispatcher.lock().await;
    if !is_started(&current) {
        *current = Some(Dispatcher::new(term, revision, end, Instant::now()));
    }
    Ok(())
}

/// Returns the term in which this core leads the shard, once that term has a dispatcher.
pub(crate) async fn start_term(core: &Core, shard: &Shard) -> Option<u64> {
    let term = shard.replica.leader_term()?;
    ensure_term_started(core, shard, term).await.ok()?;
    Some(term)
}

/// Must be called every `CHECKPOINT_INTERVAL` on the leader of the object shard.
pub(crate) async fn collect_outcomes(core: &Core, shard: &Shard, term: u64) -> Outcomes {
    let source = ShardSource { core, shard };
    let collect = |dispatcher: &mut Dispatcher| {
        dispatcher.tick(&source, Instant::now());
        dispatcher.outcomes(&source)
    };
    with_dispatcher(shard, term, collect)
        .await
        .unwrap_or_default()
}

pub(crate) async fn on_outcomes_committed(
    core: &Core,
    shard: &Shard,
    term: u64,
    outcomes: &Outcomes,
) {
    let source = ShardSource { core, shard };
    let record = |dispatcher: &mut Dispatcher| {
        dispatcher.on_outcomes_committed(&source, Instant::now(), outcomes);
    };
    // If the leader has changed, its successor starts from the shard's state.
    let _ = with_dispatcher(shard, term, record).await;
}

/// See `ObjectUsage::waiting_publishers`.
pub(crate) async fn waiting_publishers(
    core: &Core,
    shard: &Shard,
    term: u64,
    partition: ObjectId,
) -> Option<Vec<u64>> {
    let source = ShardSource { core, shard };
    let list = |dispatcher: &mut Dispatcher| dispatcher.waiting_publishers(&source, partition);
    with_dispatcher(shard, term, list).await.ok()?
}

/// Keeps delayed messages from being published while they are removed. Returns those for which
/// that is not too late. Fails unless this core leads the shard.
pub(crate) async fn withhold_delayed(
    core: &Core,
    shard: &Shard,
    term: u64,
    offsets: &[Offset],
) -> Result<Vec<Offset>, FeedRefusal> {
    let source = ShardSource { core, shard };
    let withhold =
        |dispatcher: &mut Dispatcher| dispatcher.withhold_delayed(&source, Instant::now(), offsets);
    with_dispatcher(shard, term, withhold).await?
}

/// Commits the cursors of logged groups while this core leads the session shard. Never returns.
pub(crate) async fn commit_cursors(core: Core, shard: Shard) {
    leader_task(&shard.replica, CHECKPOINT_INTERVAL, |()| {
        checkpoint(&core, &shard)
    })
    .await;
}

/// Scans new messages while this core leads the shard. Never returns.
pub(crate) async fn scan(core: Core, shard: Shard) {
    let mut shard_applied = shard.replica.watch_applied();
    let mut state_applied = core.watch_applied();
    loop {
        shard_applied.borrow_and_update();
        state_applied.borrow_and_update();
        let mut current = shard.dispatcher.lock().await;
        let term = shard.replica.leader_term();
        current.take_if(|dispatcher| Some(dispatcher.term) != term);
        let has_groups = current.as_ref().is_some_and(Dispatcher::has_groups);
        let source = ShardSource {
            core: &core,
            shard: &shard,
        };
        let result = current.as_mut().map(|dispatcher| dispatcher.step(&source));
        drop(current);
        match result {
            Some(Ok(true)) => {
                tokio::task::yield_now().await;
                continue;
            }
            Some(Err(error)) => {
                tracing::warn!(shard = shard.number, %error, "failed to scan the message log for groups and queues; will retry");
                tokio::time::sleep(COMMIT_TIMEOUT).await;
            }
            Some(Ok(false)) | None => {}
        }
        tokio::select! {
            biased;
            () = shard.dispatcher.changed.notified() => {}
            Ok(()) = shard_applied.changed(), if has_groups => {}
            // A scan stops at a message that was routed at a revision which this core lacks.
            Ok(()) = state_applied.changed(), if has_groups => {}
        }
    }
}

async fn checkpoint(core: &Core, shard: &Shard) {
    let Some(term) = start_term(core, shard).await else {
        return;
    };
    let collect = |dispatcher: &mut Dispatcher| {
        let now = Instant::now();
        dispatcher.tick(&ShardSource { core, shard }, now);
        dispatcher.checkpoints(now)
    };
    let checkpoints = with_dispatcher(shard, term, collect).await;
    let checkpoints = checkpoints.unwrap_or_default();
    if checkpoints.is_empty() {
        return;
    }
    let command = Command::AdvanceCursors {
        shard: shard.number,
        readers: checkpoints
            .iter()
            .map(|checkpoint| (ReaderId::Group(checkpoint.group.clone()), checkpoint.cursor))
            .collect(),
        // The cursors pass only acknowledged messages, so none are lost.
        drops_messages: false,
    };
    if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
        tracing::debug!(shard = shard.number, %error, "failed to checkpoint group cursors; will retry");
        return;
    }
    let record = |dispatcher: &mut Dispatcher| dispatcher.on_committed(&checkpoints);
    // If the leader has changed, its successor reads the cursors from the cluster state.
    let _ = with_dispatcher(shard, term, record).await;
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::SharedDispatcher;

    #[tokio::test]
    #[should_panic(expected = "the dispatcher has panicked")]
    async fn dispatcher_is_not_used_after_a_panic() {
        let shared = SharedDispatcher::default();
        let current = shared.lock().await;
        let request = || shared.run_poisoning::<()>(|| panic!("broken invariant"));
        assert!(catch_unwind(AssertUnwindSafe(request)).is_err());
        drop(current);
        drop(shared.lock().await);
    }
}
