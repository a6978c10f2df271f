//! Finds the smallest memory limits among the members.

use crate::cluster::member::Member;

/// The percentage of a core's memory for the indexes of all session shards together.
pub const SESSION_INDEX_PERCENT: u64 = 12;
/// The same for the object shard, whose messages are logged for far fewer keys.
pub const OBJECT_INDEX_PERCENT: u64 = 1;

/// The memory of which the default quotas are shares, in bytes. A table must fit into the smallest of
/// the nodes that hold it. `None` if none of them knows its memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SmallestMemory {
    pub of_cores: Option<u64>,
    /// Of the cores that also serve clients.
    pub of_serving_cores: Option<u64>,
    pub of_replicants: Option<u64>,
}

impl SmallestMemory {
    /// A core counts while it is down, because it must load the state again. A replicant that is down
    /// may never return.
    pub fn of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Self {
        let min = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        let mut smallest = Self::default();
        for member in members {
            if member.roles.is_core() {
                smallest.of_cores = min(smallest.of_cores, member.memory_limit);
                if member.roles.is_replicant() {
                    smallest.of_serving_cores = min(smallest.of_serving_cores, member.memory_limit);
                }
            } else if member.is_up() {
                smallest.of_replicants = min(smallest.of_replicants, member.memory_limit);
            }
        }
        smallest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::member::Liveness;
    use crate::ids::Timestamp;
    use crate::samples::{core, member, replicant};

    #[test]
    fn smallest_memory_counts_all_cores_and_the_replicants_that_are_up() {
        let node = |candidate, memory_limit, liveness| Member {
            memory_limit,
            liveness,
            ..member(candidate)
        };
        let down = Liveness::Down {
            since: Timestamp::new(1),
        };
        let members = [
            node(core(1), Some(64), Liveness::Up),
            node(core(2), Some(32), down),
            node(core(3), None, Liveness::Up),
            node(replicant(4), Some(8), Liveness::Up),
            node(replicant(5), Some(1), down),
        ];
        let smallest = SmallestMemory::of(&members);
        assert_eq!(smallest.of_cores, Some(32));
        assert_eq!(smallest.of_replicants, Some(8));
    }
}
