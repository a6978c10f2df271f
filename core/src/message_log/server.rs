//! Answers nodes about the message log.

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

use crate::api::control::ControlService;
use crate::message_log::shared::fetch;
use crate::message_log::{EntryRange, FilterSet, Shard};
use crate::node::active_member::ActiveMember;
use crate::node::core_node::CoreNode;
use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;

/// How long a question may be held back when there is no news.
pub(crate) const HOLD: Duration = Duration::from_millis(500);
/// How long it is looked for messages that a session wants before whoever asks is told how far
/// that has come.
pub(crate) const SEARCH: Duration = Duration::from_millis(50);
/// What one answer is made of.
const READ_BYTES: usize = 1 << 20;
/// A catch-up read returns once it has found this many bytes of messages.
const CATCH_UP_BYTES: usize = 1 << 18;
/// A catch-up read admits no further session once it has this many filters or bytes of filters.
const MAX_CATCH_UP_FILTERS: usize = 16_384;
const MAX_CATCH_UP_FILTER_BYTES: usize = 1 << 20;
/// Topics come again and again.
const CACHED_TOPICS: usize = 64;

pub(crate) struct LogServer {
    control: Arc<ControlService>,
}

impl LogServer {
    pub(crate) const fn new(control: Arc<ControlService>) -> Self {
        Self { control }
    }

    pub(crate) async fn answer(&self, from: &KnownPeer, request: &[u8]) -> Bytes {
        let answer = match LogRequest::decode(request) {
            Ok(LogRequest::Propose { shard, request }) => self.propose(from, shard, &request).await,
            Ok(LogRequest::Read(read)) => self.read(from, read).await,
            Ok(LogRequest::Take(take)) => self.take(from, take).await,
            Err(error) => Err(malformed(error)),
        };
        answer.unwrap_or_else(LogResponse::Refused).encode().into()
    }

    fn shard(&self, number: u8) -> Result<Shard, FeedRefusal> {
        let shard = self.control.shards.get(number);
        shard.ok_or_else(|| FeedRefusal::Undecided {
            detail: format!("this core has no shard {number} of the message log yet"),
        })
    }

    /// Has the leader of the shard write it. Whoever gets no answer asks again, and is answered
    /// as the first time.
    async fn propose(
        &self,
        from: &KnownPeer,
        shard: u8,
        bytes: &[u8],
    ) -> Result<LogResponse, FeedRefusal> {
        let request = wire::decode_request(bytes).map_err(malformed)?;
        if request.origin != from.life() || !request.commands.iter().all(is_for_nodes) {
            let detail = String::from("a node has its own messages kept, and no more");
            return Err(FeedRefusal::NotAllowed { detail });
        }
        self.check_live(from)?;
        let outcome = self.shard(shard)?.replica.relay(request, bytes).await?;
        Ok(LogResponse::Proposed { outcome })
    }

    /// A certificate may outlive the membership that it was made for. A node that was given up has
    /// no routes, and would be told of nothing.
    fn check_live(&self, from: &KnownPeer) -> Result<(), FeedRefusal> {
        let is_live = self.control.core.read_stale(|state| {
            let member = state.view().member(from.node);
            member.is_some_and(|it| it.is_up() && it.incarnation == from.incarnation)
        });
        match is_live.value {
            true => Ok(()),
            false => Err(FeedRefusal::Undecided {
                detail: String::from("this core does not know of this life of the node"),
            }),
        }
    }

    async fn read(&self, from: &KnownPeer, read: LogRead) -> Result<LogResponse, FeedRefusal> {
        self.check_live(from)?;
        let shard = self.shard(read.shard)?;
        let portion = read_for(&shard, &self.control.core, from.node, &read).await?;
        // It may have been given up meanwhile, and what was picked was not what it wants.
        self.check_live(from)?;
        Ok(LogResponse::Portion(portion))
    }

