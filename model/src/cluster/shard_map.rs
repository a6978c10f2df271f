//! Which shards of the message log hold objects, which hold the sessions' messages, and which of
//! those take new ones.
//!
//! A *resize* replaces all session shards by a new *generation* of them. The previous ones are then
//! *closed*: they keep their messages, but take no more. Publishers and consumers thus only ever
//! move forward, and all of a generation's messages precede those of the next.
//!
//! It also adds object shards, until there are as many of them. Those are never closed.
//!
//! ```text
//! shard    0      | 1   2   3 | 4   5   6
//!          closed | objects   | current
//! ```
//!
//! See `docs/design/resize.md`.

use std::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Offset, Revision};
use crate::limits::MAX_SHARDS;
use crate::object::ObjectShard;
use crate::table::Row;

pub const MAX_OBJECT_SHARDS: u8 = 16;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardMap {
    /// The session shards with which the cluster was formed. The first object shard follows them.
    first: Generation,
    /// The oldest first.
    later: Vec<Generation>,
    /// The other object shards, in ascending order. They fill the gaps between the generations.
    objects: Vec<u8>,
    /// The numbers of shards that follow all these, and are being created: first for objects, and then
    /// for the next generation.
    prepared_objects: u8,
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
    /// Creates the shards of the next generation, and any missing object shards.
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
            objects: Vec::new(),
            prepared_objects: 0,
            prepared: 0,
        }
    }

    /// The map of a new log, with object shards to match.
    pub(crate) fn spread(session_shards: u8) -> Self {
        let mut map = Self::initial(session_shards);
        let next = map.shard_count() as u8;
        let added = map.missing_object_shards(session_shards, 0);
        map.objects.extend(next..next + added);
        map
    }

    /// How many object shards to add for `target` session shards, of which `new` are added too.
    fn missing_object_shards(&self, target: u8, new: u8) -> u8 {
        let present = self.object_shards().count() as u8;
        let missing = target.min(MAX_OBJECT_SHARDS).saturating_sub(present);
        missing.min(self.available().saturating_sub(new))
    }

    /// Those that are in use, in ascending order.
    pub fn object_shards(&self) -> impl Iterator<Item = u8> {
        std::iter::once(self.first.shards.end).chain(self.objects.iter().copied())
    }

    /// Includes those that are being prepared.
    pub fn is_object_shard(&self, shard: u8) -> bool {
        self.object_shard(shard).is_some() || self.prepared_object_shards().contains(&shard)
    }

    pub fn object_shard(&self, number: u8) -> Option<ObjectShard> {
        let position = self.object_shards().position(|other| other == number)?;
        Some(ObjectShard(position as u8))
    }

    pub fn number_of(&self, shard: ObjectShard) -> Option<u8> {
        self.object_shards().nth(shard.0.into())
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

    /// The number of all shards, including the prepared ones.
    pub fn shard_count(&self) -> usize {
        let in_use = self.session_shards().count() + self.object_shards().count();
        in_use + usize::from(self.prepared_objects) + usize::from(self.prepared)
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

    fn prepared_object_shards(&self) -> Range<u8> {
        let end = self.prepared_shards().start;
        end - self.prepared_objects..end
    }

    pub(crate) fn use_prepared_object_shards(&mut self) {
        self.objects.extend(self.prepared_object_shards());
        self.prepared_objects = 0;
    }

    /// `None` unless a resize is in progress.
    pub fn phase(&self) -> Option<ResizePhase> {
        let prepared = self.prepared_object_shards().start..self.prepared_shards().end;
        if !prepared.is_empty() {
            return Some(ResizePhase::Preparing(prepared));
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
        let mut numbers = Vec::from_iter(self.session_shards().chain(self.object_shards()));
        numbers.sort_unstable();
        let is_numbered = (0..)
            .zip(numbers)
            .all(|(expected, number): (usize, u8)| expected == usize::from(number))
            && self.session_shards().is_sorted()
            && self.objects.is_sorted()
            && self
                .later
                .iter()
                .all(|generation| !generation.shards.is_empty());
        let has_all_ends = |generation: &Generation| {
            let closure = generation.closure.as_ref();
            closure.is_none_or(|closure| closure.ends.len() == generation.shards.len())
        };
        is_numbered
            && self.first.shards.start == 0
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
            (ResizeStep::Prepare { shards }, None) if usize::from(*shards) == self.target() => {
                self.prepared_objects = self.missing_object_shards(*shards, 0);
            }
            (ResizeStep::Prepare { shards }, None) => {
                let available = self.available();
                if !(1..=available).contains(shards) {
                    return Err(ResizeRejection::TooManyShards { available });
                }
                self.prepared_objects = self.missing_object_shards(*shards, *shards);
                self.prepared = *shards;
            }
            (ResizeStep::Switch { first }, Some(ResizePhase::Preparing(shards)))
                if shards.start == *first =>
            {
                let shards = self.prepared_shards();
                self.use_prepared_object_shards();
                self.prepared = 0;
                if !shards.is_empty() {
                    self.later.push(Generation {
                        shards,
                        since: revision,
                        closure: None,
                    });
                }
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
        hasher.write_u64(u64::from(self.prepared_objects));
        hasher.write_bytes(&self.objects);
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
    fn resize_to_the_same_number_only_adds_object_shards() {
        let mut map = ShardMap::initial(3);
        take(&mut map, &ResizeStep::Prepare { shards: 3 }).unwrap();
        assert!(map.is_object_shard(5) && map.object_shard(5).is_none());
        take(&mut map, &ResizeStep::Switch { first: 4 }).unwrap();
        assert_eq!(map, ShardMap::spread(3));
        assert!(map.object_shards().eq([3, 4, 5]));
    }

    #[test]
    fn resize_takes_each_step_once_and_in_order() {
        let mut map = ShardMap::initial(2);
        for (count, old, prepared, new) in [(4, 0..2, 3..10, 6..10), (1, 6..10, 10..11, 10..11)] {
            let steps = [
                ResizeStep::Prepare { shards: count },
                ResizeStep::Switch {
                    first: prepared.start,
                },
                ResizeStep::Close {
                    first: old.start,
                    ends: vec![Offset::new(5); old.len()],
                },
            ];
            let phases = [
                Some(ResizePhase::Preparing(prepared)),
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
        assert!(map.object_shards().eq([2, 3, 4, 5]));
        assert!(map.session_shards().eq([0, 1, 6, 7, 8, 9, 10]));
        for shards in [0, 54] {
            let rejection = ResizeRejection::TooManyShards { available: 53 };
            assert_eq!(
                take(&mut map, &ResizeStep::Prepare { shards }),
                Err(rejection)
            );
        }
    }
}
