//! CRC-32C (Castagnoli, RFC 4960, appendix B), the checksum of PROXY protocol version 2 headers.

/// The Castagnoli polynomial in bit-reversed form.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const TABLE: [u32; 256] = build_table();

pub(super) fn crc32c<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u32 {
    let remainder = bytes.into_iter().fold(u32::MAX, |remainder, byte| {
        let [lowest, ..] = remainder.to_le_bytes();
        TABLE[usize::from(lowest ^ byte)] ^ (remainder >> 8)
    });
    !remainder
}

/// Computes the CRC remainder of each byte value.
const fn build_table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let mut remainder = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            let carry = remainder & 1;
            remainder = (remainder >> 1) ^ (carry * POLYNOMIAL);
            bit += 1;
        }
        table[byte] = remainder;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Vectors from RFC 3720, B.4, and the standard check value for "123456789".
    #[test]
    fn matches_known_vectors() {
        assert_eq!(crc32c(b""), 0);
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
        let ascending: Vec<u8> = (0..32).collect();
        assert_eq!(crc32c(&ascending), 0x46dd_794e);
    }
}
