//! Retries dead letters only as far as they fit beside the waiting messages.
//!
//! The two have separate size limits, so a retry adds to what waits. It fills at most half of that
//! limit, and leaves the other half to the publishers. A queue's expired dead letters stay, because
//! no consumer could be sent them. So do those that a source cannot publish.
//!
//! The leader of the metadata group runs all retries, so that no two take the same room.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_admin::api::{BulkResult, Problem};
use quorate_model::ids::{NodeId, ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{BulkAction, MessageFilter, Selection};
use quorate_model::object::{Catalog, Object, ObjectKind, Overflow, PartitionOffset};
use quorate_model::state::view::ClusterView;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::messages::{self, SEARCH_VERSION, Scan, Upcoming};
use crate::admin::access::try_again;
use crate::admin::local_node::LocalNode;
use crate::admin::members::{Query, RetryRequest};
use crate::admin::problems::not_in_cluster;

/// Leaves a margin before the console's timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(28);
/// Together, these two leave a margin before that.
const RETRY_TIME_LIMIT: Duration = Duration::from_secs(15);
const COUNT_TIME_LIMIT: Duration = Duration::from_secs(5);
/// A retry that lacks room ends once the backlog has not shrunk for this long.
const STALL_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A step takes at most this part of the limit, or one dead letter, because a deposed leader may
/// have seen the same room.
const STEPS_PER_LIMIT: u64 = 8;

/// Keeps this node's retries of one object from taking the same room.
#[derive(Default)]
pub(in crate::admin) struct RetryLocks(Mutex<BTreeMap<ObjectId, Weak<Mutex<()>>>>);

impl RetryLocks {
    async fn of(&self, object: ObjectId) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock().await;
        locks.retain(|_, lock| lock.strong_count() > 0);
        let existing = locks.get(&object).and_then(Weak::upgrade);
        let lock = existing.unwrap_or_default();
        locks.insert(object, Arc::downgrade(&lock));
        lock
    }
}

/// Whether retried dead letters could make `object` drop or refuse messages, or some must stay.
pub(super) fn is_stepwise(node: &LocalNode, object: &Object) -> Result<bool, Problem> {
    // Version 3 has one limit for both, so a retry changes nothing.
    let has_separate_limits = node.view(|view| view.cluster_version() >= SEARCH_VERSION)?;
    let reads_stream = object.spec.input().is_some();
    Ok(has_separate_limits && !reads_stream)
}

/// The selected dead letters that a retry has given up on.
#[derive(Default)]
struct Kept {
    without_room: u64,
    undeliverable: u64,
}

fn leader(node: &LocalNode) -> Result<NodeId, Problem> {
    let core = node.core()?.core().ok_or_else(not_in_cluster)?;
    let leader = core.read_stale(|_| ()).leader;
    leader.ok_or_else(|| try_again("the cluster has no leader"))
}

/// Has the leader retry the dead letters of `scan`. The result has a `next` only if the time is up.
pub(super) async fn run(
    node: &LocalNode,
    object: ObjectId,
    scan: &Scan,
) -> Result<BulkResult, Problem> {
    if scan.is_done() {
        return Ok(scan.result());
    }
    let filter = scan.filter().clone();
    let range = scan.unfinished();
    let query = Query::RetryDeadLetters(Box::new(RetryRequest {
        object: object.get(),
        principal: filter.principal,
        client_id: filter.client_id,
        reason: filter.reason,
        partition: range.start.number,
        offsets: range.start.offset.get()..range.end.offset.get(),
        stays_in_partition: scan.stays_in_partition(),
    }));
    let leader = leader(node)?;
    node.members.ask_once(leader, &query, LEADER_TIMEOUT).await
}

/// Serves `Query::RetryDeadLetters`.
pub(in crate::admin) async fn run_locally(
    node: &LocalNode,
    request: RetryRequest,
) -> Result<BulkResult, Problem> {
    let object = ObjectId::new(request.object);
    let filter = MessageFilter {
        principal: request.principal,
        client_id: request.client_id,
        reason: request.reason,
        ..MessageFilter::default()
    };
    let number = request.partition;
    let at = |offset: u64| PartitionOffset {
        number,
        offset: Offset::new(offset),
    };
    let range = at(request.offsets.start)..at(request.offsets.end);
    let mut scan = Scan::new(node, object, Selection::DeadLetters, filter, Some(range)).await?;
    if request.stays_in_partition {
        scan.stay_in_partition();
    }
    let kept = retry_as_room_appears(node, object, &mut scan).await?;
    Ok(BulkResult {
        remaining: (kept.without_room > 0).then_some(kept.without_room),
        expired: (kept.undeliverable > 0).then_some(kept.undeliverable),
        ..scan.result()
    })
}

