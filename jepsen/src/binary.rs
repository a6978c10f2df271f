//! Builds or opens the `quorate` executable under test and identifies its version.

use std::env;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

/// Builds `quorate` with the mutants patched in, and prints the path of the executable.
const BUILD_MUTANTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/mutants/build");

/// Identifies the executable in the results of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BinaryInfo {
    pub(crate) path: PathBuf,
    /// The output of `--version`.
    pub(crate) version: String,
}

impl BinaryInfo {
    /// Fails unless the binary can run with the named mutant.
    pub(crate) fn check_mutant(&self, name: &str) -> anyhow::Result<()> {
        let path = self.path.display();
        // Only a patched binary accepts this flag.
        let output = Command::new(&self.path)
            .arg("--list-mutants")
            .output()
            .with_context(|| format!("cannot run {path}"))?;
        ensure!(
            output.status.success(),
            "{path} contains no mutants; pass the binary that testing/mutants/build makes, or \
             omit --binary"
        );
        check_listed(name, &String::from_utf8_lossy(&output.stdout))
    }
}

fn check_listed(name: &str, list: &str) -> anyhow::Result<()> {
    let mutants: Vec<&str> = list.lines().collect();
    ensure!(
        mutants.contains(&name),
        "unknown mutant {name}; expected one of {}",
        mutants.join(", ")
    );
    Ok(())
}

/// One of the two executables of an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Release {
    Old,
    New,
}

/// An executable that is held open, so that a rebuild during a run does not affect node restarts.
pub(crate) struct Binary {
    info: BinaryInfo,
    file: File,
    /// The release that the nodes are upgraded from.
    old: Option<Box<Self>>,
}

impl Binary {
    /// Opens `path`, or builds `quorate` from this workspace if no path is given.
    pub(crate) fn open_or_build(path: Option<&Path>, needs_mutants: bool) -> anyhow::Result<Self> {
        let path = match path {
            Some(path) => std::path::absolute(path)?,
            None => build(needs_mutants)
                .context("cannot build quorate; use --binary to test an existing build")?,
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
        Ok(Self {
            info,
            file,
            old: None,
        })
    }

    pub(crate) const fn info(&self) -> &BinaryInfo {
        &self.info
    }

    pub(crate) fn upgrade_from(&mut self, path: &Path) -> anyhow::Result<()> {
        self.old = Some(Box::new(Self::open_or_build(Some(path), false)?));
        Ok(())
    }

    pub(crate) const fn initial_release(&self) -> Release {
        match self.old {
            Some(_) => Release::Old,
            None => Release::New,
        }
    }

    /// A path to the open file that child processes can execute while `self` is alive.
    pub(crate) fn pinned_path(&self, release: Release) -> PathBuf {
        let binary = self
            .old
            .as_deref()
            .filter(|_| release == Release::Old)
            .unwrap_or(self);
        format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            binary.file.as_raw_fd()
        )
        .into()
    }
}

/// Builds `quorate` with the release profile. Six debug builds would starve a small machine.
fn build(needs_mutants: bool) -> anyhow::Result<PathBuf> {
    if needs_mutants {
        let path = run_build(&mut Command::new(BUILD_MUTANTS))?;
        return Ok(path.trim_end().into());
    }
    let messages = run_build(
        Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args(["build", "--package", "quorate-node", "--bin", "quorate"])
            .arg("--release")
            .arg("--message-format=json-render-diagnostics"),
    )?;
    built_executable(&messages).context("cargo built no executable")
}

/// Runs a build command and returns its standard output.
fn run_build(command: &mut Command) -> anyhow::Result<String> {
    // `cargo run` sets these for the harness. Build scripts such as ring's watch them, so passing
    // them on would invalidate the cache that is shared with a plain `cargo build`.
    for (name, _) in env::vars_os() {
        let name_str = name.to_string_lossy();
        if name_str.starts_with("CARGO_PKG_") || name_str.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed ({})",
        output.status
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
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
    fn misspelt_mutant_is_rejected() {
        let list = "DropMessages\nWillTwice\n";
        check_listed("DropMessages", list).unwrap();
        let error = check_listed("DropMesages", list).unwrap_err().to_string();
        assert!(error.contains("unknown mutant DropMesages"), "{error}");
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
