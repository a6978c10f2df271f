//! The keys that divide a branch of the tree among its children.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::encoding::common_prefix_len;
use super::page::prefetch;

pub(super) const MAX_CHILDREN: usize = 64;

/// Keys in ascending order.
#[derive(Clone, Default)]
pub(super) struct Separators {
    /// The keys, back to back, and where each ends.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The longest prefix that all keys have.
    prefix: SmallVec<u8, 32>,
    /// The eight bytes of each key that follow the prefix. They decide most searches alone.
    heads: SmallVec<u64, MAX_CHILDREN>,
}

impl Separators {
    pub(super) const fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) const fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    pub(super) fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.start(index)..self.ends[index]]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.get(index))
    }

    /// The number of separators that are at most `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        prefetch(&self.heads);
        let common = common_prefix_len(key, &self.prefix);
        if common < self.prefix.len() {
            let is_below = key.get(common) < self.prefix.get(common);
            return if is_below { 0 } else { self.len() };
        }
        let key_head = head(&key[common..]);
        let mut low = self.heads.partition_point(|head| *head < key_head);
        let ties = self.heads[low..].iter();
        let mut high = low + ties.take_while(|head| **head == key_head).count();
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(key) {
                Ordering::Greater => high = middle,
                Ordering::Less | Ordering::Equal => low = middle + 1,
            }
        }
        low
    }

    pub(super) fn insert(&mut self, index: usize, key: &[u8]) {
        let start = self.start(index);
        self.bytes.splice(start..start, key.iter().copied());
        self.ends.insert(index, start);
        for end in &mut self.ends[index..] {
            *end += key.len();
        }
        match key.strip_prefix(self.prefix.as_slice()) {
            Some(rest) if self.len() > 1 => self.heads.insert(index, head(rest)),
            _ => self.compute_heads(),
        }
    }

    pub(super) fn remove(&mut self, index: usize) {
        let start = self.start(index);
        let end = self.ends.remove(index);
        let len = self.bytes.drain(start..end).len();
        for end in &mut self.ends[index..] {
            *end -= len;
        }
        self.compute_heads();
    }

    fn compute_heads(&mut self) {
        let Some(last) = self.len().checked_sub(1) else {
            *self = Self::default();
            return;
        };
        let prefix_len = common_prefix_len(self.get(0), self.get(last));
        self.prefix = SmallVec::from(&self.bytes[..prefix_len]);
        self.heads = self.iter().map(|key| head(&key[prefix_len..])).collect();
    }
}

impl<'a> FromIterator<&'a [u8]> for Separators {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(keys: I) -> Self {
        let mut separators = Self::default();
        for key in keys {
            separators.bytes.extend_from_slice(key);
            separators.ends.push(separators.bytes.len());
        }
        separators.compute_heads();
        separators
    }
}

/// The first eight bytes, padded with zeros. A lower head implies a lower key.
fn head(key: &[u8]) -> u64 {
    if let Some(first) = key.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    let mut head = 0;
    for (index, byte) in key.iter().enumerate() {
        head |= u64::from(*byte) << (56 - 8 * index);
    }
    head
}
