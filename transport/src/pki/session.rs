//! The value that binds a proof to one TLS session.

use std::fmt;

/// Keying material exported from a TLS session. Only its two endpoints can derive it, so a proof
/// that covers it is valid in that session alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SessionBinding(pub [u8; 32]);

impl fmt::Debug for SessionBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionBinding")
    }
}
