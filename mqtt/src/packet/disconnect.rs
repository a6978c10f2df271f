//! The DISCONNECT packet. Only clients send it in MQTT 3; either side may in MQTT 5.

use super::Diagnostics;
use crate::reason::ReasonCode;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnect<'a> {
    pub reason: ReasonCode,
    /// Replaces the session expiry interval from the CONNECT. Sent only by clients.
    pub session_expiry_s: Option<u32>,
    /// Another server for the client to use. Sent only by servers.
    pub server_reference: Option<&'a str>,
    /// The Reason String and User Properties (MQTT 5).
    pub diagnostics: Diagnostics<'a>,
}

impl Disconnect<'_> {
    pub fn new(reason: ReasonCode) -> Self {
        Self {
            reason,
            session_expiry_s: None,
            server_reference: None,
            diagnostics: Diagnostics::default(),
        }
    }
}
