//! The `[admin]` section.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::declare::section;
use crate::value::syntax::{path, socket_address};

section! {
    /// The HTTP API for operators.
    pub struct AdminConfig {
        /// TCP address of the admin API, which requires an API key, and of the health probes and
        /// metrics, which do not.
        #[key(socket_address(), default = "127.0.0.1:18083")]
        pub bind: SocketAddr,

        /// PEM file with the certificate chain for admin.bind, which then serves only HTTPS. It is
        /// reloaded when it changes. Requires admin.key. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/admin.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of admin.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/admin.key")]
        pub key: Option<PathBuf>,
    }
}
