//! The `[auth]` section.

use std::path::PathBuf;

use super::declare::section;
use crate::value::syntax::{boolean, keywords, one_of, path};

section! {
    /// Authentication of MQTT clients.
    pub struct AuthConfig {
        /// Whether clients may connect without a user name or client certificate. If this is true
        /// and auth.scram_users is unset, any user name and password are accepted too.
        #[key(boolean(), default = true)]
        pub allow_anonymous: bool,

        /// File of users for password and SCRAM-SHA-256 authentication. Each line is
        /// user:salt:iterations:stored-key:server-key, with the salt and keys in base64; `quorate
        /// config user NAME` prints such a line. The file is reloaded when it changes. By default,
        /// there are no users.
        #[key(path().optional(), example = "/etc/quorate/users")]
        pub scram_users: Option<PathBuf>,

        /// What happens to a client whose PUBLISH is not authorised. With "ignore", the message is
        /// dropped and the client stays connected; an MQTT 5 client gets the reason code 0x87 at
        /// QoS 1 and 2, whereas MQTT 3 cannot report the error. With "disconnect", the client is
        /// disconnected without an acknowledgement.
        #[key(one_of(DenyAction::ALL, DenyAction::as_str), default = "ignore")]
        pub deny_action: DenyAction,
    }
}

keywords! {
    pub enum DenyAction {
        Ignore = "ignore",
        Disconnect = "disconnect",
    }
}
