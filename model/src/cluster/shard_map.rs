//! Which shards of the message log hold the sessions' messages, and which take new ones.
//!
//! A *resize* replaces all session shards by a new *generation* of them. The previous ones are then
//! *closed*: they keep their messages, but take no more. Publishers and consumers thus only ever
//! move forward, and all of a generation's messages precede those of the next.
//!
//! ```text
//! shard    0   1   | 2       | 3   4   5   6
//!          closed  | objects | current
//! ```
//!
//! See `docs/design/resize.md`.

use std::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Offset, Revision};
use crate::limits::MAX_SHARDS;
use crate::table::Row;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardMap {
    /// The session shards with which the cluster was formed. The object shard follows them.
    first: Generation,
    /// The oldest first. Their shards follow the object shard without gaps.
    later: Vec<Generation>,
    /// The number of shards that follow all these, and are being created for the next generation.
    prepared: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Generation {
    pub shards: Range<u8>,
    /// The revision from which brokers append to these shards.
    pub since: Revision,
    pub closure: Option<Closure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Closure {
    /// The shards have no message that was routed at this revision or later.
    pub revision: Revision,
    /// The end of each shard.
    pub ends: Vec<Offset>,
}

/// The steps of a resize. The operator takes the first, and the leader the others.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ResizeStep {
    /// Creates the shards of the next generation.
    Prepare { shards: u8 },
    /// Makes them current. Ignored unless the prepared shards start with `first`.
    Switch { first: u8 },
    /// Records where the previous generation ends. Ignored unless it starts with `first`.
    Close { first: u8, ends: Vec<Offset> },
}

/// How far a resize has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResizePhase {
    /// These shards are being created and replicated.
    Preparing(Range<u8>),
    /// Publishers move away from these shards, which have yet to be sealed.
    Closing(Range<u8>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum ResizeRejection {
    #[error("the cluster has no message log yet")]
    NoLog,
    #[error("another resize of the message log is in progress")]
    InProgress,
    #[error(
        "a resize needs at least one new shard, and this cluster can create {available} more: the \
         closed ones count towards its limit of {MAX_SHARDS}"
    )]
    TooManyShards { available: u8 },
}

impl Generation {
    /// The shard for the messages of the publisher with this hash.
    pub fn shard_of(&self, publisher: u64) -> u8 {
        let count = self.shards.len() as u64;
        self.shards.start + publisher.checked_rem(count).unwrap_or(0) as u8
    }

    /// Each shard with its end, if the generation is closed.
    pub fn ends(&self) -> impl Iterator<Item = (u8, Offset)> {
        let ends = self.closure.iter().flat_map(|closure| &closure.ends);
        self.shards.clone().zip(ends.copied())
    }
}

impl ShardMap {
    /// The map of a log that has never been resized.
    pub const fn initial(session_shards: u8) -> Self {
        Self {
            first: Generation {
                shards: 0..session_shards,
                since: Revision::new(0),
                closure: None,
            },
            later: Vec::new(),
            prepared: 0,
        }
    }

    pub const fn object_shard(&self) -> u8 {
        self.first.shards.end
    }

    pub fn generations(&self) -> impl DoubleEndedIterator<Item = &Generation> {
        std::iter::once(&self.first).chain(&self.later)
    }

    /// The generation that takes new messages.
    pub fn current(&self) -> &Generation {
        self.later.last().unwrap_or(&self.first)
    }

    /// The shards that can hold messages for sessions and groups, in ascending order.
    pub fn session_shards(&self) -> impl Iterator<Item = u8> {
        self.generations()
            .flat_map(|generation| generation.shards.clone())
    }

    /// The number of all shards, including the object shard and the prepared ones.
    pub fn shard_count(&self) -> usize {
        let object_shards_end = usize::from(self.object_shard()) + 1;
        object_shards_end.max(self.current().shards.end.into()) + usize::from(self.prepared)
    }

    /// The generation that `shard` belongs to, or is being prepared for, as its range of shards.
    pub fn peers_of(&self, shard: u8) -> Option<Range<u8>> {
        let ranges = self
            .generations()
            .map(|generation| generation.shards.clone());
        let mut ranges = ranges.chain([self.prepared_shards()]);
        ranges.find(|shards| shards.contains(&shard))
    }

    pub fn closed_shards(&self) -> impl Iterator<Item = u8> {
        let ends = self.generations().flat_map(Generation::ends);
        ends.map(|(shard, _)| shard)
    }

    /// `None` unless the shard is closed.
    pub fn end_of(&self, shard: u8) -> Option<Offset> {
        let mut ends = self.generations().flat_map(Generation::ends);
        ends.find_map(|(closed, end)| (closed == shard).then_some(end))
    }

    pub fn is_closed(&self, shard: u8) -> bool {
        self.end_of(shard).is_some()
    }

    fn prepared_shards(&self) -> Range<u8> {
        let end = self.shard_count() as u8;
        end - self.prepared..end
    }

