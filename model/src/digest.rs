//! Hashes with which nodes check that their replicas of the cluster state are equal. The state
//! consists of tables of rows, so there are three kinds: the hash of one row, the order-independent
//! digest of a set of rows, and the hash chain over the applied Raft entries.

use std::net::IpAddr;

use xxhash_rust::xxh3::{Xxh3Default, xxh3_128_with_seed};

use crate::ids::Digest;

impl Digest {
    pub const EMPTY: Self = Self::new(0);

    /// Adds a row hash to the digest of a set. Addition commutes, so the result does not depend on
    /// insertion order.
    #[must_use]
    pub const fn with(self, row: Self) -> Self {
        Self::new(self.get().wrapping_add(row.get()))
    }

    /// Removes a row hash from the digest of a set.
    #[must_use]
    pub const fn without(self, row: Self) -> Self {
        Self::new(self.get().wrapping_sub(row.get()))
    }

    /// Extends the hash chain over a Raft log by the entry at `index`.
    #[must_use]
    pub fn chained(self, index: u64, entry: &[u8]) -> Self {
        let mut hasher = RowHasher::new(0);
        hasher.write_u64(self.get() as u64);
        hasher.write_u64((self.get() >> 64) as u64);
        hasher.write_u64(index);
        hasher.write_bytes(entry);
        hasher.finish()
    }
}

/// Hashes the fields of one row. Variable-length fields are length-prefixed, so different rows
/// never produce the same input bytes.
pub(crate) struct RowHasher {
    buffer: [u8; 240],
    buffered: usize,
    /// Created only when a row outgrows `buffer`, because the streaming state is costly to set up.
    streaming: Option<Box<Xxh3Default>>,
}

impl RowHasher {
    /// Starts a hash. `tag` identifies the kind of row, so that equal fields in different tables
    /// hash differently.
    pub(crate) fn new(tag: u8) -> Self {
        let mut buffer = [0; 240];
        buffer[0] = tag;
        Self {
            buffer,
            buffered: 1,
            streaming: None,
        }
    }

    pub(crate) fn write_u64(&mut self, value: u64) {
        self.write_raw(&value.to_le_bytes());
    }

    pub(crate) fn write_bytes(&mut self, value: &[u8]) {
        self.write_u64(value.len() as u64);
        self.write_raw(value);
    }

    pub(crate) fn write_str(&mut self, value: &str) {
        self.write_bytes(value.as_bytes());
    }

    pub(crate) fn write_address(&mut self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.write_bytes(&address.octets()),
            IpAddr::V6(address) => self.write_bytes(&address.octets()),
        }
    }

    pub(crate) fn write_option(&mut self, value: Option<u64>) {
        self.write_u64(u64::from(value.is_some()));
        self.write_u64(value.unwrap_or(0));
    }

    pub(crate) fn finish(self) -> Digest {
        Digest::new(match self.streaming {
            None => xxh3_128_with_seed(&self.buffer[..self.buffered], 0),
            Some(streaming) => streaming.digest128(),
        })
    }

    fn write_raw(&mut self, bytes: &[u8]) {
        if let Some(streaming) = &mut self.streaming {
            streaming.update(bytes);
            return;
        }
        let end = self.buffered + bytes.len();
        if let Some(spare) = self.buffer.get_mut(self.buffered..end) {
            spare.copy_from_slice(bytes);
            self.buffered = end;
            return;
        }
        let mut streaming = Xxh3Default::new();
        streaming.update(&self.buffer[..self.buffered]);
        streaming.update(bytes);
        self.streaming = Some(Box::new(streaming));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_row(fields: &[&str]) -> Digest {
        let mut hasher = RowHasher::new(1);
        fields.iter().for_each(|field| hasher.write_str(field));
        hasher.finish()
    }

    #[test]
    fn field_boundaries_affect_hash() {
        assert_ne!(hash_row(&["ab", "c"]), hash_row(&["a", "bc"]));
        assert_ne!(hash_row(&["ab"]), hash_row(&["ab", ""]));
    }

    #[test]
    fn hash_is_independent_of_write_sizes() {
        let long = "x".repeat(100);
        let mut single_write = RowHasher::new(1);
        single_write.write_u64(100);
        single_write.write_raw(long.as_bytes());
        assert_eq!(single_write.finish(), hash_row(&[&long]));
        assert_ne!(hash_row(&[&long, "a"]), hash_row(&[&long, "b"]));
        // Cover the lengths around the switch from buffered to streaming hashing.
        for len in 100..140 {
            let text = "y".repeat(len);
            let mut bytewise = RowHasher::new(1);
            bytewise.write_u64(len as u64);
            for byte in text.bytes() {
                bytewise.write_raw(&[byte]);
            }
            assert_eq!(bytewise.finish(), hash_row(&[&text]), "{len}");
        }
    }

    #[test]
    fn set_digest_is_order_independent() {
        let a = hash_row(&["a"]);
        let b = hash_row(&["b"]);
        assert_eq!(Digest::EMPTY.with(a).with(b), Digest::EMPTY.with(b).with(a));
        assert_eq!(
            Digest::EMPTY.with(a).with(b).without(a),
            Digest::EMPTY.with(b)
        );
        assert_ne!(Digest::EMPTY.with(a).with(a), Digest::EMPTY);
    }
}
