//! Validation of user names and passwords, which are restricted to printable ASCII.
//!
//! SCRAM authentication calls for SASLprep (RFC 4013), which normalises strings using Unicode
//! tables but leaves printable ASCII unchanged. The restriction therefore avoids having to
//! implement SASLprep. The same checks apply when an entry for the broker's user file is generated,
//! so no user can have other characters in a name or password.

use std::fmt;

use super::error::TextError;

pub(super) const MAX_NAME_BYTES: usize = 256;
pub(super) const MAX_PASSWORD_BYTES: usize = 1024;

/// A password awaiting verification. Its `Debug` output hides the value.
pub(crate) struct Password(Box<[u8]>);

impl Password {
    /// # Panics
    /// If `check_password` rejects `bytes`.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        assert!(
            check_password(bytes).is_ok(),
            "password must be validated first"
        );
        Self(bytes.into())
    }

    pub(super) fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(hidden)")
    }
}

pub(super) fn check_name(name: &str) -> Result<(), TextError> {
    check_printable_ascii(name.as_bytes())?;
    match name {
        _ if name.len() > MAX_NAME_BYTES => Err(TextError::NameTooLong),
        // In the user file, `#` starts a comment and `:` separates the fields.
        _ if name.starts_with('#') => Err(TextError::StartsWithHash),
        _ if name.contains(':') => Err(TextError::ContainsColon),
        _ => Ok(()),
    }
}

pub(super) fn check_password(password: &[u8]) -> Result<(), TextError> {
    check_printable_ascii(password)?;
    match password.len() {
        0..=MAX_PASSWORD_BYTES => Ok(()),
        _ => Err(TextError::PasswordTooLong),
    }
}

fn check_printable_ascii(bytes: &[u8]) -> Result<(), TextError> {
    let is_printable = |byte: &u8| matches!(byte, b' '..=b'~');
    match bytes {
        [] => Err(TextError::Empty),
        _ if bytes.iter().all(is_printable) => Ok(()),
        _ => Err(TextError::NotPrintableAscii),
    }
}
