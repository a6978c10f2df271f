//! The number that ties an acknowledgement to what it acknowledges.

use std::num::NonZeroU16;

use quorate_model::ids::Offset;

/// Those up to it go round. Those above are for messages of the message log.
const LAST: u16 = i16::MAX as u16;
const LOGGED: u16 = u16::MAX - LAST;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketId(NonZeroU16);

impl PacketId {
    pub const FIRST: Self = Self(NonZeroU16::MIN);
    /// How many go round. No more messages than that may be under way to a client.
    pub const ROUND: u16 = LAST;

    /// None for 0, which no packet may have.
    pub fn new(id: u16) -> Option<Self> {
        NonZeroU16::new(id).map(Self)
    }

    pub const fn get(self) -> u16 {
        self.0.get()
    }

    /// That of a message of the message log, wherever and however often it is sent. It is that of
    /// others of the same shard, too, far from it.
    pub fn of_logged(shard: u8, shards: u8, number: Offset) -> Self {
        let shards = u16::from(shards).max(1);
        let window = LOGGED / shards;
        let first = LAST + 1 + window * (u16::from(shard) % shards);
        let within = number.get() % u64::from(window);
        Self::new(first + within as u16).unwrap_or(Self::FIRST)
    }

    /// Whether it is one of those that go round.
    pub const fn goes_round(self) -> bool {
        self.get() <= LAST
    }

    /// The one after it; after the last comes the first.
    #[must_use]
    pub fn next(self) -> Self {
        match self.get() {
            LAST.. => Self::FIRST,
            id => Self::new(id + 1).unwrap_or(Self::FIRST),
        }
    }

    /// How often [`next`](Self::next) leads from here to there.
    pub fn distance(self, other: Self) -> u16 {
        match other.get().checked_sub(self.get()) {
            Some(distance) => distance,
            // There is no id 0 in between.
            None => LAST - (self.get() - other.get()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_is_the_number_of_steps() {
        let id = |id| PacketId::new(id).unwrap_or(PacketId::FIRST);
        for (from, to, steps) in [
            (1, 1, 0),
            (1, 2, 1),
            (32_767, 1, 1),
            (32_762, 3, 8),
            (1, 32_767, 32_766),
            (2, 1, 32_766),
        ] {
            assert_eq!(id(from).distance(id(to)), steps, "from {from} to {to}");
            let mut at = id(from);
            (0..steps).for_each(|_| at = at.next());
            assert_eq!(at, id(to));
        }
    }

    #[test]
    fn neighbours_in_the_log_have_ids_of_their_own() {
        for shards in [1, 4, 255] {
            let mut ids = std::collections::BTreeSet::new();
            for shard in 0..shards {
                let ids_of = (1_000..1_128).map(Offset::new);
                ids.extend(ids_of.map(|it| PacketId::of_logged(shard, shards, it)));
            }
            assert_eq!(ids.len(), 128 * usize::from(shards));
            assert!(!ids.iter().any(|id| id.goes_round()));
        }
    }
}
