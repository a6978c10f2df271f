//! Repairs the marked records of one shard: fetches each entry from a replica that has it, and
//! computes each snapshot point again from its entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::ShardIndex;
use quorate_raft_store::types::{Entry, LogId};
use quorate_raft_store::{StoreError, StoreHealth, StoreScrubber};
use tokio::time::{Instant, sleep};

use crate::message_log::Shard;
use crate::message_log::retention::lost;
use crate::message_log::server::LogServer;
use crate::scrub::copies::{Replicas, Search};
use crate::scrub::status::{Scrub, Unrepaired};

/// The delay between rounds doubles while they leave damage behind.
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(3);
const BYTES_PER_SECOND: f64 = 32e6;
/// How long a round looks for flipped bits. An entry is not reported until it has had its turn.
const RECONSTRUCTION_TIME: Duration = Duration::from_secs(2);

pub(crate) struct ShardRepair {
    scrub: Arc<Scrub>,
    log: Arc<LogServer>,
    number: u8,
    /// The marked entries for which single-bit correction has failed. It is not tried again.
    uncorrectable: BTreeSet<LogId>,
}

impl ShardRepair {
    pub(crate) const fn new(scrub: Arc<Scrub>, log: Arc<LogServer>, number: u8) -> Self {
        Self {
            scrub,
            log,
            number,
            uncorrectable: BTreeSet::new(),
        }
    }

    /// Repairs a running replica. Never returns.
    pub(crate) async fn run(mut self, health: StoreHealth) {
        let mut damage = health.watch_damage();
        let mut delay = MIN_DELAY;
        loop {
            if self.round().await {
                delay = MIN_DELAY;
                // `health` is a sender, so this cannot fail.
                let _ = damage
                    .wait_for(|found| found.entries.len() + found.points.len() > 0)
                    .await;
            } else {
                sleep(delay).await;
                delay = MAX_DELAY.min(delay * 2);
            }
        }
    }

    /// Repairs a store until its replica can start or it has failed, and then closes it.
    pub(crate) async fn run_before_start(mut self, store: StoreScrubber) {
        let health = store.health();
        let mut delay = MIN_DELAY;
        loop {
            self.round().await;
            if !store.has_unapplied_damage() || health.is_closed() || health.error().is_some() {
                break;
            }
            sleep(delay).await;
            delay = MAX_DELAY.min(delay * 2);
        }
        drop(self);
        store.close().await;
    }

    /// Tries each marked record once, and returns whether all were repaired.
    async fn round(&mut self) -> bool {
        let Some(store) = self.log.shards.scrubber(self.number) else {
            return false;
        };
        let shard = self.log.shards.get(self.number);
        let Ok(mut unrepaired) = self.repair_entries(&store, shard.as_ref()).await else {
            return false;
        };
        let mut is_complete = unrepaired.entries.is_empty();
        if let Some(shard) = &shard {
            let points = store.health().damage().points.clone();
            for index in points {
                is_complete &= self.repair_point(&store, shard, index).await.is_ok();
            }
            shard.dispatcher.wake();
            if let Some(last) = unrepaired.entries.last()
                && !unrepaired.is_stalled
            {
                // Without a later point, this replica would need the entry after a crash.
                if store.point_from(last.index).is_none() {
                    let _ = lost::take_point(&self.log, shard).await;
                }
                let messages = lost::describe(&self.log, shard, &unrepaired.entries);
                unrepaired.messages = messages.await.ok();
            }
        }
        self.publish(unrepaired);
        is_complete
    }

    async fn repair_entries(
        &mut self,
        store: &StoreScrubber,
        shard: Option<&Shard>,
    ) -> Result<Unrepaired, StoreError> {
        let marked = store.health().damage().entries.clone();
        self.uncorrectable
            .retain(|id| marked.contains_key(&id.index));
        let mut first_reconstruction = None;
        let mut replicas = Replicas::of(&self.log, self.number);
        let mut unrepaired = Unrepaired::default();
        for (index, term) in marked {
            let id = LogId::new_term_index(term, index);
            let can_rebuild = match replicas.search(id).await {
                Search::Found(entry, bytes) => {
                    self.write(store, entry, bytes).await?;
                    continue;
                }
                Search::NotFound { can_rebuild, .. } => can_rebuild,
            };
            if !self.uncorrectable.contains(&id) {
                let started = first_reconstruction.get_or_insert_with(Instant::now);
                if started.elapsed() > RECONSTRUCTION_TIME {
                    continue;
                }
                if let Some(entry) = store.run(move |store| Ok(store.reconstruct(id))).await? {
                    self.write(store, entry, 0).await?;
                    continue;
                }
                self.uncorrectable.insert(id);
            }
            if store.health().damage().entries.get(&index) != Some(&term) {
                continue;
            }
            let applied = shard.map(|shard| *shard.replica.watch_applied().borrow());
            let is_unapplied = index >= applied.unwrap_or_else(|| store.restored_end());
            if is_unapplied && can_rebuild {
                let location = format!("entry {index} of message log shard {}", self.number);
                let error = StoreError::corrupt(location, "no other core can send it");
                store.health().fail(&error);
                return Err(error);
            }
            unrepaired.is_stalled |= is_unapplied;
            unrepaired.entries.push(id);
        }
        unrepaired.awaited = replicas.silent;
        Ok(unrepaired)
    }

    async fn write(
        &self,
        store: &StoreScrubber,
        entry: Entry,
        fetched_bytes: usize,
    ) -> Result<(), StoreError> {
        let index = entry.log_id.index;
        store.run(move |store| store.repair_entry(&entry)).await?;
        let shard = self.number;
        tracing::warn!(shard, index, fetched_bytes, "repaired a damaged log entry");
        self.scrub.status.lock().fetched_bytes += fetched_bytes as u64;
        self.record_repair();
        sleep(Duration::from_secs_f64(
            fetched_bytes as f64 / BYTES_PER_SECOND,
        ))
        .await;
        Ok(())
    }

    async fn repair_point(
        &self,
        store: &StoreScrubber,
        shard: &Shard,
        index: u64,
    ) -> Result<(), StoreError> {
        let shard = shard.clone();
        let repair = move |store: &StoreScrubber| {
            let record = shard.rebuild_point(ShardIndex::new(index))?;
            let is_needed = record.is_some();
            store.repair_point(index, record).map(|()| is_needed)
        };
        if store.run(repair).await? {
            tracing::warn!(shard = self.number, index, "rebuilt a damaged index block");
            self.record_repair();
        }
        Ok(())
    }

    fn record_repair(&self) {
        self.scrub
            .record_repairs(1, self.log.peers.core().entry_time());
        // Damage tends to come with more.
        if !self.scrub.status.lock().is_running {
            self.scrub.start.notify_one();
        }
    }

    fn publish(&self, unrepaired: Unrepaired) {
        let shard = self.number;
        let mut status = self.scrub.status.lock();
        let previous = status.unrepaired.remove(&shard);
        let Some(first) = unrepaired.entries.first() else {
            return;
        };
        if previous.is_none_or(|previous| previous.entries != unrepaired.entries) {
            tracing::warn!(
                shard,
                entries = unrepaired.entries.len(),
                first = first.index,
                "found no copy of damaged log entries yet; see `quorate cluster scrub`"
            );
        }
        status.unrepaired.insert(shard, unrepaired);
    }
}

impl Drop for ShardRepair {
    fn drop(&mut self) {
        self.scrub.status.lock().unrepaired.remove(&self.number);
    }
}
