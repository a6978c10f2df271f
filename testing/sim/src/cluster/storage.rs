//! The persistent storage of one machine: its identity, its clock skew and one disk per Raft store.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_checkers::rng::Rng;
use quorate_model::ids::NodeId;

use crate::engine::disk::SimDisk;
use crate::engine::runtime::lock;

#[derive(Debug, Default)]
pub struct MachineStorage {
    /// The encoded node identity. Writes are atomic and immediately durable.
    identity: Mutex<Option<Vec<u8>>>,
    clock_skew_ms: AtomicU64,
    /// Keyed by node ID and store number: 0 is the metadata group, 1 and up are message log shards.
    stores: Mutex<BTreeMap<(NodeId, u8), Arc<SimDisk>>>,
    is_failing: AtomicBool,
}

impl MachineStorage {
    pub fn load_identity(&self) -> Option<Vec<u8>> {
        lock(&self.identity).clone()
    }

    pub fn save_identity(&self, bytes: Vec<u8>) {
        lock(&self.identity).replace(bytes);
    }

    pub fn load_clock_skew(&self) -> u64 {
        self.clock_skew_ms.load(Ordering::Relaxed)
    }

    pub fn save_clock_skew(&self, skew_ms: u64) {
        self.clock_skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    pub fn open_store(&self, node: NodeId) -> Arc<SimDisk> {
        self.open(node, 0, || format!("the store of {node}"))
    }

    pub fn open_shard(&self, node: NodeId, shard: u8, may_create: bool) -> Option<Arc<SimDisk>> {
        let exists = lock(&self.stores).contains_key(&(node, shard + 1));
        (exists || may_create)
            .then(|| self.open(node, shard + 1, || format!("shard {shard} of {node}")))
    }

    /// The store of a shard, under any node ID.
    pub fn shard(&self, shard: u8) -> Option<Arc<SimDisk>> {
        let stores = lock(&self.stores);
        let found = stores.iter().find(|((_, number), _)| *number == shard + 1);
        found.map(|(_, disk)| Arc::clone(disk))
    }

    pub fn has_damaged_entries(&self) -> bool {
        lock(&self.stores)
            .values()
            .any(|disk| disk.has_damaged_entries())
    }

    pub fn delete_shard(&self, node: NodeId, shard: u8) {
        lock(&self.stores).remove(&(node, shard + 1));
    }

    fn open(&self, node: NodeId, store_number: u8, name: impl FnOnce() -> String) -> Arc<SimDisk> {
        let mut stores = lock(&self.stores);
        let store = stores.entry((node, store_number));
        Arc::clone(store.or_insert_with(|| Arc::new(SimDisk::new(name()))))
    }

    pub fn has_store(&self, node: NodeId) -> bool {
        lock(&self.stores).contains_key(&(node, 0))
    }

    /// Deletes the stores of all node IDs except `node`, or every store if `node` is `None`.
    pub fn discard_stores_except(&self, node: Option<NodeId>) {
        lock(&self.stores).retain(|(owner, _), _| Some(*owner) == node);
    }

    pub fn wipe(&self) {
        lock(&self.identity).take();
        self.save_clock_skew(0);
        self.discard_stores_except(None);
    }

    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    pub fn set_failing(&self, failing: bool) {
        self.is_failing.store(failing, Ordering::Relaxed);
        for store in lock(&self.stores).values() {
            store.set_failing(failing);
        }
    }

    /// Simulates a power loss on every store. Returns `(surviving, total)` counts of the unsynced
    /// write batches.
    pub fn lose_power(&self, rng: &mut Rng) -> (usize, usize) {
        let stores = lock(&self.stores);
        let counts = stores.values().map(|store| store.lose_power(rng));
        counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
    }
}
