//! The `[admin]` section.

use std::net::SocketAddr;

use super::declare::section;
use crate::value::syntax::socket_address;

section! {
    /// The HTTP API for operators.
    pub struct AdminConfig {
        /// TCP address of the HTTP admin API and health endpoints. It must be a loopback address,
        /// because the API has no authentication.
        #[key(socket_address(), default = "127.0.0.1:18083")]
        pub bind: SocketAddr,
    }
}
