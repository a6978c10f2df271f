//! An immutable table of integers, for the indexes that have a row for each Raft entry.
//!
//! Each column is stored as a straight line and each value's distance from it, in as many bits as
//! the largest distance needs. Any values can be stored, but those that are similar or rise
//! steadily take only a few bits. Reading a row takes constant time. It is never stored or sent.

use std::array;

const WORD_BITS: usize = u64::BITS as usize;

/// Rows of `N` integers each.
#[derive(Debug)]
pub struct PackedRows<const N: usize> {
    columns: [Column; N],
    len: usize,
}

/// The value at `position` is `base + ((slope * position + distance) << shift)`, modulo 2^64.
#[derive(Debug)]
struct Column {
    base: u64,
    slope: u64,
    /// The number of low bits that are the same in all values. Less than 64.
    shift: u32,
    /// The bits per distance. At most 64.
    width: u32,
    /// The distances, back to back from the lowest bit of the first word.
    words: Box<[u64]>,
}

impl<const N: usize> PackedRows<N> {
    pub fn new(rows: &[[u64; N]]) -> Self {
        let pack_column = |column: usize| {
            let values: Vec<u64> = rows.iter().map(|row| row[column]).collect();
            Column::new(&values)
        };
        let packed = Self {
            columns: array::from_fn(pack_column),
            len: rows.len(),
        };
        debug_assert!(packed.rows_from(0).eq(rows.iter().copied()));
        packed
    }

    pub fn get(&self, position: usize) -> Option<[u64; N]> {
        (position < self.len).then(|| self.row(position))
    }

    pub fn rows_from(&self, position: usize) -> impl Iterator<Item = [u64; N]> {
        (position..self.len).map(move |position| self.row(position))
    }

    /// Like [`slice::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn([u64; N]) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.len;
        while low < high {
            let middle = low + (high - low) / 2;
            if is_before(self.row(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn row(&self, position: usize) -> [u64; N] {
        array::from_fn(|column| self.columns[column].get(position))
    }
}

impl Column {
    fn new(values: &[u64]) -> Self {
        let first = values.first().copied().unwrap_or(0);
        let last = values.last().copied().unwrap_or(0);
        let varying_bits = values
            .iter()
            .fold(0_u64, |bits, value| bits | (*value ^ first));
        let shift = varying_bits.trailing_zeros() % u64::BITS;
        let rise_to = |value: u64| value.wrapping_sub(first).cast_signed() >> shift;
        let steps = values.len().max(2) - 1;
        let slope = rise_to(last) / (steps as i64);

        let mut deviations: Vec<i64> = Vec::with_capacity(values.len());
        for (position, value) in values.iter().enumerate() {
            let expected = slope.wrapping_mul(position as i64);
            deviations.push(rise_to(*value).wrapping_sub(expected));
        }
        let lowest = deviations.iter().copied().min().unwrap_or(0);
        let highest = deviations.iter().copied().max().unwrap_or(0);
        let width = u64::BITS - highest.abs_diff(lowest).leading_zeros();

        let total_bits = values.len() * width as usize;
        let mut words = vec![0_u64; total_bits.div_ceil(WORD_BITS)];
        for (position, deviation) in deviations.into_iter().enumerate() {
            let start = position * width as usize;
            let bits = u128::from(deviation.abs_diff(lowest)) << (start % WORD_BITS);
            let halves = [bits as u64, (bits >> WORD_BITS) as u64];
            for (word, half) in words[start / WORD_BITS..].iter_mut().zip(halves) {
                *word |= half;
            }
        }
        Self {
            base: first.wrapping_add(lowest.cast_unsigned() << shift),
            slope: slope.cast_unsigned(),
            shift,
            width,
            words: words.into_boxed_slice(),
        }
    }

    fn get(&self, position: usize) -> u64 {
        let start = position * self.width as usize;
        let word = |number: usize| u128::from(self.words.get(number).copied().unwrap_or(0));
        let bits = word(start / WORD_BITS) | (word(start / WORD_BITS + 1) << WORD_BITS);
        let mask = (1_u128 << self.width) - 1;
        let distance = ((bits >> (start % WORD_BITS)) & mask) as u64;
        let expected = self.slope.wrapping_mul(position as u64);
        let rise = expected.wrapping_add(distance);
        self.base.wrapping_add(rise << self.shift)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn packed_rows_read_back_unchanged(
            numbers in prop::collection::vec(any::<u64>(), 0..40),
            base in any::<u64>(),
            right in 0..64_u32,
            left in 0..64_u32,
        ) {
            let extremes = [0, 1, u64::MAX >> 1, 1 << 63, u64::MAX];
            let to_row = |number: u64| {
                let near_base = base.wrapping_add((number >> right) << left);
                [number, base, near_base, extremes[(number % 5) as usize]]
            };
            let rows: Vec<[u64; 4]> = numbers.into_iter().map(to_row).collect();
            let packed = PackedRows::new(&rows);
            for position in 0..=rows.len() {
                prop_assert_eq!(packed.get(position), rows.get(position).copied());
            }
        }
    }

    #[test]
    fn regular_columns_take_few_bits() {
        let to_row = |number: u64| {
            let offset = 48 + 4_096 * (2 * number + number % 2);
            [7, 1_000 + number, offset, 3_000 + number % 100]
        };
        let rows: Vec<[u64; 4]> = (0..=500).map(to_row).collect();
        let packed = PackedRows::new(&rows);
        assert_eq!(packed.partition_point(|row| row[1] < 1_123), 123);
        let widths = packed.columns.each_ref().map(|column| column.width);
        assert_eq!(widths, [0, 0, 1, 7]);
    }
}
