//! The configuration layers, from lowest to highest precedence: `defaults`, `file`, `environment`
//! and `flags`. Each parses its source into settings and reports unknown keys.

mod defaults;
mod environment;
mod file;
mod flags;

pub(crate) use defaults::{defaults, defaults_for};
pub(crate) use environment::environment;
pub(crate) use file::file;
pub(crate) use flags::flags;
