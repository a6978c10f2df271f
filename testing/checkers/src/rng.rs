//! Deterministic random number generator for the simulator and the fault-injection harness.
//!
//! Saved seeds and test plans must reproduce the same run indefinitely. The output of xoshiro256**
//! is fixed by its specification, but `rand`'s range sampling may change between releases, so that
//! part is implemented here.

use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use rand_xoshiro::{SplitMix64, Xoshiro256StarStar};

/// A seeded generator. [`fork`](Rng::fork) creates independent streams, so that an extra draw in
/// one component does not change the numbers that other components see.
#[derive(Debug, Clone)]
pub struct Rng(Xoshiro256StarStar);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(Xoshiro256StarStar::seed_from_u64(seed))
    }

    /// Creates an independent stream identified by `seed` and a list of labels.
    pub fn derive(seed: u64, labels: &[u64]) -> Self {
        let mix = |value| SplitMix64::seed_from_u64(value).next_u64();
        let mixed = labels.iter().fold(seed, |mixed, label| {
            mix(mixed) ^ label.wrapping_mul(0x9E6C_63D0_876A_9A35)
        });
        Self::new(mix(mixed))
    }

    /// Creates an independent stream seeded from this one.
    pub fn fork(&mut self) -> Self {
        Self::new(self.next_u64())
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`. The bias of the multiplication is below 2^-32 for the bounds
    /// used here.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "bound must be positive");
        let product = u128::from(self.next_u64()) * u128::from(bound);
        (product >> 64) as u64
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "range {low}..={high} is empty");
        low + self.below(high - low + 1)
    }

    /// Returns `true` with a probability of `chance` in 100.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Returns `true` with a probability of `chance` in 1,000.
    pub fn permille(&mut self, chance: u64) -> bool {
        self.below(1000) < chance
    }

    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.0.fill_bytes(&mut bytes);
        bytes
    }

    /// Returns a random element of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let index = self.below(items.len() as u64) as usize;
        &items[index]
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            let other = self.below(end as u64 + 1) as usize;
            items.swap(end, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn streams_depend_only_on_seed_and_labels() {
        let first_outputs = |mut rng: Rng| (0..8).map(|_| rng.next_u64()).collect::<Vec<_>>();
        assert_eq!(first_outputs(Rng::new(7)), first_outputs(Rng::new(7)));
        assert_ne!(
            first_outputs(Rng::derive(7, &[1])),
            first_outputs(Rng::derive(7, &[2]))
        );
        assert_ne!(
            first_outputs(Rng::derive(7, &[1, 2])),
            first_outputs(Rng::derive(7, &[2, 1]))
        );
    }

    #[test]
    fn output_is_stable() {
        // Changing the output would silently change the run that each saved plan reproduces.
        let mut rng = Rng::new(1);
        assert_eq!(
            [rng.next_u64(), rng.next_u64()],
            [0xb3f2_af6d_0fc7_10c5, 0x853b_5596_4736_4cea]
        );
        assert_eq!(Rng::derive(7, &[1, 2]).next_u64(), 0x95dd_2a65_b1e3_1dca);
    }

    #[test]
    fn between_covers_exactly_the_inclusive_range() {
        let mut rng = Rng::new(3);
        let samples: Vec<u64> = (0..1000).map(|_| rng.between(3, 5)).collect();
        assert!(samples.iter().all(|value| (3..=5).contains(value)));
        assert!([3, 4, 5].iter().all(|value| samples.contains(value)));
    }
}
