//! Interns the topic levels (segments) used in the trie that indexes wildcard topic filters. Each
//! distinct string is stored once, reference-counted and identified by a `u32`.

use compact_str::CompactString;

use super::hashing::Hashing;
use super::sharded::ShardedTable;
use super::slab::Slab;

pub(super) struct Segments {
    hashing: Hashing,
    /// The segments, indexed by ID.
    slots: Slab<Segment>,
    /// The IDs, in a hash table keyed by the segment's text.
    by_text: ShardedTable<u32>,
}

struct Segment {
    /// Topic levels are usually short. Storing them inline avoids an allocation, and a second cache
    /// line when comparing them.
    text: CompactString,
    /// The low 32 bits of the text's hash, cached so that resizing the table need not read the
    /// text.
    hash: u32,
    /// The number of trie edges labelled with this segment.
    references: u32,
}

const _: () = assert!(size_of::<Segment>() <= 32);

impl Segments {
    pub(super) fn new(hashing: Hashing) -> Self {
        Self {
            hashing,
            slots: Slab::new(),
            by_text: ShardedTable::new(),
        }
    }

    pub(super) fn find(&self, text: &str) -> Option<u32> {
        self.find_bytes(text.as_bytes())
    }

    fn find_bytes(&self, text: &[u8]) -> Option<u32> {
        let hash = self.hash(text);
        let found = self.by_text.find(table_hash(hash), |&id| {
            self.slots.get(id).has_text(hash, text)
        });
        found.copied()
    }

    /// Returns the ID of `text` and increments its reference count, interning it if it is new.
    pub(super) fn acquire(&mut self, text: &str) -> u32 {
        if let Some(id) = self.find(text) {
            self.slots.get_mut(id).references += 1;
            return id;
        }
        let hash = self.hash(text.as_bytes());
        let id = self.slots.insert(Segment {
            text: CompactString::new(text),
            hash,
            references: 1,
        });
        let slots = &self.slots;
        self.by_text.insert_unique(table_hash(hash), id, |&other| {
            table_hash(slots.get(other).hash)
        });
        id
    }

    /// Decrements the reference count, and frees the segment when it reaches zero.
    pub(super) fn release(&mut self, id: u32) {
        let segment = self.slots.get_mut(id);
        assert!(segment.references > 0, "segment {id} released too often");
        segment.references -= 1;
        if segment.references > 0 {
            return;
        }
        let hash = table_hash(segment.hash);
        let slots = &self.slots;
        let removed = self.by_text.remove(
            hash,
            |&other| other == id,
            |&other| table_hash(slots.get(other).hash),
        );
        assert!(removed.is_some(), "segment {id} is not in the table");
        self.slots.release(id, Segment::vacant());
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Asserts the invariants. `references[id]` is the number of edges labelled `id`.
    pub(super) fn validate(&self, references: &[u32]) {
        assert_eq!(self.slots.len(), self.by_text.len());
        let mut used = 0;
        for (id, &count) in references.iter().enumerate() {
            let segment = self.slots.get(id as u32);
            assert_eq!(segment.references, count, "segment {id}");
            if count > 0 {
                used += 1;
                assert_eq!(self.find_bytes(segment.text.as_bytes()), Some(id as u32));
            }
        }
        assert_eq!(used, self.slots.len(), "a segment is not used by any edge");
    }

    /// An exclusive upper bound on all segment IDs.
    pub(super) fn id_bound(&self) -> usize {
        self.slots.handle_bound()
    }

    fn hash(&self, text: &[u8]) -> u32 {
        self.hashing.bytes(text) as u32
    }
}

impl Segment {
    fn has_text(&self, hash: u32, text: &[u8]) -> bool {
        self.hash == hash && self.text.as_bytes() == text
    }

    /// The placeholder left in a freed slot.
    fn vacant() -> Self {
        Self {
            text: CompactString::const_new(""),
            hash: 0,
            references: 0,
        }
    }
}

/// Widens a 32-bit hash. Hashbrown takes the bucket from the low bits and a tag from the high bits,
/// so both halves must vary.
fn table_hash(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
