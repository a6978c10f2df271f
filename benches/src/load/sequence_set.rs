//! A bit set of received sequence numbers, for detecting duplicates and loss regardless of arrival
//! order, for example across the members of a shared subscription.

/// The sequence numbers received from one publisher.
#[derive(Clone, Debug, Default)]
pub struct SequenceSet {
    bits: Vec<u64>,
    count: u64,
}

impl SequenceSet {
    /// Records `sequence`. Returns `false` if it was already present.
    #[inline]
    pub fn insert(&mut self, sequence: u32) -> bool {
        let word = sequence as usize / 64;
        let bit = 1 << (sequence % 64);
        if word >= self.bits.len() {
            self.bits.resize((word + 1).next_power_of_two(), 0);
        }
        let is_new = self.bits[word] & bit == 0;
        self.bits[word] |= bit;
        self.count += u64::from(is_new);
        is_new
    }

    /// Returns how many of the `published` messages have not been received.
    pub fn lost(&self, published: u32) -> u64 {
        u64::from(published).saturating_sub(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_sequence_number_once() {
        let mut seen = SequenceSet::default();
        let is_new = [0, 64, 1_000, 64, 0, 63].map(|sequence| seen.insert(sequence));
        assert_eq!(is_new, [true, true, true, false, false, true]);
        assert_eq!(seen.lost(1_001), 1_001 - 4);
    }
}
