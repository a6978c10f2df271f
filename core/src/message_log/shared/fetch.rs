//! Serves fetches for shared subscriptions.
//!
//! A node with subscribers in a group long-polls with *fetches*, which report its acks and ask for
//! more messages. The shard's leader assigns messages and checkpoints each group's cursor; other
//! cores forward fetches to it.
//!
//! Assignments are kept only in memory, in the shard's `dispatcher`. A new leader therefore starts
//! with a *recovery period*, in which it assigns nothing until the nodes have reported what they
//! hold, or a deadline passes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::ids::{NodeId, Offset, Origin};
use quorate_model::message_log::{
    Assignment, GroupFetchRequest, LogRequest, LogResponse, MessageBatch,
};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_transport::Service;
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::message_log::server::{LONG_POLL_TIMEOUT, SCAN_TIME_LIMIT};
use crate::message_log::{DeliveryStateHandle, GroupDeliveryState, Shard};
use crate::peers::client::Peers;
use crate::state::core::Core;

/// Timeout for a fetch forwarded to the leader. Must exceed the leader's long-poll time.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(800);
/// How long the leader may take to confirm its leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a fetch checks whether dispatch, while paused, can resume.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Every appended message wakes all waiting groups, and most find nothing. To bound that work, a
/// fetch pauses between scans for this long, multiplied by the number of groups in the shard.
const SCAN_DELAY_PER_GROUP: Duration = Duration::from_micros(50);
/// Shorter delays are below the timer resolution and are skipped.
const MIN_SCAN_DELAY: Duration = Duration::from_millis(1);
const MAX_SCAN_DELAY: Duration = Duration::from_millis(20);
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(300);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the total size of group names in one checkpoint. The remaining groups go into a later
/// one.
const MAX_CHECKPOINT_BYTES: usize = 1 << 20;

/// Serves a fetch if this core leads the shard, and otherwise forwards it to the leader. A fetch is
/// forwarded at most once.
pub(crate) async fn serve(
    peers: &Peers,
    shard: &Shard,
    request: GroupFetchRequest,
    is_forwarded: bool,
) -> Result<LogResponse, FeedRefusal> {
    if let Some(term) = shard.replica.leader_term() {
        confirm_leadership(shard).await?;
        return serve_as_leader(peers.core(), shard, term, &request)
            .await
            .map(LogResponse::Assigned);
    }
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
    LogResponse::decode(&response).map_err(FeedRefusal::unavailable)
}

/// Checks with a quorum that this core still leads the shard. Also ensures that a new leader has
/// applied all the messages that its predecessor may have assigned.
async fn confirm_leadership(shard: &Shard) -> Result<(), FeedRefusal> {
    let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, shard.replica.confirm_leadership());
    match confirmed.await {
        Ok(Ok(())) => Ok(()),
        _ => Err(FeedRefusal::unavailable(
            "this core could not confirm that it leads the shard",
        )),
    }
}

/// Applies the acks and in-flight offsets that the node reports, then long-polls for messages to
/// assign to it.
async fn serve_as_leader(
    core: &Core,
    shard: &Shard,
    term: u64,
    request: &GroupFetchRequest,
) -> Result<Assignment, FeedRefusal> {
    let deadline = Instant::now() + LONG_POLL_TIMEOUT;
    let (mut shard_applied, mut state_applied) =
        (shard.replica.watch_applied(), core.watch_applied());
    let entry_count = request.fetch.min_revision.get().saturating_add(1);
    let caught_up = core.replica().wait_applied(entry_count);
    if tokio::time::timeout_at(deadline, caught_up).await != Ok(true) {
        return Err(FeedRefusal::unavailable(
            "this core has not yet applied the revision that the fetch requires",
        ));
    }
    let handle = delivery_state(core, shard, term, &request.fetch.group).await?;
    {
        let mut state = handle.lock().await;
        if !state.record_if_latest(request) {
            return Err(superseded());
        }
        // Wake the waiting fetches if the node released messages without acknowledging them.
        if state.apply_report(request, shard.end_offset()) {
            shard.dispatcher.redelivery_ready.notify_waiters();
        }
        // The fetch echoes the term of the node's previous response. Only once that is this
        // leader's term has the node reported all of its acks to this leader.
        if request.fetch.leader_term == term {
            state.mark_reported(request.origin.node);
        }
    }
    loop {
        shard_applied.borrow_and_update();
        state_applied.borrow_and_update();
        let redelivery_ready = shard.dispatcher.redelivery_ready.notified();
        let mut state = handle.lock().await;
        if !state.record_if_latest(request) {
            return Err(superseded());
        }
        let may_assign = request.fetch.leader_term == term && request.fetch.capacity > 0;
        let expected_nodes = || member_nodes(core, &request.fetch.group);
        // `None` if nothing may be assigned to this node, or while dispatch is paused.
        let start = match may_assign && state.poll_recovered(shard.end_offset(), expected_nodes) {
            true => state.scan_start(request),
            false => None,
        };
        // The response also counts as a redelivery if the previous leader may have assigned these
        // messages.
        let is_redelivery = start.is_some_and(|start| state.may_be_duplicate(start));
        let batch = match start {
            Some(start) => scan_and_assign(core, shard, &mut state, start, request).await?,
            None => MessageBatch::default(),
        };
        if !may_assign || !batch.is_empty() || Instant::now() >= deadline {
            return Ok(Assignment {
                leader_term: term,
                committed: state.committed,
                is_redelivery,
                batch,
            });
        }
        drop(state);
        if start.is_some_and(|(from, _)| batch.next > from) {
            // A long run of messages for other topics must not starve other tasks.
            tokio::task::yield_now().await;
            continue;
        }
        let delay = MAX_SCAN_DELAY.min(SCAN_DELAY_PER_GROUP * shard.dispatcher.group_count());
        if start.is_some() && delay >= MIN_SCAN_DELAY {
            tokio::time::sleep_until(deadline.min(Instant::now() + delay)).await;
        }
        // Other nodes' reports can unblock dispatch without waking this task, so poll.
        let next_poll = deadline.min(Instant::now() + BLOCKED_POLL_INTERVAL);
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(if start.is_some() { deadline } else { next_poll }) => {}
            () = redelivery_ready => {}
            Ok(()) = shard_applied.changed() => {}
            Ok(()) = state_applied.changed() => {}
        }
    }
}

