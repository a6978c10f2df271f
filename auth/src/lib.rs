//! Authenticates MQTT clients.

pub mod import;
pub mod password;
