//! A Bloom filter that can be shrunk without its keys.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// With `PROBES`, this gives one false positive in 7,000. Each fold then raises the rate, to one in
/// 120, and one in 6.
const BITS_PER_KEY: usize = 20;
const PROBES: u64 = 8;

#[derive(Debug)]
pub(super) struct Bloom {
    words: Box<[u64]>,
    /// The number of words before the first fold. Word `n` of those is now part of `n >> folds`.
    unfolded_words: u64,
    folds: u32,
}

impl Bloom {
    pub(super) fn new(mut hashes: Vec<u64>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        let words = (hashes.len() * BITS_PER_KEY).div_ceil(64).max(1);
        let mut bloom = Self {
            words: vec![0; words].into(),
            unfolded_words: words as u64,
            folds: 0,
        };
        for hash in hashes {
            for probe in 0..PROBES {
                let (word, mask) = bloom.locate(hash, probe);
                bloom.words[word] |= mask;
            }
        }
        bloom
    }

    pub(super) fn may_contain(&self, hash: u64) -> bool {
        (0..PROBES).all(|probe| {
            let (word, mask) = self.locate(hash, probe);
            self.words[word] & mask != 0
        })
    }

    fn locate(&self, hash: u64, probe: u64) -> (usize, u64) {
        let mixed = xxh3_64_with_seed(&hash.to_le_bytes(), probe);
        let word = ((mixed >> 32) * self.unfolded_words) >> 32;
        ((word >> self.folds) as usize, 1 << (mixed & 63))
    }

    /// How often the filter has been folded, or `None` if it cannot get any smaller.
    pub(super) fn folds(&self) -> Option<u32> {
        (self.words.len() > 1).then_some(self.folds)
    }

    /// A filter of half the size, with the same keys and more false positives.
    pub(super) fn folded(&self) -> Self {
        let union = |pair: &[u64]| pair.iter().fold(0, |union, word| union | word);
        Self {
            words: self.words.chunks(2).map(union).collect(),
            unfolded_words: self.unfolded_words,
            folds: self.folds + 1,
        }
    }

    pub(super) fn memory_size(&self) -> usize {
        size_of_val(&*self.words)
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn folding_loses_precision_but_no_key() {
        let hash = |key: u32| xxh3_64(&key.to_le_bytes());
        let mut bloom = Bloom::new((0..1_001).map(hash).collect());
        let mut max_false_positives = [10, 150].into_iter();
        while bloom.folds().is_some() {
            if let Some(max) = max_false_positives.next() {
                let others = (10_000..20_000).filter(|key| bloom.may_contain(hash(*key)));
                assert!(others.count() < max);
            }
            bloom = bloom.folded();
            assert!((0..1_001).all(|key| bloom.may_contain(hash(key))));
        }
        assert_eq!(bloom.memory_size(), 8);
    }
}
