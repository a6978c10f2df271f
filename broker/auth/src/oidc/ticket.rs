//! The secret that ties the steps of a login to one browser tab.

use data_encoding::BASE64URL_NOPAD;
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

use super::error::OidcError;

/// A random secret that only the browser stores. The state, the nonce and the PKCE verifier are
/// derived from it, and none of them reveals it or another.
///
/// A ticket needs no signature, because anyone may start a login. It grants nothing without a code
/// that the provider has issued for its challenge.
pub struct Ticket([u8; 32]);

impl Ticket {
    pub fn generate() -> Option<Self> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// Parses the output of [`Self::reveal`], and checks that `state` belongs to it.
    pub fn matching(text: &str, state: &str) -> Result<Self, OidcError> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok();
        let ticket = bytes.and_then(|bytes| bytes.try_into().ok()).map(Self);
        let ticket = ticket.filter(|ticket| ticket.state() == state);
        ticket.ok_or(OidcError::WrongState)
    }

    pub fn reveal(&self) -> String {
        BASE64URL_NOPAD.encode(&self.0)
    }

    pub(super) fn state(&self) -> String {
        self.derive("state")
    }

    pub(super) fn nonce(&self) -> String {
        self.derive("nonce")
    }

    pub(super) fn verifier(&self) -> String {
        self.derive("verifier")
    }

    /// The method S256 of RFC 7636.
    pub(super) fn challenge(&self) -> String {
        BASE64URL_NOPAD.encode(digest(&SHA256, self.verifier().as_bytes()).as_ref())
    }

    fn derive(&self, purpose: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        BASE64URL_NOPAD.encode(hmac::sign(&key, purpose.as_bytes()).as_ref())
    }
}
