//! Loads the node's configuration from a file, the environment and command-line flags.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_conf::{LoadedConfig, Sources};
use toml::{Table, Value};

use crate::terminal::Failure;

/// The default of `node.data_dir`.
pub(crate) const DEFAULT_DATA_DIR: &str = "quorate-data";
/// As in `deploy/systemd/quorate.service`.
pub(crate) const SERVICE_DATA_DIR: &str = "/var/lib/quorate/data";
/// Where systemd puts the service's credentials. They are there only while it runs.
pub(crate) const CREDENTIALS: &str = "/run/credentials/quorate.service";
/// Where systemd takes them from, under the same names.
const CREDENTIAL_SOURCES: &str = "/etc/quorate";
/// `quorate setup` writes this file next to the configuration once the node is in a cluster.
const CLUSTER_RECORD: &str = "cluster-id";

/// Whether the node with this configuration has been in a cluster, whatever its data directory says.
pub(crate) fn has_cluster_record(config_file: &Path) -> bool {
    config_file.with_file_name(CLUSTER_RECORD).exists()
}

/// Whether the systemd service has run on this host. It may be stopped.
pub(crate) fn has_service() -> bool {
    let data_dir = Path::new(SERVICE_DATA_DIR);
    // systemd links the parent to a private directory, into which only root can look.
    data_dir.exists() || data_dir.parent().is_some_and(Path::is_symlink)
}

/// The files that differ from the running service's copies of them, which systemd makes only at a
/// start. Files that this process cannot read are left out.
pub(crate) fn changed_credentials() -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(CREDENTIALS) else {
        return Vec::new();
    };
    let mut changed = Vec::new();
    for entry in entries.flatten() {
        let source = Path::new(CREDENTIAL_SOURCES).join(entry.file_name());
        if let Ok(copy) = fs::read(entry.path())
            && fs::read(&source).is_ok_and(|current| current != copy)
        {
            changed.push(source);
        }
    }
    changed.sort();
    changed
}

/// The files from which systemd has copied this process's credentials, with their modification
/// times at its start. The service's user cannot read them, so it cannot compare their contents.
#[derive(Default)]
pub(crate) struct CredentialSources(Vec<(PathBuf, SystemTime)>);

impl CredentialSources {
    /// Empty unless this process is the systemd service.
    pub(crate) fn of_this_process() -> Self {
        let directory = std::env::var_os("CREDENTIALS_DIRECTORY");
        if directory.is_none_or(|directory| directory != CREDENTIALS) {
            return Self::default();
        }
        Self::new(Path::new(CREDENTIALS), Path::new(CREDENTIAL_SOURCES))
    }

    fn new(copies: &Path, sources: &Path) -> Self {
        let Ok(entries) = fs::read_dir(copies) else {
            return Self::default();
        };
        let mut files = Vec::new();
        for entry in entries.flatten() {
            let source = sources.join(entry.file_name());
            if let Some(time) = modified_at(&source) {
                files.push((source, time));
            }
        }
        files.sort();
        Self(files)
    }

    /// The paths of the files that have been written since the start.
    pub(crate) fn modified(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (path, at_start) in &self.0 {
            if modified_at(path).is_some_and(|time| time != *at_start) {
                paths.push(path.display().to_string());
            }
        }
        paths
    }
}

fn modified_at(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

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

/// Overrides that let `config_file` be checked outside the service. They replace each credential
/// with its namesake in `staged`, or with its source if the service is stopped.
pub(crate) fn credential_overrides(config_file: &Path, staged: Option<&Path>) -> Vec<String> {
    let mut directories = Vec::from_iter(staged);
    let is_running = fs::read_dir(CREDENTIALS).is_ok_and(|mut entries| entries.next().is_some());
    if !is_running {
        directories.push(Path::new(CREDENTIAL_SOURCES));
    }
    // A pipe can be read only once.
    if !config_file.is_file() {
        return Vec::new();
    }
    // Loading reports a file that is unreadable or invalid.
    let text = fs::read_to_string(config_file).unwrap_or_default();
    let table: Table = text.parse().unwrap_or_default();
    overrides_in(&table, "", &directories)
}

fn overrides_in(table: &Table, prefix: &str, directories: &[&Path]) -> Vec<String> {
    let mut overrides = Vec::new();
    for (key, value) in table {
        if let Value::Table(section) = value {
            overrides.extend(overrides_in(
                section,
                &format!("{prefix}{key}."),
                directories,
            ));
        } else if let Some(value) = relocated(value, directories) {
            overrides.push(format!("{prefix}{key}={value}"));
        }
    }
    overrides
}

/// `None` unless `value` names a credential that one of `directories` has.
fn relocated(value: &Value, directories: &[&Path]) -> Option<Value> {
    if let Value::Array(items) = value {
        let replace = |item: &Value| relocated(item, directories).unwrap_or_else(|| item.clone());
        let replaced = Vec::from_iter(items.iter().map(replace));
        return (replaced != *items).then_some(Value::Array(replaced));
    }
    let (scheme, rest) = value.as_str()?.split_once(CREDENTIALS)?;
    let name = rest.strip_prefix('/')?;
    let mut paths = directories.iter().map(|directory| directory.join(name));
    let path = paths.find(|path| path.exists())?;
    Some(Value::String(format!("{scheme}{}", path.display())))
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
    fn credentials_are_found_outside_the_service() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("quorate.toml");
        let text = format!("[node]\nreplicant_secret = \"file://{CREDENTIALS}/test-secret\"\n");
        fs::write(&file, text).unwrap();
        let secret = "9f86d081884c7d659a2feaa0c55ad015";
        fs::write(root.path().join("test-secret"), secret).unwrap();
        assert!(load(Some(&file), &[], None).is_err());
        let overrides = credential_overrides(&file, Some(root.path()));
        load(Some(&file), &overrides, None).unwrap();
    }

    #[test]
    fn credential_is_stale_once_its_source_has_been_written() {
        let copies = tempfile::tempdir().unwrap();
        let etc = tempfile::tempdir().unwrap();
        for name in ["secret", "untouched", "from-elsewhere"] {
            fs::write(copies.path().join(name), "old").unwrap();
        }
        for name in ["secret", "untouched", "no-credential"] {
            fs::write(etc.path().join(name), "old").unwrap();
        }
        let sources = CredentialSources::new(copies.path(), etc.path());
        assert!(sources.modified().is_empty());

        for name in ["secret", "no-credential"] {
            // A copy can keep an older time, as with `scp -p`.
            let file = fs::File::create(etc.path().join(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let secret = etc.path().join("secret");
        assert_eq!(sources.modified(), [secret.display().to_string()]);
    }

    #[test]
    fn dir_flag_overrides_set_flag() {
        let overrides = ["node.data_dir=/elsewhere".to_owned()];
        for dir in ["/data", "relative dir", "\"quoted\"", "back\\slash"] {
            let loaded = load(None, &overrides, Some(Path::new(dir))).unwrap();
            assert_eq!(loaded.config.node.data_dir, Path::new(dir));
        }
    }
}
