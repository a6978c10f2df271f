//! Takes a client from CONNECT to CONNACK.
//!
//! ```text
//! AwaitingConnect --> Authenticating --> Claiming --> Connected
//!                `-- handshake --------'  `-- claim --'
//! ```
//!
//! `handshake` negotiates and authenticates, `claim` makes this node the owner of the client ID and
//! attaches the session.

mod claim;
mod handshake;

pub(crate) use claim::{ClaimHandler, WaitingClaims};
pub(crate) use handshake::{HandshakeHandler, Handshakes};
