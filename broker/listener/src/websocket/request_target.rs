//! Matches the HTTP request target of a WebSocket handshake against the listener's configured path.

use percent_encoding::percent_decode_str;

/// Whether the percent-decoded path of `target` equals `path`, ignoring any query. Returns `None`
/// for a malformed target.
pub(super) fn matches_path(target: &str, path: &str) -> Option<bool> {
    let encoded = extract_path(target)?;
    // `percent_decode_str` would pass an invalid escape through unchanged.
    let has_valid_escapes = encoded.split('%').skip(1).all(|rest| {
        matches!(rest.as_bytes(), [a, b, ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit())
    });
    has_valid_escapes.then(|| percent_decode_str(encoded).eq(path.bytes()))
}

/// Extracts the path from a target, which proxies may send as an absolute URI.
fn extract_path(target: &str) -> Option<&str> {
    if target.contains(|c: char| !c.is_ascii_graphic() || c == '#') {
        return None;
    }
    let target = target.split('?').next()?;
    if target.starts_with('/') {
        return Some(target);
    }
    let (scheme, rest) = target.split_once("://")?;
    ["http", "https", "ws", "wss"]
        .iter()
        .any(|known| scheme.eq_ignore_ascii_case(known))
        .then(|| rest.find('/').map_or("/", |start| &rest[start..]))
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn matches_decoded_path_ignoring_query_and_host() {
        // The request target, the configured path and the result (`None` if malformed).
        let cases = [
            ("/mqtt", "/mqtt", Some(true)),
            ("/mqtt?token=a?b", "/mqtt", Some(true)),
            ("/%6dqt%74", "/mqtt", Some(true)),
            ("/m%C3%A9", "/mé", Some(true)),
            ("/m%c3%a9", "/mé", Some(true)),
            ("http://host:80/mqtt?x", "/mqtt", Some(true)),
            ("WSS://host/mqtt", "/mqtt", Some(true)),
            ("https://host", "/", Some(true)),
            ("https://host?x", "/", Some(true)),
            ("https://host?/mqtt", "/mqtt", Some(false)),
            ("/?x", "/", Some(true)),
            ("/a%3Fb", "/a?b", Some(true)),
            ("/mqtt/", "/mqtt", Some(false)),
            ("/MQTT", "/mqtt", Some(false)),
            ("//mqtt", "/mqtt", Some(false)),
            ("/x/../mqtt", "/mqtt", Some(false)),
            ("/mqtt%00", "/mqtt", Some(false)),
            ("/mqtt%20", "/mqtt", Some(false)),
            ("/%256dqtt", "/mqtt", Some(false)),
            ("/+", "/ ", Some(false)),
            ("mqtt", "mqtt", None),
            ("*", "*", None),
            ("ftp://host/mqtt", "/mqtt", None),
            ("", "", None),
            ("/mqtt#x", "/mqtt", None),
            ("/m%", "/m%", None),
            ("/m%4", "/m@", None),
            ("/m%4g", "/m", None),
            ("/m%+4", "/m", None),
            ("/mé", "/mé", None),
            ("/m qtt", "/m qtt", None),
        ];
        for (target, path, expected) in cases {
            assert_eq!(matches_path(target, path), expected, "{target}");
        }
    }

    proptest! {
        #[test]
        fn encoded_path_matches_only_the_original(path in "/[ -~é✓\\x00]{0,20}", other in "/[a%?]{0,3}") {
            let encoded = format!("/{}", utf8_percent_encode(&path[1..], NON_ALPHANUMERIC));
            prop_assert_eq!(matches_path(&encoded, &path), Some(true));
            prop_assert_eq!(matches_path(&encoded, &other), Some(other == path));
        }

        #[test]
        fn arbitrary_target_does_not_panic(target in "(/|ws://)?[ -~é%]{0,30}") {
            let _ = matches_path(&target, "/mqtt");
        }
    }
}
