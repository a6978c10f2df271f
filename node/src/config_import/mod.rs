//! Converts a `mosquitto.conf` into a configuration, an access file and a declarations file.
//!
//! `parse` divides the lines into sections. `general`, `listeners` and `bridges` each *take* the
//! options that they convert out of a section, and whatever remains is reported with its reason
//! from `options`. An option therefore cannot be dropped by oversight.
//!
//! The result must not grant access that mosquitto denies. A listener or bridge is left out if one
//! of its restrictions has no equivalent, and an unknown option is an error, because it may be one.
//!
//! All I/O goes through [`Host`]. Warnings and errors never quote a password.

mod access;
mod bridges;
mod general;
mod listeners;
mod options;
mod parse;
mod section;
mod settings;
#[cfg(test)]
mod tests;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use quorate_admin::api::Problem;

use self::section::Warnings;
use self::settings::Settings;
use crate::terminal::one_line;

const ACCESS_FILE: &str = "quorate-access.toml";
const DECLARATIONS_FILE: &str = "quorate-declarations.toml";
const HEADER: &str = "# Converted from mosquitto's configuration by `quorate config import`.\n";

/// The machine on which mosquitto runs.
pub(crate) trait Host {
    /// Resolves a relative path against the working directory, as mosquitto does.
    fn absolute(&self, path: &Path) -> PathBuf;
    fn read(&self, file: &Path) -> io::Result<Vec<u8>>;
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Returns no addresses if the name is unknown.
    fn resolve(&self, name: &str) -> Vec<IpAddr>;
    fn has_ipv6(&self) -> bool;
}

pub(crate) struct Conversion {
    /// Holds no secrets.
    pub(crate) config: String,
    /// The path and content of each file that `config` refers to. These hold secrets.
    pub(crate) files: Vec<(PathBuf, String)>,
    /// What was not converted exactly, as `FILE:LINE: OPTION: REASON`.
    pub(crate) warnings: Vec<String>,
}

/// `out_dir` is where the caller will write [`Conversion::files`].
pub(crate) fn convert(file: &Path, out_dir: &Path, host: &dyn Host) -> Result<Conversion, Problem> {
    let mut parsed = parse::parse(file, host)?;
    let mut settings = Settings::default();
    let mut warnings = Warnings::default();
    general::convert(&mut parsed.general, host, &mut settings, &mut warnings)?;
    let access = listeners::convert(&mut parsed, host, &mut settings, &mut warnings)?;
    let connectors = bridges::convert(parsed.bridges, host, &mut warnings)?;
    parsed.general.report_rest(&mut warnings);

    let out_dir = host.absolute(out_dir);
    let mut files = Vec::new();
    if let Some(text) = access.into_toml(connectors.grants) {
        let path = out_dir.join(ACCESS_FILE);
        settings.set_path("auth", "file", &path);
        files.push((path, format!("{HEADER}{text}")));
    }
    if !connectors.declarations.is_empty() {
        let path = out_dir.join(DECLARATIONS_FILE);
        settings.set_path("cluster", "declarations", &path);
        files.push((path, format!("{HEADER}{}", connectors.declarations)));
    }
    // The default would expose a port that mosquitto did not.
    settings.set("transport", "bind", "127.0.0.1:4370");

    let warnings = warnings.into_lines();
    let mut config = HEADER.to_owned();
    for warning in &warnings {
        config.push_str(&format!("# {}\n", one_line(warning)));
    }
    config.push_str(&settings.to_toml());
    Ok(Conversion {
        config,
        files,
        warnings,
    })
}
