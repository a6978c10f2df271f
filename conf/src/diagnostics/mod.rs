//! Configuration errors: what is wrong, where the value was set, and suggestions for typos.

mod origin;
mod problem;
mod suggest;

pub use origin::{ValueOrigin, ValueOrigins};
pub use problem::{ConfigError, Problem};
pub(crate) use suggest::closest_match;