/// Returns this leader's record of which node holds which of the group's messages, creating it from
/// the checkpointed cursor if needed.
async fn delivery_state(
    core: &Core,
    shard: &Shard,
    term: u64,
    group: &TopicFilter,
) -> Result<DeliveryStateHandle, FeedRefusal> {
    ensure_term_started(core, shard, term).await?;
    let cursor = core.read_local(|state| state.group_cursor(group, shard.number));
    let cursor = cursor.ok_or_else(|| FeedRefusal::NotAllowed {
        detail: String::from("the message log has no cursor for this shared subscription"),
    })?;
    let state = shard.dispatcher.get_or_create(term, group, &cursor);
    state.ok_or_else(|| FeedRefusal::unavailable("this core no longer leads the shard"))
}

/// Starts the dispatcher's term, and with it the recovery period. The linearizable read makes the
/// previous leader's checkpoints visible.
async fn ensure_term_started(core: &Core, shard: &Shard, term: u64) -> Result<(), FeedRefusal> {
    if !shard.dispatcher.has_started_term(term) {
        confirm_leadership(shard).await?;
        let read = core.read_with_timeout(CONFIRM_TIMEOUT, |_| ()).await;
        shard
            .dispatcher
            .start_term(term, read.map_err(FeedRefusal::unavailable)?.revision);
    }
    Ok(())
}

fn member_nodes(core: &Core, group: &TopicFilter) -> Vec<NodeId> {
    core.read_local(|state| {
        let view = state.view();
        let nodes = view.members().filter(|member| member.is_up());
        let nodes = nodes.map(|member| member.id);
        nodes.filter(|node| view.has_route(*node, group)).collect()
    })
}

async fn scan_and_assign(
    core: &Core,
    shard: &Shard,
    state: &mut GroupDeliveryState,
    (from, is_redelivery): (Offset, bool),
    request: &GroupFetchRequest,
) -> Result<MessageBatch, FeedRefusal> {
    let revision = core.read_local(|state| state.revision());
    let deadline = Instant::now() + SCAN_TIME_LIMIT;
    let candidates = shard.search(from, revision, state.filters(), deadline);
    let candidates = candidates.await.map_err(FeedRefusal::unavailable)?;
    Ok(state.assign(&candidates, is_redelivery, request))
}

/// On the shard's leader, periodically requeues the messages of nodes that are down and checkpoints
/// the group cursors.
pub(crate) async fn run(core: Core, shard: Shard) {
    leader_task(&shard.replica, CHECKPOINT_INTERVAL, |()| {
        checkpoint(&core, &shard)
    })
    .await;
}

async fn checkpoint(core: &Core, shard: &Shard) {
    let Some(term) = shard.replica.leader_term() else {
        return;
    };
    if ensure_term_started(core, shard, term).await.is_err() {
        return;
    }
    let groups = shard.dispatcher.groups();
    if groups.is_empty() {
        return;
    }
    // Compared by incarnation, so that the messages held by an earlier run are requeued too.
    let live = core.read_local(|state| {
        let members = state.view().members().filter(|member| member.is_up());
        let origins = members.map(|member| Origin {
            node: member.id,
            incarnation: member.incarnation,
        });
        origins.collect::<BTreeSet<Origin>>()
    });
    // The cluster state stores a group's cursor like a session's, under a reserved client ID.
    let mut cursors: Vec<(ClientId, Offset)> = Vec::new();
    let (mut checkpointed, mut bytes) = (Vec::new(), 0);
    for (group, handle) in groups {
        let exists = core.read_local(|state| state.group_cursor(&group, shard.number).is_some());
        if !exists {
            shard.dispatcher.remove(&group);
            continue;
        }
        let mut state = handle.lock().await;
        if state.requeue_from_nodes(|origin| !live.contains(&origin)) {
            shard.dispatcher.redelivery_ready.notify_waiters();
        }
        if bytes < MAX_CHECKPOINT_BYTES
            && let Some(cursor) = state.take_checkpoint()
        {
            bytes += group.as_str().len();
            cursors.push((ClientId::for_group(&group), cursor));
            drop(state);
            checkpointed.push((handle, cursor));
        }
    }
    if cursors.is_empty() {
        return;
    }
    let command = Command::AdvanceCursors {
        shard: shard.number,
        sessions: cursors,
        // The cursors pass only acknowledged messages, so none are lost.
        drops_messages: false,
    };
    match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
        Ok(_) => {
            for (handle, cursor) in checkpointed {
                handle.lock().await.committed = cursor;
            }
        }
        Err(error) => {
            for (handle, _) in checkpointed {
                handle.lock().await.retry_checkpoint();
            }
            tracing::debug!(shard = shard.number, %error, "failed to checkpoint group cursors; will retry");
        }
    }
}

fn superseded() -> FeedRefusal {
    FeedRefusal::unavailable("superseded by a newer fetch from the same node")
}
