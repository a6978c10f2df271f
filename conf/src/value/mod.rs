//! The types of configuration values. `syntax` describes how a key's value is written.

pub(crate) mod byte_size;
pub(crate) mod consumer_pattern;
pub(crate) mod core_address;
pub(crate) mod host_port;
pub(crate) mod human_duration;
pub(crate) mod listener_id;
pub(crate) mod log_filter;
mod name_pattern;
pub(crate) mod secret;
pub(crate) mod server_url;
pub(crate) mod syntax;
pub(crate) mod user_limit;