    /// A node speaks for itself; for others, cores do.
    async fn take(
        &self,
        from: &KnownPeer,
        take: GroupFetchRequest,
    ) -> Result<LogResponse, FeedRefusal> {
        let is_passed_on = take.by != from.life();
        let may_ask = self.control.core.read_stale(|state| {
            let member = |node| state.view().member(node);
            let asks = member(take.by.node);
            let is_core = member(from.node).is_some_and(|member| member.roles.is_core());
            let is_live =
                asks.is_some_and(|it| it.is_up() && it.incarnation == take.by.incarnation);
            is_live && (is_core || !is_passed_on)
        });
        if !may_ask.value {
            let detail = String::from("this core does not know of that life of the node");
            return Err(FeedRefusal::Undecided { detail });
        }
        let shard = self.shard(take.wish.shard)?;
        fetch::take(&self.control, &shard, take, is_passed_on).await
    }
}

/// Serves a tail read or a catch-up read for `node`.
async fn read_for(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    read: &LogRead,
) -> Result<MessageBatch, FeedRefusal> {
    if read.from == LogRead::END {
        return Ok(MessageBatch::nothing(shard.end()));
    }
    let until = Instant::now() + HOLD;
    // What is wanted has to be known here, or something would be missed.
    let mut applied = core.watch_applied();
    let is_known = applied.wait_for(|applied| *applied > read.known.get());
    let is_known = tokio::time::timeout_at(until, is_known);
    let is_known = matches!(is_known.await, Ok(Ok(_)));
    if !is_known {
        return Ok(MessageBatch::nothing(read.from));
    }
    if !read.sessions.is_empty() {
        return catch_up(shard, core, node, &read.sessions, until).await;
    }
    let mut cache = MatchCache::new(CACHED_TOPICS);
    // What this node's own clients want, its view does not say: they look for themselves.
    let is_own = node == core.node();
    let mut pick = |stretch: &EntryRange| {
        let picked = core.read_stale(|state| {
            let view = state.view();
            stretch.pick(state.revision(), READ_BYTES, |topic| {
                let is_reader = |target: Target<'_>| target == Target::Reader(node);
                is_own
                    || view
                        .cached_targets(topic, &mut cache, is_reader)
                        .contains(&true)
            })
        });
        picked.value
    };
    let until = if read.is_urgent {
        Instant::now()
    } else {
        until
    };
    follow(shard, core, read.from, until, &mut pick).await
}

/// Scans the shard once for several sessions. If the scan cannot advance, waits for a new entry
/// before returning, so that the caller does not spin.
async fn catch_up(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    sessions: &[(ClientId, Offset)],
    until: Instant,
) -> Result<MessageBatch, FeedRefusal> {
    if sessions.len() > LogRead::MAX_SESSIONS || !sessions.is_sorted_by_key(|(_, offset)| offset) {
        return Err(malformed(
            "catch-up read has too many sessions or unsorted offsets",
        ));
    }
    let (mut written, mut known) = (shard.replica.watch_applied(), core.watch_applied());
    written.borrow_and_update();
    known.borrow_and_update();
    let (mut from, mut filters, mut skipped) = (None, Vec::new(), Vec::new());
    // The filters are valid as of this revision, so the scan stops at messages routed later.
    let revision = core.read_stale(|state| {
        let mut bytes = 0;
        for (index, (client, offset)) in (0..).zip(sessions) {
            let has_room =
                filters.len() < MAX_CATCH_UP_FILTERS && bytes < MAX_CATCH_UP_FILTER_BYTES;
            if has_room && let Some(own) = state.logged_filters(node, client) {
                from.get_or_insert(*offset);
                bytes += own.iter().map(|it| it.pattern().len()).sum::<usize>();
                filters.extend(own.into_iter().map(|filter| (filter, *offset)));
            } else {
                skipped.push(index);
            }
        }
        state.revision()
    });
    let from = from.ok_or_else(|| FeedRefusal::NotAllowed {
        detail: String::from("the node owns none of the requested sessions"),
    })?;
    let mut wanted = FilterSet::from_offsets(&filters);
    let deadline = Instant::now() + SEARCH;
    let scan = shard.collect(from, revision.value, &mut wanted, CATCH_UP_BYTES, deadline);
    let mut portion = scan.await.map_err(unreadable)?;
    portion.skipped = skipped;
    if portion.next > from {
        return Ok(portion);
    }
    tokio::select! {
        () = tokio::time::sleep_until(until) => {}
        Ok(()) = written.changed() => {}
        Ok(()) = known.changed() => {}
    }
    Ok(portion)
}

