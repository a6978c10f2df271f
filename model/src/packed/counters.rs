//! Named counters in a packed map.

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::encoding::{Reader, Writer, well_formed};
use super::map::PackedMap;
use crate::ids::Digest;

/// A counter has a row only while it is above zero.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    /// Distinguishes these counters from all others in the digest.
    seed: u64,
    rows: PackedMap,
    total: u64,
    /// The wrapping sum of [`counter_digest`] over the rows.
    digest: Digest,
}

/// What `amount` adds to the digest. It is proportional to `amount`, so the digest that some
/// counters should have can be summed from the counted things, in any order and without a table.
pub(crate) fn counter_digest(seed: u64, name: &str, amount: u64) -> Digest {
    let hash = xxh3_128_with_seed(name.as_bytes(), seed);
    Digest::new(hash.wrapping_mul(u128::from(amount)))
}

impl Counters {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    pub(crate) const fn rows(&self) -> &PackedMap {
        &self.rows
    }

    pub(crate) const fn total(&self) -> u64 {
        self.total
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    /// What `add` would add to the digest.
    pub(crate) fn digest_of(&self, name: &str, amount: u64) -> Digest {
        counter_digest(self.seed, name, amount)
    }

    pub(crate) fn get(&self, name: &str) -> u64 {
        decode(self.rows.get(name.as_bytes()))
    }

    pub(crate) fn add(&mut self, name: &str, amount: u64) {
        self.rows
            .update(name.as_bytes(), |old| encode(decode(old) + amount));
        self.total += amount;
        self.digest = self.digest.with(self.digest_of(name, amount));
    }

    pub(crate) fn subtract(&mut self, name: &str, amount: u64) {
        self.rows.update(name.as_bytes(), |old| {
            let count = decode(old);
            assert!(count >= amount, "the counter {name:?} fell below zero");
            encode(count - amount)
        });
        self.total -= amount;
        self.digest = self.digest.without(self.digest_of(name, amount));
    }

    /// See [`PackedMap::append_page`]. After a failure, the counters must be discarded.
    pub(crate) fn append_page(&mut self, page: &[u8]) -> Option<()> {
        self.rows.append_page(page, |name, value| {
            let name = str::from_utf8(name).ok()?;
            let count = Reader::new(value).varint().filter(|count| *count > 0)?;
            self.total = self.total.checked_add(count)?;
            self.digest = self.digest.with(counter_digest(self.seed, name, count));
            Some(())
        })
    }
}

impl PartialEq for Counters {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Counters {}

fn decode(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| well_formed(Reader::new(value).varint()))
}

fn encode(count: u64) -> Option<Writer> {
    let mut value = Writer::default();
    value.varint(count);
    (count > 0).then_some(value)
}
