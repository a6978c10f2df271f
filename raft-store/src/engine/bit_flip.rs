//! Undoes a single flipped bit, by trying each one against a checksum.

/// The work is quadratic, and takes about two seconds at this size. The chance that a wrong bit
/// satisfies a 64-bit checksum is then 2^-45.
const MAX_BYTES: usize = 64 << 10;

/// Returns `damaged` with the one bit flipped that makes it intact, if there is such a bit.
pub(crate) fn correct(damaged: &[u8], is_intact: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    if damaged.len() > MAX_BYTES {
        return None;
    }
    let mut bytes = damaged.to_vec();
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if is_intact(&bytes) {
            return Some(bytes);
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    None
}
