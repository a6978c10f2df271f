//! Repository rules that rustc, clippy and cargo-deny cannot check. Each rule is a test.

#![cfg(test)]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod files;
mod guarantees;
mod ignored_tests;
mod layers;
mod modules;
mod statements;

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::LazyLock;

use cargo_metadata::camino::Utf8Path;
use cargo_metadata::{Metadata, MetadataCommand};

/// File contents by path relative to the repository root. A binary file is empty.
type Files = BTreeMap<String, String>;

static WORKSPACE: LazyLock<Metadata> =
    LazyLock::new(|| MetadataCommand::new().no_deps().exec().unwrap());

/// Includes untracked files, so that the rules apply before a commit.
static FILES: LazyLock<Files> = LazyLock::new(|| {
    let root = &WORKSPACE.workspace_root;
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .expect("cannot run git");
    assert!(output.status.success(), "{output:?}");
    let files: Files = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|path| {
            let text = String::from_utf8(fs::read(root.join(path)).ok()?);
            Some((path.to_owned(), text.unwrap_or_default()))
        })
        .collect();
    assert!(files.contains_key(".ci/run"), "the repository is missing");
    files
});

fn files_ending_with(suffix: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let files = FILES.iter().filter(move |(path, _)| path.ends_with(suffix));
    files.map(|(path, text)| (path.as_str(), text.as_str()))
}

fn relative(path: &Utf8Path) -> &str {
    let root = &WORKSPACE.workspace_root;
    path.strip_prefix(root).unwrap().as_str()
}

#[track_caller]
fn assert_none(rule: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{rule}:\n{}", violations.join("\n"));
}
