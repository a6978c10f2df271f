//! Computes `Sec-WebSocket-Accept`, which shows that the server understood the upgrade request (RFC
//! 6455, 4.2.2).

use data_encoding::BASE64;
use ring::digest;

/// The constant that RFC 6455 appends to the client's key. It is not a secret.
const WEBSOCKET_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Returns the accept value for the base64 text of `Sec-WebSocket-Key`. SHA-1 provides no security
/// here: it only rules out another protocol responding correctly by chance.
pub(super) fn accept_key(key: &[u8]) -> String {
    let mut context = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    context.update(key);
    context.update(WEBSOCKET_GUID);
    BASE64.encode(context.finish().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_rfc_6455_example() {
        let accept = accept_key(b"dGhlIHNhbXBsZSBub25jZQ==");
        assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
