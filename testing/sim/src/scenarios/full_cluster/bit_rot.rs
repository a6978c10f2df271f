//! Damages different entries of the message log on all cores, whether or not they are running.

use std::sync::Arc;

use quorate_checkers::rng::Rng;
use quorate_raft_store::Tree;

use crate::cluster::machine::Machine;

const DAMAGED_PERCENT: u64 = 5;

/// Damages some entries that all `cores` have intact, each on one of them, and some snapshot
/// points. Returns the number of entries.
pub(super) fn inject(cores: &[Arc<Machine>], shard: u8, rng: &mut Rng) -> u64 {
    let disks = cores.iter().map(|core| core.storage.shard(shard));
    let Some(disks) = disks.collect::<Option<Vec<_>>>() else {
        return 0;
    };
    let logs: Vec<_> = disks.iter().map(|disk| disk.durable(Tree::Log)).collect();
    let mut count = 0;
    for (key, value) in &logs[0] {
        let is_first_part = key.ends_with(&[0, 0]);
        let is_everywhere = logs.iter().all(|log| log.get(key) == Some(value));
        if is_first_part && is_everywhere && rng.percent(DAMAGED_PERCENT) {
            let position = rng.below(value.len() as u64) as usize;
            rng.pick(&disks).damage(Tree::Log, key, position);
            count += 1;
        }
    }
    for disk in &disks {
        for (key, value) in disk.durable(Tree::Points) {
            if rng.percent(1) {
                disk.damage(Tree::Points, &key, rng.below(value.len() as u64) as usize);
            }
        }
    }
    count
}

pub(super) fn start_scrub(machine: &Machine) {
    if let Some(core) = machine.core_node() {
        core.start_scrub();
    }
}
