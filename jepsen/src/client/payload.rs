//! Payloads of test messages: the message ID and a checksum, so that receivers can identify a
//! message and detect corruption.

use quorate_checkers::rng::Rng;

/// Encodes `id` as the text `ID CRC32`. Any `padding` follows on a second line, as incompressible
/// bytes that depend on the ID and on their number.
pub(super) fn encode(id: &str, padding: u32) -> Vec<u8> {
    let checksum = crc32fast::hash(id.as_bytes());
    let mut payload = format!("{id} {checksum:08x}").into_bytes();
    if padding > 0 {
        payload.push(b'\n');
        let mut rng = Rng::derive(checksum.into(), &[padding.into()]);
        payload.extend(rng.bytes(padding as usize));
    }
    payload
}

/// Returns the message ID. For a corrupt payload, returns its first characters prefixed with
/// `corrupt: `, which matches no published ID.
pub(crate) fn decode(payload: &[u8]) -> String {
    let mut lines = payload.splitn(2, |byte| *byte == b'\n');
    let text = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let padding = lines.next().map_or(0, <[u8]>::len) as u32;
    match text.rsplit_once(' ') {
        Some((id, _)) if encode(id, padding) == payload => id.to_owned(),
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
        let mut payload = encode("run.client1.17", 0);
        assert_eq!(decode(&payload), "run.client1.17");
        payload[4] ^= 1;
        assert!(decode(&payload).starts_with("corrupt: "));
        assert!(decode(b"").starts_with("corrupt"));
    }

    #[test]
    fn corrupt_or_truncated_padding_is_detected() {
        let mut payload = encode("run.client1.17", 1_000);
        assert_eq!(decode(&payload), "run.client1.17");
        assert!(decode(&payload[..900]).starts_with("corrupt: "));
        payload[900] ^= 1;
        assert!(decode(&payload).starts_with("corrupt: "));
    }
}