    /// `None` unless a resize is in progress.
    pub fn phase(&self) -> Option<ResizePhase> {
        if self.prepared > 0 {
            return Some(ResizePhase::Preparing(self.prepared_shards()));
        }
        let previous = self.generations().nth_back(1)?;
        let is_open = previous.closure.is_none();
        is_open.then(|| ResizePhase::Closing(previous.shards.clone()))
    }

    /// The most shards that the next generation can have.
    pub fn available(&self) -> u8 {
        usize::from(MAX_SHARDS).saturating_sub(self.shard_count()) as u8
    }

    /// Whether the map is consistent, and describes a layout of `shard_count` shards.
    pub(crate) fn is_valid(&self, shard_count: u8) -> bool {
        let mut next = usize::from(self.object_shard()) + 1;
        for generation in &self.later {
            if usize::from(generation.shards.start) != next || generation.shards.is_empty() {
                return false;
            }
            next = generation.shards.end.into();
        }
        let has_all_ends = |generation: &Generation| {
            let closure = generation.closure.as_ref();
            closure.is_none_or(|closure| closure.ends.len() == generation.shards.len())
        };
        self.first.shards.start == 0
            && self.generations().all(has_all_ends)
            && self.current().closure.is_none()
            && self.shard_count() == usize::from(shard_count)
    }

    /// Takes `step` at `revision`, unless it no longer applies.
    pub(crate) fn apply(
        &mut self,
        step: &ResizeStep,
        revision: Revision,
    ) -> Result<(), ResizeRejection> {
        match (step, self.phase()) {
            // A retry of the operator's command.
            (ResizeStep::Prepare { shards }, Some(_)) if usize::from(*shards) == self.target() => {}
            (ResizeStep::Prepare { .. }, Some(_)) => return Err(ResizeRejection::InProgress),
            (ResizeStep::Prepare { shards }, None) if usize::from(*shards) == self.target() => {}
            (ResizeStep::Prepare { shards }, None) => {
                let available = self.available();
                if !(1..=available).contains(shards) {
                    return Err(ResizeRejection::TooManyShards { available });
                }
                self.prepared = *shards;
            }
            (ResizeStep::Switch { first }, Some(ResizePhase::Preparing(shards)))
                if shards.start == *first =>
            {
                self.prepared = 0;
                self.later.push(Generation {
                    shards,
                    since: revision,
                    closure: None,
                });
            }
            (ResizeStep::Close { first, ends }, Some(ResizePhase::Closing(shards)))
                if shards.start == *first && shards.len() == ends.len() =>
            {
                let previous = self.later.iter_mut().nth_back(1);
                previous.unwrap_or(&mut self.first).closure = Some(Closure {
                    revision,
                    ends: ends.clone(),
                });
            }
            (ResizeStep::Switch { .. } | ResizeStep::Close { .. }, _) => {}
        }
        Ok(())
    }

    /// The number of shards that take new messages once any resize has ended.
    pub fn target(&self) -> usize {
        if self.prepared > 0 {
            self.prepared.into()
        } else {
            self.current().shards.len()
        }
    }
}

impl Row for ShardMap {
    const TAG: u8 = 58;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(self.prepared));
        for generation in self.generations() {
            hasher.write_u64(u64::from(generation.shards.end));
            hasher.write_u64(generation.since.get());
            if let Some(closure) = &generation.closure {
                hasher.write_u64(closure.revision.get());
                for end in &closure.ends {
                    hasher.write_u64(end.get());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(map: &mut ShardMap, step: &ResizeStep) -> Result<(), ResizeRejection> {
        map.apply(step, Revision::new(9))?;
        assert!(map.is_valid(map.shard_count() as u8));
        Ok(())
    }

    #[test]
    fn resize_takes_each_step_once_and_in_order() {
        let mut map = ShardMap::initial(2);
        for (count, old, new) in [(4, 0..2, 3..7), (1, 3..7, 7..8)] {
            let steps = [
                ResizeStep::Prepare { shards: count },
                ResizeStep::Switch { first: new.start },
                ResizeStep::Close {
                    first: old.start,
                    ends: vec![Offset::new(5); old.len()],
                },
            ];
            let phases = [
                Some(ResizePhase::Preparing(new.clone())),
                Some(ResizePhase::Closing(old.clone())),
                None,
            ];
            for (index, phase) in phases.into_iter().enumerate() {
                // Later steps come too early, and earlier ones are repeated.
                for step in steps[index + 1..].iter().chain(&steps[..=index]) {
                    take(&mut map, step).unwrap();
                }
                assert_eq!(map.phase(), phase);
                let other = take(&mut map.clone(), &ResizeStep::Prepare { shards: 9 });
                assert_eq!(other.is_ok(), phase.is_none());
            }
            assert!(map.is_closed(old.start) && !map.is_closed(new.start));
            assert!((0..99).all(|hash| new.contains(&map.current().shard_of(hash))));
        }
        assert_eq!(map.object_shard(), 2);
        assert!(map.session_shards().eq([0, 1, 3, 4, 5, 6, 7]));
        for shards in [0, 57] {
            let rejection = ResizeRejection::TooManyShards { available: 56 };
            assert_eq!(
                take(&mut map, &ResizeStep::Prepare { shards }),
                Err(rejection)
            );
        }
    }
}
