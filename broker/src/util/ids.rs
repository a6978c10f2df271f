//! The identifiers by which components refer to each other's connections, sessions and publishes.

use quorate_model::ids::Revision;
use quorate_mqtt::message::SessionNumber;

/// Identifies a connection in its reactor's slab. The generation distinguishes successive
/// connections in the same slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionKey {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

/// A session's index in its reactor's table. It is reused after the session is removed, so work
/// that outlasts the current call holds a [`SessionHandle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionKey(pub(crate) u32);

/// Refers to a session that may have ended. Numbers are never reused, so a handle cannot reach a
/// later session with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SessionHandle {
    pub(crate) key: SessionKey,
    pub(crate) number: SessionNumber,
}

/// Identifies a publish whose ack waits for confirmations. The generation distinguishes reuses of
/// the index, so that a late confirmation cannot match a newer publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PendingAckId {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// The maximum number of reactors, because a [`ReactorSet`] has one bit for each.
pub(crate) const MAX_REACTORS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReactorNumber(pub(crate) u8);

/// Locates a session: the reactor that owns it, and its key in that reactor's session table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionAddr {
    pub(crate) reactor: ReactorNumber,
    pub(crate) session: SessionKey,
}

/// A bit set of reactors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReactorSet(u64);

impl ReactorNumber {
    /// # Panics
    /// If `number` is not below `MAX_REACTORS`.
    pub(crate) fn new(number: usize) -> Self {
        assert!(
            number < MAX_REACTORS,
            "reactor number {number} is out of range"
        );
        Self(number as u8)
    }

    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }
}

impl ReactorSet {
    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) const fn insert(&mut self, reactor: ReactorNumber) {
        self.0 |= 1 << reactor.0;
    }
}

impl Iterator for ReactorSet {
    type Item = ReactorNumber;

    /// Removes and returns the lowest reactor number.
    fn next(&mut self) -> Option<ReactorNumber> {
        let lowest = self.0.trailing_zeros();
        (self.0 != 0).then(|| {
            self.0 &= self.0 - 1;
            ReactorNumber(lowest as u8)
        })
    }
}

/// Numbers the periods in which the node has held a lease without interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeasePeriod(pub(crate) u64);

/// Identifies the session shards and the partitions that take new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogGeneration {
    /// The end of those shards. Sessions have a position in each shard before it.
    pub(crate) shards: u8,
    /// The revision of the latest change in any object's number of partitions.
    pub(crate) partitions: Revision,
}

impl LogGeneration {
    /// That of a reactor which has yet to learn of the log.
    pub(crate) const UNKNOWN: Self = Self {
        shards: 0,
        partitions: Revision::new(0),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_iterates_in_ascending_order() {
        let mut set = ReactorSet::default();
        assert!(set.is_empty());
        for number in [63, 0, 7, 7] {
            set.insert(ReactorNumber::new(number));
        }
        assert!(!set.is_empty());
        let members: Vec<_> = set.map(ReactorNumber::index).collect();
        assert_eq!(members, [0, 7, 63]);
    }
}
