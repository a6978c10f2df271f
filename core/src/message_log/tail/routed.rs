//! Matches a shard's newest messages against the routes once, for the tail reads of all nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_model::ids::{NodeId, Offset, Revision};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_model::topic::index::MatchCache;
use quorate_raft_store::StoreError;
use tokio::sync::Mutex;

use crate::message_log::Shard;
use crate::message_log::shard::EntryRange;
use crate::state::core::Core;

/// How many bytes of entries are routed at a time.
const READ_BYTES: usize = 1 << 18;
const MAX_CACHED_BYTES: usize = 4 << 20;
const MAX_CACHED_BATCHES: usize = 256;
/// Bounds the time for which the cluster state is locked.
const MESSAGES_PER_LOCK: usize = 512;
/// Size of the route match cache. Topics tend to repeat within a batch.
const CACHED_TOPICS: usize = 64;

/// The most recently routed batches, oldest first. The lock is held while a batch is routed, so
/// that the other readers wait for it instead of repeating the work. It is never held while the
/// disk is read, or a node that lags would delay all others.
#[derive(Default)]
pub(crate) struct RoutedCache(Mutex<VecDeque<Arc<RoutedBatch>>>);

/// All messages from `start` up to `messages.next`, and the nodes that read each.
pub(super) struct RoutedBatch {
    start: Offset,
    messages: MessageBatch,
    revision: Revision,
    /// The index and byte position of each message that a node reads.
    readers: BTreeMap<NodeId, Vec<(u32, u32)>>,
}

impl RoutedCache {
    /// Returns a batch that contains offset `from` and was routed at `min_revision` or later, which
    /// `core` must have applied. `None` if `shard` has no message at `from` yet, or
    /// `core` has not applied the revision of its publisher.
    pub(super) async fn get(
        &self,
        shard: &Shard,
        core: &Core,
        from: Offset,
        min_revision: Revision,
    ) -> Result<Option<Arc<RoutedBatch>>, StoreError> {
        let mut batches = self.0.lock().await;
        let cached = batches.iter().rfind(|batch| {
            (batch.start..batch.end()).contains(&from) && batch.revision >= min_revision
        });
        if let Some(batch) = cached {
            return Ok(Some(Arc::clone(batch)));
        }
        let Some(entries) = shard.read_cached(from, READ_BYTES)? else {
            drop(batches);
            return match shard.read(from, READ_BYTES).await? {
                Some(entries) => RoutedBatch::from_entries(core, from, &entries).await,
                None => Ok(None),
            };
        };
        let Some(batch) = RoutedBatch::from_entries(core, from, &entries).await? else {
            return Ok(None);
        };
        batches.push_back(Arc::clone(&batch));
        let mut bytes = 0;
        let kept = batches
            .iter()
            .rev()
            .take(MAX_CACHED_BATCHES)
            .take_while(|batch| {
                bytes += batch.messages.bytes();
                bytes <= MAX_CACHED_BYTES
            });
        let evicted = batches.len() - kept.count().max(1);
        batches.drain(..evicted);
        Ok(Some(batch))
    }
}

async fn route(core: &Core, batch: &MessageBatch) -> BTreeMap<NodeId, Vec<(u32, u32)>> {
    let mut readers = BTreeMap::<NodeId, Vec<_>>::new();
    let mut messages = (0..).zip(batch.messages()).peekable();
    let mut position = 0;
    loop {
        core.read_local(|state| {
            let view = state.view();
            let mut cache = MatchCache::new(CACHED_TOPICS);
            for (index, message) in messages.by_ref().take(MESSAGES_PER_LOCK) {
                // Without a persistent consumer, the routes need not even be indexed.
                let targets = match message.filters.as_str() {
                    "" => &[],
                    _ => view.cached_log_readers(message.topic, &mut cache),
                };
                let addressees = message.addressees.iter().map(|addressee| addressee.node);
                for node in targets.iter().copied().chain(addressees) {
                    let selected = readers.entry(node).or_default();
                    // A node can be both a reader and an addressee, for several groups.
                    if selected.last() != Some(&(index, position)) {
                        selected.push((index, position));
                    }
                }
                position += message.encoded_len() as u32;
            }
        });
        if messages.peek().is_none() {
            return readers;
        }
        tokio::task::yield_now().await;
    }
}

impl RoutedBatch {
    /// `None` if `core` has not applied the revision of the first message's publisher.
    async fn from_entries(
        core: &Core,
        start: Offset,
        entries: &EntryRange,
    ) -> Result<Option<Arc<Self>>, StoreError> {
        let revision = core.read_local(|state| state.revision());
        let messages = entries.collect(revision, usize::MAX)?;
        if messages.next <= start {
            return Ok(None);
        }
        let readers = route(core, &messages).await;
        Ok(Some(Arc::new(Self {
            start,
            messages,
            revision,
            readers,
        })))
    }

    pub(super) const fn end(&self) -> Offset {
        self.messages.next
    }

    /// The routes were those of this revision or a later one.
    pub(super) const fn revision(&self) -> Revision {
        self.revision
    }

    /// The nodes that read any of the messages.
    pub(super) fn readers(&self) -> impl Iterator<Item = NodeId> {
        self.readers.keys().copied()
    }

    pub(super) fn read_by(&self, node: NodeId) -> impl Iterator<Item = FetchedMessage<'_>> {
        let selected = self.readers.get(&node).into_iter().flatten();
        selected.filter_map(|&(index, at)| self.messages.get(index as usize, at as usize))
    }
}
