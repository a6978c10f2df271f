//! Payloads of test messages: the message ID, by which subscribers identify a message, and
//! optionally a space and incompressible padding.

use quorate_checkers::rng::Rng;

pub(super) fn encode(message_id: u32, padding: u32) -> Vec<u8> {
    let mut payload = message_id.to_string().into_bytes();
    if padding > 0 {
        payload.push(b' ');
        let mut rng = Rng::derive(message_id.into(), &[padding.into()]);
        payload.extend(rng.bytes(padding as usize));
    }
    payload
}

/// Returns the message ID. For a corrupt payload, returns a text that matches no published ID.
pub(crate) fn decode(payload: &[u8]) -> String {
    let mut parts = payload.splitn(2, |byte| *byte == b' ');
    let id = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let padding = parts.next().map_or(0, <[u8]>::len) as u32;
    if id.parse().is_ok_and(|id| encode(id, padding) == payload) {
        id.into_owned()
    } else {
        format!("corrupt: {id}")
    }
}
