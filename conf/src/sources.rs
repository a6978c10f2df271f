//! The inputs from which a configuration is loaded.

use std::path::PathBuf;

/// Supplied by the caller: this crate never reads the process's environment or arguments itself.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The configuration file, from `-c FILE`.
    pub file: Option<PathBuf>,
    /// Environment variables. Callers should skip those that are not UTF-8, on which
    /// `std::env::vars` panics.
    pub env: Vec<(String, String)>,
    /// The `key=value` arguments of the `--set` flags, in command-line order.
    pub overrides: Vec<String>,
}
