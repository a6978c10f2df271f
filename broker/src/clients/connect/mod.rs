//! Takes a client from CONNECT to CONNACK.
//!
//! ```text
//! AwaitingConnect --> Authenticating --> Claiming --> Connected
//!                `-- handshake --------'  `-- claim --'
//! ```
//!
//! `handshake` negotiates and authenticates, `claim` makes this node the owner of the client ID and
//! attaches the session. `client_id` decides which IDs a client may use, and `refusal` turns a
//! client away.

mod claim;
mod client_id;
mod handshake;
mod refusal;

pub(crate) use claim::{ClaimHandler, WaitingClaims};
pub(crate) use handshake::{HandshakeHandler, Handshakes};
