//! Test fixture that builds configuration sources (file, environment and `--set` flags) in a
//! temporary directory and loads them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::sections::schema::children;
use crate::{Config, ConfigError, LoadedConfig, Problem, Sources, load};

pub(crate) struct Fixture {
    dir: TempDir,
    sources: Sources,
}

pub(crate) fn fixture() -> Fixture {
    Fixture {
        dir: tempfile::tempdir().unwrap(),
        sources: Sources::default(),
    }
}

/// A fixture with a `--set` flag for each of `settings`.
pub(crate) fn with_flags(settings: &[&str]) -> Fixture {
    settings.iter().copied().fold(fixture(), Fixture::set)
}

/// The keys of `section` as a hint lists them, so that adding a key changes no test.
pub(crate) fn keys_of(section: &[&str]) -> String {
    children(section).join(", ")
}

impl Fixture {
    pub(crate) fn config_path(&self) -> PathBuf {
        self.path_in_dir("quorate.toml")
    }

    pub(crate) fn path_in_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates an empty file with mode 0600, for keys that must name an existing file.
    pub(crate) fn touch(self, name: &str) -> Self {
        fs::write(self.path_in_dir(name), "").unwrap();
        self.set_mode(name, 0o600);
        self
    }

    /// Writes the configuration file.
    pub(crate) fn file(mut self, text: &str) -> Self {
        fs::write(self.config_path(), text).unwrap();
        self.sources.file = Some(self.config_path());
        self
    }

    pub(crate) fn env(mut self, variable: &str, text: &str) -> Self {
        self.sources.env.push((variable.into(), text.into()));
        self
    }

    /// Adds a `--set key=value` flag, in which `DIR` stands for the temporary directory.
    pub(crate) fn set(mut self, setting: &str) -> Self {
        let dir = self.dir.path().display().to_string();
        self.sources.overrides.push(setting.replace("DIR", &dir));
        self
    }

    pub(crate) fn load(&self) -> Result<LoadedConfig, ConfigError> {
        load(&self.sources)
    }

    pub(crate) fn config(&self) -> Config {
        self.load().unwrap().config
    }

    pub(crate) fn origin(&self, key: &str) -> String {
        let origin = self.load().unwrap().origins.get(key).to_string();
        origin.replace(&self.config_path().display().to_string(), "FILE")
    }

    pub(crate) fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path_in_dir(name), Permissions::from_mode(mode)).unwrap();
    }

    /// Loads an invalid configuration and returns its problems as `message; hint`, with the file's
    /// path replaced by `FILE` and the temporary directory by `DIR`.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.format_problems(self.load().unwrap_err().problems())
    }

    /// Loads a valid configuration and returns its warnings, formatted as in `problems`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.format_problems(&self.load().unwrap().warnings)
    }

    fn format_problems(&self, problems: &[Problem]) -> Vec<String> {
        let file = self.config_path().display().to_string();
        let dir = self.dir.path().display().to_string();
        let lines = problems.iter().map(|problem| {
            let hint = problem.hint().map(|hint| format!("; {hint}"));
            let line = format!("{problem}{}", hint.unwrap_or_default());
            line.replace(&file, "FILE").replace(&dir, "DIR")
        });
        lines.collect()
    }
}
