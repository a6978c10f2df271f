//! Loads the node's configuration from a file, the environment and command-line flags.

use std::path::Path;

use quorate_conf::{LoadedConfig, Sources};

use crate::terminal::Failure;

/// Loads and validates the configuration. `overrides` are the `--set KEY=VALUE` flags. `dir` is the
/// `--dir` flag, a shorthand for `--set node.data_dir=..`. If both are given, `--dir` wins.
pub(crate) fn load(
    config_file: Option<&Path>,
    overrides: &[String],
    dir: Option<&Path>,
) -> Result<LoadedConfig, Failure> {
    Ok(quorate_conf::load(&sources(config_file, overrides, dir)?)?)
}

pub(crate) fn sources(
    config_file: Option<&Path>,
    overrides: &[String],
    dir: Option<&Path>,
) -> Result<Sources, Failure> {
    let mut overrides = overrides.to_vec();
    if let Some(dir) = dir {
        overrides.push(data_dir_override(dir)?);
    }
    Ok(Sources {
        file: config_file.map(Path::to_owned),
        env: environment(),
        overrides,
    })
}

/// Formats `dir` as a `KEY=VALUE` override. The path is written as a quoted, escaped string, so
/// that any quotes in it are not interpreted as TOML syntax.
fn data_dir_override(dir: &Path) -> Result<String, Failure> {
    let dir = dir.to_str().ok_or_else(|| {
        Failure::usage(
            format!("--dir {}: path is not valid UTF-8", dir.display()),
            "use a data directory whose path is valid UTF-8",
        )
    })?;
    Ok(format!("node.data_dir={}", serde_json::Value::from(dir)))
}

/// Returns the environment variables, except those that are not UTF-8 and so cannot be valid
/// settings.
fn environment() -> Vec<(String, String)> {
    let vars = std::env::vars_os();
    vars.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dir_flag_overrides_set_flag() {
        let overrides = ["node.data_dir=/elsewhere".to_owned()];
        for dir in ["/data", "relative dir", "\"quoted\"", "back\\slash"] {
            let loaded = load(None, &overrides, Some(Path::new(dir))).unwrap();
            assert_eq!(loaded.config.node.data_dir, Path::new(dir));
        }
    }
}
