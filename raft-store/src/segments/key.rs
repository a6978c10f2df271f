//! A compact, allocation-free key type for the in-memory index of the segment engine, a key-value
//! store built on append-only files.

/// A key of up to 15 bytes, packed into an integer that sorts like the original bytes. The key is
/// padded with zeroes, and the last byte holds its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(u128);

const MAX_KEY_BYTES: usize = 15;

impl Key {
    /// Returns `None` if `bytes` is longer than `MAX_KEY_BYTES`.
    pub(crate) fn new(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= MAX_KEY_BYTES).then(|| Self::range_bound(bytes))
    }

    /// Converts bytes of any length into a range bound that sorts correctly among valid keys.
    /// Input of more than 15 bytes is truncated. The last byte holds its original length, so the
    /// bound still sorts after the key that consists of those first 15 bytes.
    pub(crate) fn range_bound(bytes: &[u8]) -> Self {
        let mut key = [0; MAX_KEY_BYTES + 1];
        let length = bytes.len().min(MAX_KEY_BYTES);
        key[..length].copy_from_slice(&bytes[..length]);
        key[MAX_KEY_BYTES] = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
        Self(u128::from_be_bytes(key))
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let key = self.0.to_be_bytes();
        key[..usize::from(key[MAX_KEY_BYTES])].to_vec()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn key_order_matches_byte_order(
            bound_bytes in prop::collection::vec(0..3_u8, 0..20),
            key_bytes in prop::collection::vec(0..3_u8, 0..=MAX_KEY_BYTES),
        ) {
            let key = Key::new(&key_bytes).unwrap();
            prop_assert_eq!(&key.to_bytes(), &key_bytes);
            if bound_bytes.len() <= MAX_KEY_BYTES || bound_bytes[..MAX_KEY_BYTES] != key_bytes[..] {
                prop_assert_eq!(Key::range_bound(&bound_bytes).cmp(&key), bound_bytes.cmp(&key_bytes));
            } else {
                prop_assert!(Key::range_bound(&bound_bytes) > key);
            }
            prop_assert_eq!(Key::new(&bound_bytes).is_some(), bound_bytes.len() <= MAX_KEY_BYTES);
        }
    }
}
