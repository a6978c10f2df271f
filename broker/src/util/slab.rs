//! A slab allocator: stores values under small `u32` indices and never moves them in memory.

/// The number of slots allocated at a time.
const CHUNK_LEN: usize = 256;

/// A vector that reuses freed slots and grows in fixed-size chunks. Unlike reallocating a `Vec`,
/// adding a chunk neither moves the values nor briefly needs memory for two copies of them.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    chunks: Vec<Vec<Slot<T>>>,
    /// The head of the free list: the most recently freed slot.
    free_head: Option<u32>,
    len: usize,
}

#[derive(Debug)]
enum Slot<T> {
    Occupied(T),
    /// Links to the next slot in the free list.
    Vacant(Option<u32>),
}

impl<T> Slab<T> {
    pub(crate) const fn new() -> Self {
        Self {
            chunks: Vec::new(),
            free_head: None,
            len: 0,
        }
    }

    #[cfg(test)]
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the index that the next `insert` will use.
    pub(crate) fn next_index(&self) -> u32 {
        self.free_head.unwrap_or_else(|| self.slot_count())
    }

    /// The number of slots, occupied or not. Every index is below it.
    pub(crate) fn slot_count(&self) -> u32 {
        let full_chunk_slots = self.chunks.len().saturating_sub(1) * CHUNK_LEN;
        let last_chunk_len = self.chunks.last().map_or(0, Vec::len);
        u32::try_from(full_chunk_slots + last_chunk_len)
            .unwrap_or_else(|_| panic!("slab index overflows u32 at {full_chunk_slots} slots"))
    }

    pub(crate) fn insert(&mut self, value: T) -> u32 {
        let index = self.next_index();
        self.len += 1;
        if self.free_head.is_some() {
            let previous = std::mem::replace(self.slot_mut(index), Slot::Occupied(value));
            let Slot::Vacant(next) = previous else {
                panic!("slot {index} is on the free list but occupied");
            };
            self.free_head = next;
            return index;
        }
        match self.chunks.last_mut() {
            Some(last_chunk) if last_chunk.len() < CHUNK_LEN => {
                last_chunk.push(Slot::Occupied(value));
            }
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK_LEN);
                chunk.push(Slot::Occupied(value));
                self.chunks.push(chunk);
            }
        }
        index
    }

    /// # Panics
    /// If the slot is vacant.
    pub(crate) fn remove(&mut self, index: u32) -> T {
        let free_head = self.free_head;
        let previous = std::mem::replace(self.slot_mut(index), Slot::Vacant(free_head));
        let Slot::Occupied(value) = previous else {
            panic!("slot {index} is vacant");
        };
        self.len -= 1;
        self.free_head = Some(index);
        // Release all chunks once the slab is empty.
        if self.len == 0 {
            *self = Self::new();
        }
        value
    }

    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<&T> {
        let index = index as usize;
        match self.chunks.get(index / CHUNK_LEN)?.get(index % CHUNK_LEN)? {
            Slot::Occupied(value) => Some(value),
            Slot::Vacant(_) => None,
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        let index = index as usize;
        match self
            .chunks
            .get_mut(index / CHUNK_LEN)?
            .get_mut(index % CHUNK_LEN)?
        {
            Slot::Occupied(value) => Some(value),
            Slot::Vacant(_) => None,
        }
    }

    /// Iterates over the values in index order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        let slots = self.chunks.iter().flatten().zip(0..);
        slots.filter_map(|(slot, index)| match slot {
            Slot::Occupied(value) => Some((index, value)),
            Slot::Vacant(_) => None,
        })
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.chunks
            .iter_mut()
            .flatten()
            .filter_map(|slot| match slot {
                Slot::Occupied(value) => Some(value),
                Slot::Vacant(_) => None,
            })
    }

    fn slot_mut(&mut self, index: u32) -> &mut Slot<T> {
        let index = index as usize;
        &mut self.chunks[index / CHUNK_LEN][index % CHUNK_LEN]
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    fn index(&self, index: u32) -> &T {
        self.get(index)
            .unwrap_or_else(|| panic!("slot {index} is vacant"))
    }
}

impl<T> std::ops::IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        self.get_mut(index)
            .unwrap_or_else(|| panic!("slot {index} is vacant"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_never_move() {
        let mut slab = Slab::new();
        slab.insert(0);
        let first: *const i32 = &raw const slab[0];
        for value in 1..10_000 {
            assert_eq!(slab.insert(value), value as u32);
        }
        assert_eq!(&raw const slab[0], first);
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec(any::<(bool, u16)>(), 0..2_000)) {
            let mut slab = Slab::new();
            let mut map = BTreeMap::new();
            for (is_remove, value) in steps {
                let existing = map.keys().nth(usize::from(value) % map.len().max(1)).copied();
                match existing {
                    Some(index) if is_remove => {
                        prop_assert_eq!(Some(slab.remove(index)), map.remove(&index));
                        prop_assert!(slab.get(index).is_none());
                    }
                    _ => {
                        let next_index = slab.next_index();
                        let index = slab.insert(value);
                        prop_assert_eq!(index, next_index);
                        prop_assert_eq!(map.insert(index, value), None);
                    }
                }
                prop_assert_eq!(slab.len(), map.len());
            }
            let contents: BTreeMap<u32, u16> = slab.iter().map(|(index, value)| (index, *value)).collect();
            prop_assert_eq!(&contents, &map);
            prop_assert_eq!(slab.iter_mut().count(), map.len());
        }
    }
}
