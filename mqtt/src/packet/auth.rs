//! The AUTH packet (MQTT 5 only).

use super::{Diagnostics, Redacted};
use crate::reason::ReasonCode;

/// One step of an enhanced authentication exchange, such as SCRAM.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth<'a> {
    pub reason: ReasonCode,
    pub method: Option<&'a str>,
    pub data: Option<&'a [u8]>,
    /// The Reason String and user properties.
    pub diagnostics: Diagnostics<'a>,
}

/// Redacts the authentication data, because packets may be logged.
impl std::fmt::Debug for Auth<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth")
            .field("reason", &self.reason)
            .field("method", &self.method)
            .field("data", &self.data.map(|_| Redacted))
            .field("diagnostics", &self.diagnostics)
            .finish()
    }
}