/// The scan is unfinished afterwards only if the time is up.
async fn retry_as_room_appears(
    node: &LocalNode,
    object: ObjectId,
    scan: &mut Scan,
) -> Result<Kept, Problem> {
    let deadline = Instant::now() + RETRY_TIME_LIMIT;
    let lock = node.retry_locks.of(object).await;
    let kind = node.view(|view| view.catalog().get(object).map(|found| found.spec.kind()))?;
    let mut kept = Kept::default();
    let mut least_waiting = u64::MAX;
    let mut shrunk_at = Instant::now();
    while !scan.is_done() && Instant::now() < deadline {
        let guard = lock.lock().await;
        let local_node = node.view(ClusterView::local_node)?;
        if local_node != Some(leader(node)?) {
            return Err(try_again("the leader has changed during the retry"));
        }
        // This comes first, so that it includes a message that fails during the step.
        let room = Room::read(node, object, scan.partition()).await?;
        let (page, page_end) = scan.peek(node).await?;
        let now = node.cluster.clock().now();
        let stays = |letter: &Upcoming| is_undeliverable(kind, letter, now);
        let staying_count = page.iter().take_while(|letter| stays(letter)).count();
        if let Some(last) = page[..staying_count].last() {
            scan.skip(node, last.offset).await?;
            kept.undeliverable += staying_count as u64;
            continue;
        }
        let first_staying = page.iter().find(|letter| stays(letter));
        let live_end = first_staying.map_or(page_end, |letter| letter.offset);
        let letters: Vec<(Offset, u64)> = page
            .iter()
            .take_while(|letter| letter.offset < live_end)
            .map(|letter| (letter.offset, letter.bytes))
            .collect();
        match room.plan(&letters, live_end) {
            Step::RetryUntil(end) => {
                scan.step_until(node, BulkAction::Retry, end).await?;
                least_waiting = u64::MAX;
            }
            Step::Skip(offset) => {
                scan.skip(node, offset).await?;
                kept.without_room += 1;
            }
            Step::Wait => {
                drop(guard);
                if room.waiting_bytes < least_waiting {
                    least_waiting = room.waiting_bytes;
                    shrunk_at = Instant::now();
                } else if shrunk_at.elapsed() >= STALL_TIME {
                    let rest = count_rest(node, scan.clone()).await;
                    scan.abandon();
                    kept.without_room =
                        rest.map_or(room.dead_letters, |rest| kept.without_room + rest);
                    return Ok(kept);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(kept)
}

fn is_undeliverable(kind: Option<ObjectKind>, letter: &Upcoming, now: Timestamp) -> bool {
    let has_expired = letter.expires.is_some_and(|time| time <= now);
    match kind {
        Some(ObjectKind::Queue) => has_expired,
        Some(ObjectKind::Source) => has_expired || letter.is_unpublishable,
        _ => false,
    }
}

/// `None` if they cannot be counted in time.
async fn count_rest(node: &LocalNode, mut scan: Scan) -> Option<u64> {
    scan.count = 0;
    let result = scan
        .run_for(node, BulkAction::Count, COUNT_TIME_LIMIT)
        .await;
    (result.is_ok() && scan.is_done()).then_some(scan.count)
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Retries the selected dead letters before this offset.
    RetryUntil(Offset),
    /// This one would not fit even if nothing were waiting.
    Skip(Offset),
    Wait,
}

/// Apart from `free_bytes`, these describe the whole object.
#[derive(Default)]
struct Room {
    max_bytes: u64,
    waiting_bytes: u64,
    dead_letters: u64,
    /// What a retry may add to one partition.
    free_bytes: u64,
}

impl Room {
    async fn read(
        node: &LocalNode,
        object: ObjectId,
        partition: ObjectId,
    ) -> Result<Self, Problem> {
        let mut room = Self::default();
        let mut own_bytes = 0;
        for (id, sizes) in messages::partition_sizes(node, object).await? {
            room.waiting_bytes += sizes.waiting.bytes;
            room.dead_letters += sizes.dead_letters.messages;
            if id == partition {
                own_bytes = sizes.waiting.bytes;
            }
        }
        let catalog = node.view(|view| view.catalog().clone())?;
        let spec = catalog.get(object).map(|found| &found.spec);
        let is_refusing_source = spec.is_some_and(|spec| {
            spec.kind() == ObjectKind::Source && spec.overflow == Overflow::Refuse
        });
        if is_refusing_source {
            // A source that refuses when full drops nothing, so a retry need not wait for room.
            room.max_bytes = u64::MAX;
            room.free_bytes = u64::MAX;
            return Ok(room);
        }
        room.max_bytes = spec.map_or(0, |spec| spec.max_bytes);
        let own_limit = partition_limit(&catalog, partition, room.max_bytes);
        // The total matters too, because a partition that grows lowers the limits of the others.
        let in_object = (room.max_bytes / 2).saturating_sub(room.waiting_bytes);
        let in_partition = (own_limit / 2).saturating_sub(own_bytes);
        room.free_bytes = in_object.min(in_partition);
        Ok(room)
    }

    /// `letters` are the offsets and sizes of the selected dead letters before `page_end`.
    fn plan(&self, letters: &[(Offset, u64)], page_end: Offset) -> Step {
        let Some((&(first, mut taken), later)) = letters.split_first() else {
            return Step::RetryUntil(page_end);
        };
        if taken > self.max_bytes / 2 {
            return Step::Skip(first);
        }
        if taken > self.free_bytes {
            return Step::Wait;
        }
        let step_bytes = self.free_bytes.min(self.max_bytes / STEPS_PER_LIMIT);
        for &(offset, bytes) in later {
            taken += bytes;
            if taken > step_bytes {
                return Step::RetryUntil(offset);
            }
        }
        Step::RetryUntil(page_end)
    }
}

/// No more than the limit that the partition's leader applies, under either policy. The leader knows
/// only the sizes that the other partitions have reported.
fn partition_limit(catalog: &Catalog, partition: ObjectId, max_bytes: u64) -> u64 {
    let mut limit = max_bytes;
    for other in catalog.live_partitions_of(partition) {
        if other.id() != partition {
            limit = limit.saturating_sub(catalog.usage(other.id()).waiting_bytes);
        }
    }
    let cap_bytes = catalog.usage(partition).cap_bytes;
    cap_bytes.map_or(limit, |cap| limit.min(cap))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_leaves_what_a_source_cannot_publish() {
        let now = Timestamp::new(5);
        for (expires, is_unpublishable, expected) in [
            (None, false, false),
            (None, true, true),
            (Some(now), false, true),
            (Some(now.plus_millis(1)), false, false),
        ] {
            let letter = Upcoming {
                offset: Offset::default(),
                bytes: 1,
                expires,
                is_unpublishable,
            };
            let stays = |kind| is_undeliverable(Some(kind), &letter, now);
            assert_eq!(stays(ObjectKind::Source), expected);
            assert!(!stays(ObjectKind::Sink));
        }
    }

    #[test]
    fn retry_step_takes_only_what_fits() {
        let at = Offset::new;
        for (free_bytes, sizes, expected) in [
            (400, vec![], Step::RetryUntil(at(9))),
            (400, vec![50, 50], Step::RetryUntil(at(9))),
            (400, vec![50, 50, 50], Step::RetryUntil(at(2))),
            (99, vec![50, 50], Step::RetryUntil(at(1))),
            (49, vec![50, 1], Step::Wait),
            (400, vec![400, 1], Step::RetryUntil(at(1))),
            (400, vec![401, 1], Step::Skip(at(0))),
        ] {
            let room = Room {
                max_bytes: 800,
                free_bytes,
                ..Room::default()
            };
            let letters: Vec<(Offset, u64)> = (0..9).map(at).zip(sizes).collect();
            assert_eq!(room.plan(&letters, at(9)), expected, "{letters:?}");
        }
    }
}
