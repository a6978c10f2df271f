//! MQTT packet identifiers, and how the broker assigns them to outbound messages.
//!
//! The lower half of the ID space is allocated sequentially and wraps around. The upper half is for
//! messages from the message log, whose IDs are derived from their shard and offset, so that every
//! node retransmits a message under the same ID. The highest IDs serve the same purpose for the
//! retained messages that a persistent session gets after a SUBSCRIBE.
//!
//! Each connection of a persistent session uses one [`IdRange`] of the lower half. A QoS 1 message
//! whose derived ID is taken gets a *substitute* from there.

use std::num::NonZeroU16;
use std::ops::Range;

use quorate_model::ids::Offset;
use quorate_model::session::id_range::IdRange;

/// Highest sequentially allocated ID. Higher IDs are reserved for messages from the message log.
const MAX_SEQUENTIAL_ID: u16 = i16::MAX as u16;
const REPLAY_ID_COUNT: u16 = 256;
const LOG_ID_COUNT: u16 = u16::MAX - MAX_SEQUENTIAL_ID - REPLAY_ID_COUNT;

/// A non-zero MQTT packet identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketId(NonZeroU16);

impl PacketId {
    pub const FIRST: Self = Self(NonZeroU16::MIN);
    /// Number of sequential IDs, which bounds the number of messages in flight to one client.
    pub const SEQUENTIAL_COUNT: u16 = MAX_SEQUENTIAL_ID;
    /// Number of IDs in an [`IdRange`].
    pub const RANGE_LEN: u16 = MAX_SEQUENTIAL_ID / IdRange::COUNT as u16;

    /// Returns `None` for 0, which is not a valid packet identifier.
    pub fn new(id: u16) -> Option<Self> {
        NonZeroU16::new(id).map(Self)
    }

    pub const fn get(self) -> u16 {
        self.0.get()
    }

    /// Derives the ID of the message at `offset` in `shard`, which counts from the first of the
    /// `shard_count` in its generation.
    ///
    /// Each shard cycles through its own range of IDs, so two messages share an ID only if they are
    /// in the same shard and their offsets differ by a multiple of the size of that range.
    pub fn for_log_message(shard: u8, shard_count: u8, offset: Offset) -> Self {
        let ids_per_shard = Self::ids_per_shard(shard_count);
        let shard_count = u16::from(shard_count).max(1);
        let base = MAX_SEQUENTIAL_ID + 1 + ids_per_shard * (u16::from(shard) % shard_count);
        let index = offset.get() % u64::from(ids_per_shard);
        Self::new(base + index as u16).unwrap_or(Self::FIRST)
    }

    /// The number of offsets after which the IDs of a shard's messages repeat.
    pub(crate) fn ids_per_shard(shard_count: u8) -> u16 {
        LOG_ID_COUNT / u16::from(shard_count).max(1)
    }

    /// Derives the ID of a persistent session's retained message from its number in the replay.
    pub fn for_replayed_message(offset: Offset) -> Self {
        let index = offset.get() % u64::from(REPLAY_ID_COUNT);
        Self::new(MAX_SEQUENTIAL_ID + 1 + LOG_ID_COUNT + index as u16).unwrap_or(Self::FIRST)
    }

    pub const fn is_sequential(self) -> bool {
        self.get() <= MAX_SEQUENTIAL_ID
    }

    pub fn all_in(range: IdRange) -> Range<Self> {
        let start = NonZeroU16::MIN.saturating_add(u16::from(range.index()) * Self::RANGE_LEN);
        Self(start)..Self(start.saturating_add(Self::RANGE_LEN))
    }

    /// Returns the next sequential ID, wrapping around to 1.
    #[must_use]
    pub fn next(self) -> Self {
        match self.get() {
            MAX_SEQUENTIAL_ID.. => Self::FIRST,
            id => Self::new(id + 1).unwrap_or(Self::FIRST),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_log_and_replay_offsets_get_distinct_ids() {
        for shard_count in [1, 4, 255] {
            let replayed = (0..256).map(Offset::new);
            let replayed = replayed.map(PacketId::for_replayed_message);
            let mut ids: std::collections::BTreeSet<_> = replayed.collect();
            let ids_per_shard = LOG_ID_COUNT / u16::from(shard_count);
            for shard in 0..shard_count {
                let offsets = (1_000..).take(ids_per_shard.into()).map(Offset::new);
                ids.extend(
                    offsets.map(|offset| PacketId::for_log_message(shard, shard_count, offset)),
                );
            }
            let log_ids = usize::from(ids_per_shard) * usize::from(shard_count);
            assert_eq!(ids.len(), 256 + log_ids);
            assert!(ids.iter().all(|id| id.get() > MAX_SEQUENTIAL_ID));
        }
    }
}
