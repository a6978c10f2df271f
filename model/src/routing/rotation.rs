//! Weighted round robin, by which the nodes of a shared subscription receive messages in proportion
//! to their members.

/// A prime, so that a round visits every position once. It is large so that a node with many
/// members does not receive its whole share in one run.
const STRIDE: u64 = 2_654_435_761;

/// A position in a *round*, which has as many turns as the sum of the weights. Any value is valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rotation(pub u64);

impl Rotation {
    /// Returns the index of the weight that has this turn, and the next position. Returns `None` if
    /// all weights are zero.
    pub fn select(self, mut weights: impl Iterator<Item = u32> + Clone) -> Option<(usize, Self)> {
        let total: u64 = weights.clone().map(u64::from).sum();
        let position = self.0.checked_rem(total)?;
        let mut end = 0;
        let index = weights.position(|weight| {
            end += u64::from(weight);
            position < end
        })?;
        Some((index, Self(position + STRIDE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(mut rotation: Rotation, weights: [u32; 3], turns: usize) -> [u32; 3] {
        let mut shares = [0; 3];
        for _ in 0..turns {
            let (index, next) = rotation.select(weights.into_iter()).unwrap();
            shares[index] += 1;
            rotation = next;
        }
        shares
    }

    #[test]
    fn each_round_matches_the_weights() {
        for start in [0, 5, u64::MAX] {
            assert_eq!(shares(Rotation(start), [2, 0, 1], 3), [2, 0, 1]);
            assert_eq!(shares(Rotation(start), [7, 90, 3], 200), [14, 180, 6]);
        }
        assert_eq!(Rotation(0).select([0, 0].into_iter()), None);
    }

    #[test]
    fn large_weights_are_interleaved() {
        let shares = shares(Rotation(0), [500_000, 500_000, 0], 100);
        assert!((45..=55).contains(&shares[0]), "{shares:?}");
    }
}
