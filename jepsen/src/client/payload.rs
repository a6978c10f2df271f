//! Payloads of test messages: the message ID and a checksum, so that receivers can identify a
//! message and detect corruption.

/// Encodes `id` as the text `ID CRC32`.
pub(super) fn encode(id: &str) -> Vec<u8> {
    format!("{id} {:08x}", crc32fast::hash(id.as_bytes())).into_bytes()
}

/// Returns the message ID. For a corrupt payload, returns its first characters prefixed with
/// `corrupt: `, which matches no published ID.
pub(super) fn decode(payload: &[u8]) -> String {
    let text = String::from_utf8_lossy(payload);
    match text.rsplit_once(' ') {
        Some((id, _)) if encode(id) == payload => id.to_owned(),
        _ => {
            let prefix: String = text.chars().take(40).collect();
            format!("corrupt: {prefix}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_is_detected() {
        let mut payload = encode("run.client1.17");
        assert_eq!(decode(&payload), "run.client1.17");
        payload[4] ^= 1;
        assert!(decode(&payload).starts_with("corrupt: "));
        assert!(decode(b"").starts_with("corrupt"));
    }
}
