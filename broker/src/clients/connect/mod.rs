//! Takes a client from CONNECT to CONNACK.
//!
//! ```text
//! AwaitingConnect --> Authenticating --> Claiming --> Connected
//!                `-- handshake --------'  `-- claim --'
//! ```
//!
//! `handshake` negotiates and authenticates, `claim` makes this node the owner of the client ID and
//! attaches the session. `client_id` decides which IDs a client may use, and `refusal` turns a
//! client away. Under overload, `admission` decides which connections proceed, and `waiting` holds
//! the others back.

mod admission;
mod claim;
mod client_id;
mod handshake;
mod refusal;
mod waiting;

pub(crate) use claim::{ClaimHandler, WaitingClaims};
pub(crate) use handshake::{HandshakeHandler, Handshakes};
pub(crate) use waiting::{AdmissionHandler, WaitingConnections};
