//! XOR masking of the payload in WebSocket frames sent by clients (RFC 6455, 5.3).

/// A frame's masking key, rotated so that its first byte applies to the next payload byte.
///
/// Masking is its own inverse, so this both masks and unmasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mask {
    key: [u8; 4],
}

impl Mask {
    pub fn new(key: [u8; 4]) -> Self {
        Self { key }
    }

    /// Masks the next bytes of the frame in place.
    pub fn apply(&mut self, payload: &mut [u8]) {
        let [a, b, c, d] = self.key;
        let key = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
        let (words, rest) = payload.as_chunks_mut::<8>();
        for word in words {
            *word = (u64::from_ne_bytes(*word) ^ key).to_ne_bytes();
        }
        // The words cover a multiple of the key length, so the remainder starts at the key's first
        // byte.
        for (byte, key) in rest.iter_mut().zip([a, b, c, d, a, b, c]) {
            *byte ^= key;
        }
        self.key.rotate_left(payload.len() % 4);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reference implementation from the RFC: byte i is XORed with key byte i mod 4.
    fn byte_by_byte(key: [u8; 4], payload: &[u8]) -> Vec<u8> {
        let keys = key.iter().cycle();
        payload
            .iter()
            .zip(keys)
            .map(|(byte, key_byte)| byte ^ key_byte)
            .collect()
    }

    #[test]
    fn matches_rfc_6455_example() {
        let mut payload = *b"Hello";
        Mask::new([0x37, 0xfa, 0x21, 0x3d]).apply(&mut payload);
        assert_eq!(payload, [0x7f, 0x9f, 0x4d, 0x51, 0x58]);
    }

    proptest! {
        #[test]
        fn masking_in_chunks_matches_reference_and_is_its_own_inverse(
            key: [u8; 4],
            payload in proptest::collection::vec(any::<u8>(), 0..100),
            chunk_sizes in proptest::collection::vec(0_usize..30, 0..10),
        ) {
            let mut masked = payload.clone();
            let mut mask = Mask::new(key);
            let mut rest = masked.as_mut_slice();
            for chunk_size in chunk_sizes {
                let (chunk, tail) = rest.split_at_mut(chunk_size.min(rest.len()));
                mask.apply(chunk);
                rest = tail;
            }
            mask.apply(rest);
            prop_assert_eq!(&masked, &byte_by_byte(key, &payload));
            Mask::new(key).apply(&mut masked);
            prop_assert_eq!(masked, payload);
        }
    }
}
