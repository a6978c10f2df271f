//! What comes in from clients: `acceptor` takes on new connections, and `packets` decides which of
//! a connection's packets is handled next.

mod acceptor;
mod packets;

pub(crate) use acceptor::{AcceptHandler, Acceptor, LISTEN_BACKLOG, request_shedding};
pub(crate) use packets::{Next, PacketHandler, is_congested};
