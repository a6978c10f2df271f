//! Serves appends, reads and group fetches. Other nodes reach it by RPC, and a core's own broker
//! calls the `_local` methods.
//!
//! A *tail read* long-polls for new messages on behalf of a whole node. A *catch-up read* scans the
//! older messages of specific sessions. Both select messages by the subscriptions in this core's
//! copy of the cluster state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::Target;
use quorate_model::ids::{NodeId, Offset, Revision};
use quorate_model::message_log::{
    Assignment, GroupFetch, GroupFetchRequest, LogRead, LogRequest, LogResponse, MessageBatch,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::protocol::wire;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Replies;
use quorate_model::topic::index::MatchCache;
use quorate_raft_store::StoreError;
use quorate_transport::KnownPeer;
use tokio::time::Instant;

use crate::message_log::shards::Shards;
use crate::message_log::shared::fetch;
use crate::message_log::{EntryRange, FilterSet, Shard};
use crate::peers::client::Peers;
use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;
use crate::state::members::is_live;

/// How long a request is held when there are no new messages.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one request may scan for matching messages before it returns the offset it has reached.
const SCAN_TIME_LIMIT: Duration = Duration::from_millis(50);
/// Approximate size limit of a tail read.
const MAX_READ_BYTES: usize = 1 << 20;
/// A catch-up read returns once it has found this many bytes of messages.
const CATCH_UP_BYTES: usize = 1 << 18;
/// A catch-up read skips its remaining sessions once it has this many filters or bytes of filters.
const MAX_CATCH_UP_FILTERS: usize = 16_384;
const MAX_CATCH_UP_FILTER_BYTES: usize = 1 << 20;
/// Size of the route match cache. Topics tend to repeat within a read.
const CACHED_TOPICS: usize = 64;

pub(crate) struct LogServer {
    pub(crate) peers: Peers,
    pub(crate) shards: Arc<Shards>,
}

impl LogServer {
    pub(crate) async fn handle(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let response = match LogRequest::decode(request) {
            Ok(LogRequest::Propose { shard, request }) => self.propose(from, shard, &request).await,
            Ok(LogRequest::Read(read)) => self.read(from, read).await,
            Ok(LogRequest::FetchGroup(request)) => self.fetch_group(from, request).await,
            Err(error) => Err(FeedRefusal::malformed(error)),
        };
        response
            .unwrap_or_else(LogResponse::Refused)
            .encode()
            .into()
    }

    fn shard(&self, number: u8) -> Result<Shard, FeedRefusal> {
        let shard = self.shards.get(number);
        shard.ok_or_else(|| FeedRefusal::Unavailable {
            detail: format!("message log shard {number} is not open on this core yet"),
        })
    }

    /// Relays a write request to the shard's leader. Retries are deduplicated and get the original
    /// outcome.
    async fn propose(
        &self,
        from: &KnownPeer,
        shard: u8,
        bytes: &[u8],
    ) -> Result<LogResponse, FeedRefusal> {
        let request = wire::decode_request(bytes).map_err(FeedRefusal::malformed)?;
        if request.origin != from.origin() || !request.commands.iter().all(may_node_propose) {
            let detail = String::from(
                "a node may only append messages and release packet IDs, under its own ID",
            );
            return Err(FeedRefusal::NotAllowed { detail });
        }
        self.check_live(from)?;
        let outcome = self.shard(shard)?.replica.relay(request, bytes).await?;
        Ok(LogResponse::Proposed { outcome })
    }

    /// Checks that the caller's incarnation is up. Being connected does not prove that, because a
    /// certificate can outlive its membership. A node that is down has no routes, so its reads
    /// would silently skip messages.
    fn check_live(&self, from: &KnownPeer) -> Result<(), FeedRefusal> {
        let core = self.peers.core();
        match core.read_local(|state| is_live(state, from.origin())) {
            true => Ok(()),
            false => Err(FeedRefusal::unavailable(
                "this incarnation of the node is not up in this core's view",
            )),
        }
    }

    async fn read(&self, from: &KnownPeer, read: LogRead) -> Result<LogResponse, FeedRefusal> {
        self.check_live(from)?;
        let shard = self.shard(read.shard)?;
        let batch = serve_read(&shard, self.peers.core(), from.node, &read).await?;
        // If the node was marked down during the read, its routes were gone and messages may have
        // been skipped.
        self.check_live(from)?;
        Ok(LogResponse::Messages(batch))
    }

    /// Serves a shared-subscription fetch. Only cores may forward one on behalf of another node.
    async fn fetch_group(
        &self,
        from: &KnownPeer,
        request: GroupFetchRequest,
    ) -> Result<LogResponse, FeedRefusal> {
        let is_forwarded = request.origin != from.origin();
        let is_allowed = self.peers.core().read_local(|state| {
            let sender = state.view().member(from.node);
            let is_core = sender.is_some_and(|member| member.roles.is_core());
            is_live(state, request.origin) && (is_core || !is_forwarded)
        });
        if !is_allowed {
            let detail = String::from("the requesting incarnation is not up in this core's view");
            return Err(FeedRefusal::Unavailable { detail });
        }
        let shard = self.shard(request.fetch.shard)?;
        fetch::serve(&self.peers, &shard, request, is_forwarded).await
    }

    async fn wait_for_shard(&self, number: u8) -> Result<Shard, FeedRefusal> {
        self.shards.wait_for(number).await.ok_or_else(no_shard)
    }

    pub(crate) async fn write_local(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        let shard = self.shards.wait_for(shard).await;
        let shard = shard.ok_or(ProposeError::Stopped)?;
        shard.replica.propose(commands).await
    }

    pub(crate) async fn read_local(&self, read: LogRead) -> Result<MessageBatch, FeedRefusal> {
        let shard = self.wait_for_shard(read.shard).await?;
        let core = self.peers.core();
        serve_read(&shard, core, core.node(), &read).await
    }

    pub(crate) async fn fetch_group_local(
        &self,
        fetch: GroupFetch,
    ) -> Result<Assignment, FeedRefusal> {
        let shard = self.wait_for_shard(fetch.shard).await?;
        let origin = shard.replica.group().origin();
        let request = GroupFetchRequest { origin, fetch };
        match fetch::serve(&self.peers, &shard, request, false).await? {
            LogResponse::Assigned(assignment) => Ok(assignment),
            LogResponse::Refused(refusal) => Err(refusal),
            LogResponse::Proposed { .. } | LogResponse::Messages(_) => Err(
                FeedRefusal::unavailable("unexpected response from the shard leader"),
            ),
        }
    }

    pub(crate) async fn read_unfiltered_local(
        &self,
        shard: u8,
        from: Offset,
    ) -> Result<MessageBatch, FeedRefusal> {
        let shard = self.wait_for_shard(shard).await?;
        // No routes are consulted, so there is no need to stop at messages from later revisions.
        let max_revision = Revision::new(u64::MAX);
        let mut select =
            |entries: &EntryRange| entries.select(max_revision, MAX_READ_BYTES, |_| true);
        let deadline = Instant::now() + LONG_POLL_TIMEOUT;
        tail(&shard, self.peers.core(), from, deadline, &mut select).await
    }
}

async fn serve_read(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    read: &LogRead,
) -> Result<MessageBatch, FeedRefusal> {
    // A read from `END` asks only for the shard's end offset.
    if read.from == LogRead::END {
        return Ok(MessageBatch::empty(shard.end_offset()));
    }
    let deadline = Instant::now() + LONG_POLL_TIMEOUT;
    // Wait until this core has applied the reader's subscriptions, or messages would be skipped.
    let entry_count = read.min_revision.get().saturating_add(1);
    let caught_up = core.replica().wait_applied(entry_count);
    if tokio::time::timeout_at(deadline, caught_up).await != Ok(true) {
        return Ok(MessageBatch::empty(read.from));
    }
    if !read.sessions.is_empty() {
        return catch_up(shard, core, node, &read.sessions, deadline).await;
    }
    let mut cache = MatchCache::new(CACHED_TOPICS);
    // Route lookups omit this node's own routes, so its own broker gets every message and does the
    // filtering itself.
    let is_local = node == core.node();
    let mut select = |entries: &EntryRange| {
        core.read_local(|state| {
            let view = state.view();
            entries.select(state.revision(), MAX_READ_BYTES, |topic| {
                let is_reader = |target: Target<'_>| target == Target::LogReader(node);
                is_local
                    || view
                        .cached_targets(topic, &mut cache, is_reader)
                        .contains(&true)
            })
        })
    };
    let deadline = if read.no_wait {
        Instant::now()
    } else {
        deadline
    };
    tail(shard, core, read.from, deadline, &mut select).await
}

/// Serves a catch-up read by scanning the shard once for all of `sessions`. If the scan cannot
/// advance, waits for the shard or the cluster state to change before returning, so that the caller
/// does not spin.
async fn catch_up(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    sessions: &[(ClientId, Offset)],
    deadline: Instant,
) -> Result<MessageBatch, FeedRefusal> {
    if sessions.len() > LogRead::MAX_SESSIONS || !sessions.is_sorted_by_key(|(_, offset)| offset) {
        return Err(FeedRefusal::malformed(
            "catch-up read has too many sessions or unsorted offsets",
        ));
    }
    let (mut shard_applied, mut state_applied) =
        (shard.replica.watch_applied(), core.watch_applied());
    shard_applied.borrow_and_update();
    state_applied.borrow_and_update();
    // `skipped` lists the sessions that this read does not cover, because the node does not own
    // them or the filter limit was reached.
    let (mut from, mut filters, mut skipped) = (None, Vec::new(), Vec::new());
    // The filters are valid as of this revision, so the scan stops at the first message that was
    // published under a later one.
    let revision = core.read_local(|state| {
        let mut bytes = 0;
        for (index, (client, offset)) in (0..).zip(sessions) {
            let has_capacity =
                filters.len() < MAX_CATCH_UP_FILTERS && bytes < MAX_CATCH_UP_FILTER_BYTES;
            if has_capacity && let Some(session_filters) = state.logged_filters(node, client) {
                from.get_or_insert(*offset);
                bytes += session_filters
                    .iter()
                    .map(|filter| filter.pattern().len())
                    .sum::<usize>();
                filters.extend(session_filters.into_iter().map(|filter| (filter, *offset)));
            } else {
                skipped.push(index);
            }
        }
        state.revision()
    });
    let from = from.ok_or_else(|| FeedRefusal::NotAllowed {
        detail: String::from("the node owns none of the requested sessions"),
    })?;
    let mut filter_set = FilterSet::from_offsets(&filters);
    let scan_deadline = Instant::now() + SCAN_TIME_LIMIT;
    let scan = shard.collect(
        from,
        revision,
        &mut filter_set,
        CATCH_UP_BYTES,
        scan_deadline,
    );
    let mut batch = scan.await.map_err(FeedRefusal::unavailable)?;
    batch.skipped = skipped;
    if batch.next > from {
        return Ok(batch);
    }
    tokio::select! {
        () = tokio::time::sleep_until(deadline) => {}
        Ok(()) = shard_applied.changed() => {}
        Ok(()) = state_applied.changed() => {}
    }
    Ok(batch)
}

/// Selects the messages that a reader needs from a range of entries.
type Selector<'a> = &'a mut (dyn FnMut(&EntryRange) -> Result<MessageBatch, StoreError> + Send);

/// Reads from offset `from` until `select` yields messages or the deadline passes. A change to the
/// cluster state also triggers a retry, because `select` may be waiting for a later revision.
async fn tail(
    shard: &Shard,
    core: &Core,
    mut from: Offset,
    deadline: Instant,
    select: Selector<'_>,
) -> Result<MessageBatch, FeedRefusal> {
    let (mut shard_applied, mut state_applied) =
        (shard.replica.watch_applied(), core.watch_applied());
    loop {
        shard_applied.borrow_and_update();
        state_applied.borrow_and_update();
        let entries = shard
            .read(from, MAX_READ_BYTES)
            .map_err(FeedRefusal::unavailable)?;
        let selected = entries.map(|entries| select(&entries)).transpose();
        if let Some(batch) = selected.map_err(FeedRefusal::unavailable)? {
            if !batch.is_empty() || Instant::now() >= deadline {
                return Ok(batch);
            }
            if batch.next > from {
                from = batch.next;
                // A long run of unwanted messages must not starve other tasks.
                tokio::task::yield_now().await;
                continue;
            }
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => return Ok(MessageBatch::empty(from)),
            Ok(()) = shard_applied.changed() => {}
            Ok(()) = state_applied.changed() => {}
            else => return Ok(MessageBatch::empty(from)),
        }
    }
}

/// Whether nodes may propose the command to a shard. Other commands are reserved for its leader.
const fn may_node_propose(command: &Command) -> bool {
    matches!(command, Command::Append { .. } | Command::ReleaseIds { .. })
}

pub(crate) fn no_shard() -> FeedRefusal {
    FeedRefusal::unavailable("this node is not in a cluster, or the shard does not exist")
}
