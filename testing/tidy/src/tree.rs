//! An in-memory copy of the repository's files, loaded once and shared by all style rules.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directories to skip when git, and therefore `.gitignore`, is unavailable, as in a source
/// archive.
const SKIPPED_FOLDERS: &[&str] = &[
    ".git",
    "target",
    "results",
    "testing/fuzz/target",
    "testing/fuzz/corpus",
    "testing/fuzz/artifacts",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextFile {
    /// Relative to the repository root, with `/` as the separator.
    pub path: String,
    pub text: String,
}

/// All file paths, and the contents of the UTF-8 files. Binary files appear only in `paths`.
#[derive(Debug, Clone, Default)]
pub struct Tree {
    pub paths: BTreeSet<String>,
    pub files: Vec<TextFile>,
}

impl Tree {
    pub fn load(root: &Path) -> io::Result<Self> {
        let paths = match list_with_git(root) {
            Some(paths) => paths,
            None => list_by_walking(root)?,
        };
        let mut tree = Self::default();
        for path in paths {
            let bytes = match std::fs::read(root.join(&path)) {
                Ok(bytes) => bytes,
                // Deleted from the working tree but still in the git index.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                // A symlink to a directory, which git lists as a file.
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => continue,
                Err(error) => return Err(error),
            };
            if let Ok(text) = String::from_utf8(bytes) {
                tree.files.push(TextFile {
                    path: path.clone(),
                    text,
                });
            }
            tree.paths.insert(path);
        }
        Ok(tree)
    }

    /// Builds a tree from (path, contents) pairs, for unit tests.
    pub fn from_files(files: &[(&str, &str)]) -> Self {
        Self {
            paths: files.iter().map(|(path, _)| (*path).to_owned()).collect(),
            files: files
                .iter()
                .map(|(path, text)| TextFile {
                    path: (*path).to_owned(),
                    text: (*text).to_owned(),
                })
                .collect(),
        }
    }

    pub fn text(&self, path: &str) -> Option<&str> {
        self.files
            .iter()
            .find(|file| file.path == path)
            .map(|file| file.text.as_str())
    }

    pub fn rust_files(&self) -> impl Iterator<Item = &TextFile> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    /// Whether `path` is a file, or a directory that contains at least one file.
    pub fn exists(&self, path: &str) -> bool {
        let path = path.trim_end_matches('/');
        path.is_empty()
            || self.paths.contains(path)
            || self
                .paths
                .range(format!("{path}/")..)
                .next()
                .is_some_and(|next| next.starts_with(&format!("{path}/")))
    }
}

/// Lists tracked files and untracked files that are not ignored, so that rules apply before a
/// commit. Returns `None` if `root` is not a git working tree or git is unavailable.
fn list_with_git(root: &Path) -> Option<BTreeSet<String>> {
    if !root.join(".git").exists() {
        return None;
    }
    let output = Command::new("git")
        .arg("-C")
        .arg(root)
        .args(["ls-files", "-z", "--cached", "--others"])
        .arg("--exclude-standard")
        .output()
        .ok()?;
    if !output.status.success() {
        return None;
    }
    let listing = String::from_utf8(output.stdout).ok()?;
    Some(
        listing
            .split('\0')
            .filter(|path| !path.is_empty())
            .map(str::to_owned)
            .collect(),
    )
}

fn list_by_walking(root: &Path) -> io::Result<BTreeSet<String>> {
    let mut paths = BTreeSet::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root.join(&folder))? {
            let entry = entry?;
            let relative = folder.join(entry.file_name());
            let Some(path) = relative.to_str().map(|path| path.replace('\\', "/")) else {
                continue;
            };
            if entry.file_type()?.is_dir() {
                if !SKIPPED_FOLDERS.contains(&path.as_str()) {
                    folders.push(relative);
                }
            } else {
                paths.insert(path);
            }
        }
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_exists_if_it_contains_a_file() {
        let tree = Tree::from_files(&[("docs/adr/0001-x.md", ""), ("docs-old", "")]);
        assert!(tree.exists("docs"));
        assert!(tree.exists("docs/adr/"));
        assert!(tree.exists("docs/adr/0001-x.md"));
        assert!(!tree.exists("docs/adr/0002-y.md"));
        assert!(!tree.exists("doc"));
    }

    #[test]
    fn directory_walk_lists_sources_and_skips_build_output() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let paths = list_by_walking(root).unwrap();
        assert!(paths.contains("src/tree.rs"));
        assert!(paths.contains("Cargo.toml"));
        assert!(!paths.iter().any(|path| path.starts_with("target/")));
    }
}
