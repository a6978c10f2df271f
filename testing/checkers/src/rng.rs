//! Deterministic random number generator for the simulator and the fault-injection harness.
//!
//! Saved seeds and test plans must reproduce the same run indefinitely, so the algorithm
//! (xoshiro256** seeded by splitmix64) is implemented here instead of depending on a library
//! version.

/// A seeded generator. [`fork`](Rng::fork) creates independent streams, so that an extra draw in
/// one component does not change the numbers that other components see.
#[derive(Debug, Clone)]
pub struct Rng {
    state: [u64; 4],
}

impl Rng {
    pub fn new(seed: u64) -> Self {
        let mut mixer = seed;
        Self {
            state: [
                splitmix(&mut mixer),
                splitmix(&mut mixer),
                splitmix(&mut mixer),
                splitmix(&mut mixer),
            ],
        }
    }

    /// Creates an independent stream identified by `seed` and a list of labels.
    pub fn derive(seed: u64, labels: &[u64]) -> Self {
        let mut mixer = seed;
        for label in labels {
            mixer = splitmix(&mut mixer) ^ label.wrapping_mul(0x9E6C_63D0_876A_9A35);
        }
        Self::new(splitmix(&mut mixer))
    }

    /// Creates an independent stream seeded from this one.
    pub fn fork(&mut self) -> Self {
        Self::new(self.next_u64())
    }

    pub fn next_u64(&mut self) -> u64 {
        let [s0, s1, s2, s3] = self.state;
        let output = s1.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = s1 << 17;
        let (s2, s3) = (s2 ^ s0, s3 ^ s1);
        self.state = [s0 ^ s3, s1 ^ s2, s2 ^ shifted, s3.rotate_left(45)];
        output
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

fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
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
    }

    #[test]
    fn between_covers_exactly_the_inclusive_range() {
        let mut rng = Rng::new(3);
        let samples: Vec<u64> = (0..1000).map(|_| rng.between(3, 5)).collect();
        assert!(samples.iter().all(|value| (3..=5).contains(value)));
        assert!([3, 4, 5].iter().all(|value| samples.contains(value)));
    }
}