type Pick<'a> = &'a mut (dyn FnMut(&EntryRange) -> Result<MessageBatch, StoreError> + Send);

/// Returns when there is something that was picked, or the time has come.
async fn follow(
    shard: &Shard,
    core: &Core,
    mut from: Offset,
    until: Instant,
    pick: Pick<'_>,
) -> Result<MessageBatch, FeedRefusal> {
    let (mut written, mut known) = (shard.replica.watch_applied(), core.watch_applied());
    loop {
        written.borrow_and_update();
        known.borrow_and_update();
        let stretch = shard.read(from, READ_BYTES).map_err(unreadable)?;
        let picked = stretch.map(|stretch| pick(&stretch)).transpose();
        if let Some(portion) = picked.map_err(unreadable)? {
            if !portion.is_empty() || Instant::now() >= until {
                return Ok(portion);
            }
            if portion.next > from {
                from = portion.next;
                // Others have their turn: there may be much that nobody here wants.
                tokio::task::yield_now().await;
                continue;
            }
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(until) => return Ok(MessageBatch::nothing(from)),
            Ok(()) = written.changed() => {}
            Ok(()) = known.changed() => {}
            else => return Ok(MessageBatch::nothing(from)),
        }
    }
}

/// For a core that serves clients itself.
impl CoreNode {
    /// Has the commands written to the shard in order, exactly once, however long it takes.
    pub async fn write_log(
        &self,
        shard: u8,
        commands: Vec<Command>,
    ) -> Result<Replies, ProposeError> {
        let life = self.inner.life().ok_or(ProposeError::Stopped)?;
        let shard = life.shards.wait_for(shard).await;
        let shard = shard.ok_or(ProposeError::Stopped)?;
        shard.replica.propose(commands).await
    }

    /// What has come to a shard that clients of this node want.
    pub async fn read_log(&self, read: LogRead) -> Result<MessageBatch, FeedRefusal> {
        let (life, shard) = self.shard_of_life(read.shard).await?;
        read_for(&shard, &life.core, life.node, &read).await
    }

    /// What there is for the members that a group has at this node.
    pub async fn take_for_group(&self, wish: GroupFetch) -> Result<Assignment, FeedRefusal> {
        let (life, shard) = self.shard_of_life(wish.shard).await?;
        let by = shard.replica.group().origin();
        let take = GroupFetchRequest { by, wish };
        match fetch::take(&life.control, &shard, take, false).await? {
            LogResponse::Dealt(dealt) => Ok(dealt),
            LogResponse::Refused(refusal) => Err(refusal),
            LogResponse::Proposed { .. } | LogResponse::Portion(_) => {
                let detail = String::from("the leader answered something else");
                Err(FeedRefusal::Undecided { detail })
            }
        }
    }

    /// All that has come to a shard from that message on.
    pub async fn read_whole_log(
        &self,
        shard: u8,
        from: Offset,
    ) -> Result<MessageBatch, FeedRefusal> {
        let (life, shard) = self.shard_of_life(shard).await?;
        let all = Revision::new(u64::MAX);
        let mut pick = |stretch: &EntryRange| stretch.pick(all, READ_BYTES, |_| true);
        follow(&shard, &life.core, from, Instant::now() + HOLD, &mut pick).await
    }

    async fn shard_of_life(&self, shard: u8) -> Result<(Arc<ActiveMember>, Shard), FeedRefusal> {
        let nowhere = || FeedRefusal::Undecided {
            detail: String::from("this node is in no cluster with such a log"),
        };
        let life = self.inner.life().ok_or_else(nowhere)?;
        let shard = life.shards.wait_for(shard).await.ok_or_else(nowhere)?;
        Ok((life, shard))
    }
}

/// What a node may ask of a shard.
const fn is_for_nodes(command: &Command) -> bool {
    matches!(
        command,
        Command::KeepMessages { .. } | Command::ReleaseIds { .. }
    )
}

fn malformed(error: impl ToString) -> FeedRefusal {
    FeedRefusal::Malformed {
        detail: error.to_string(),
    }
}

pub(crate) fn unreadable(error: StoreError) -> FeedRefusal {
    FeedRefusal::Undecided {
        detail: error.to_string(),
    }
}
