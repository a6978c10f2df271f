//! Builds or opens the `quorate` executable under test and identifies its version.

use std::env;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use quorate_model::mutant::Mutant;
use serde::{Deserialize, Serialize};

/// Suffix of `quorate --version` in builds that support mutants (deliberately injected bugs).
const DEBUG_SUFFIX: &str = "(debug build)";

/// Identifies the executable in the results of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BinaryInfo {
    pub(crate) path: PathBuf,
    /// The output of `--version`.
    pub(crate) version: String,
}

impl BinaryInfo {
    /// Fails unless the binary can run with the named mutant. A release build would ignore it.
    pub(crate) fn check_mutant(&self, name: &str) -> anyhow::Result<()> {
        let mutants = Mutant::ALL;
        ensure!(
            mutants.iter().any(|mutant| format!("{mutant:?}") == name),
            "unknown mutant {name}; expected one of {mutants:?}"
        );
        ensure!(
            self.version.ends_with(DEBUG_SUFFIX),
            "{} ({}) contains no mutants because it was built without debug assertions; \
             pass a debug build or omit --binary",
            self.path.display(),
            self.version
        );
        Ok(())
    }
}

/// An executable that is held open, so that a rebuild during a run does not affect node restarts.
pub(crate) struct Binary {
    info: BinaryInfo,
    file: File,
}

impl Binary {
    /// Opens `path`, or builds `quorate` from this workspace if no path is given.
    pub(crate) fn open_or_build(path: Option<&Path>) -> anyhow::Result<Self> {
        let path = match path {
            Some(path) => std::path::absolute(path)?,
            None => {
                build().context("cannot build quorate; use --binary to test an existing build")?
            }
        };
        let error_context = || format!("cannot run {}", path.display());
        let file = File::open(&path).with_context(error_context)?;
        let output = Command::new(&path)
            .arg("--version")
            .output()
            .with_context(error_context)?;
        let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(
            output.status.success() && version.starts_with("quorate "),
            "{} is not a quorate binary: --version printed {version:?} ({})",
            path.display(),
            output.status
        );
        let info = BinaryInfo { path, version };
        Ok(Self { info, file })
    }

    pub(crate) const fn info(&self) -> &BinaryInfo {
        &self.info
    }

    /// A path to the open file that child processes can execute while `self` is alive.
    pub(crate) fn pinned_path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }
}

/// Builds `quorate` with the dev profile, which enables debug assertions and mutants.
fn build() -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` sets these for the harness. Build scripts such as ring's watch them, so passing
    // them on would invalidate the cache that is shared with a plain `cargo build`.
    for (name, _) in env::vars_os() {
        let name_str = name.to_string_lossy();
        if name_str.starts_with("CARGO_PKG_") || name_str.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    let output = cargo
        .args(["build", "--package", "quorate-node", "--bin", "quorate"])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "cargo failed ({})", output.status);
    built_executable(&String::from_utf8_lossy(&output.stdout)).context("cargo built no executable")
}

/// Finds the executable in Cargo's JSON messages.
fn built_executable(messages: &str) -> Option<PathBuf> {
    messages.lines().rev().find_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_require_a_debug_build() {
        let info = |version: &str| BinaryInfo {
            path: "quorate".into(),
            version: version.to_owned(),
        };
        info("quorate 0.1.0 (debug build)")
            .check_mutant("DropMessages")
            .unwrap();
        let error = info("quorate 0.1.0")
            .check_mutant("DropMessages")
            .unwrap_err();
        assert!(error.to_string().contains("contains no mutants"), "{error}");
    }

    #[test]
    fn executable_is_found_in_cargo_messages() {
        let library = r#"{"reason":"compiler-artifact","executable":null}"#;
        let binary = r#"{"reason":"compiler-artifact","executable":"/out/quorate"}"#;
        let finished = r#"{"reason":"build-finished","success":true}"#;
        let executable = built_executable(&[library, binary, finished].join("\n"));
        assert_eq!(executable, Some(PathBuf::from("/out/quorate")));
        assert_eq!(built_executable(library), None);
    }
}
