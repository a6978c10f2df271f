//! What a machine keeps while no process runs on it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_model::ids::NodeId;

use crate::disk::SimDisk;
use crate::runtime::lock;
use quorate_checkers::rng::Rng;

#[derive(Debug, Default)]
pub struct Drive {
    /// As it was last written; a write of it is whole and durable, or is not.
    identity: Mutex<Option<Vec<u8>>>,
    /// Of the cluster's state under 0, and of the shards of the message log.
    stores: Mutex<BTreeMap<(NodeId, u8), Arc<SimDisk>>>,
}

impl Drive {
    pub fn load_identity(&self) -> Option<Vec<u8>> {
        lock(&self.identity).clone()
    }

    pub fn save_identity(&self, bytes: Vec<u8>) {
        lock(&self.identity).replace(bytes);
    }

    pub fn open_store(&self, node: NodeId) -> Arc<SimDisk> {
        self.open(node, 0, || format!("the store of {node}"))
    }

    pub fn open_shards(&self, node: NodeId, shards: u8) -> Vec<Arc<SimDisk>> {
        let numbers = 1..=shards;
        let disks =
            numbers.map(|number| self.open(node, number, || format!("shard {number} of {node}")));
        disks.collect()
    }

    fn open(&self, node: NodeId, number: u8, name: impl FnOnce() -> String) -> Arc<SimDisk> {
        let mut stores = lock(&self.stores);
        let store = stores.entry((node, number));
        Arc::clone(store.or_insert_with(|| Arc::new(SimDisk::new(name()))))
    }

    pub fn has_store(&self, node: NodeId) -> bool {
        lock(&self.stores).contains_key(&(node, 0))
    }

    pub fn discard_stores_except(&self, node: Option<NodeId>) {
        lock(&self.stores).retain(|(other, _), _| Some(*other) == node);
    }

    /// Returns how many unsynced batches survived, and of how many.
    pub fn lose_power(&self, rng: &mut Rng) -> (usize, usize) {
        let stores = lock(&self.stores);
        let lost = stores.values().map(|store| store.lose_power(rng));
        lost.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }
}
