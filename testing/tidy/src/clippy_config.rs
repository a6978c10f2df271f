//! Checks that every crate-level `clippy.toml` repeats all entries of the root one, because clippy
//! uses it instead of the root file rather than merging the two.
//!
//! Pure crates (those without I/O, clocks or randomness) must have their own file, to ban those
//! APIs.

use std::collections::BTreeMap;

use crate::finding::Finding;
use crate::layers::Layer;
use crate::manifest::without_comment;
use crate::tree::Tree;

const FILE_NAME: &str = "clippy.toml";

/// Maps each key to its entries: the item paths of a list, or the single value of a scalar.
type Config = BTreeMap<String, Vec<String>>;

/// Checks the repository's files in `tree`. Findings have line 0, which stands for the whole file.
///
/// Each `Layer` is one crate's entry in the workspace's dependency rules. Only pure crates have a
/// `pure_allowlist`, the external crates that they may use.
pub fn check(tree: &Tree, layers: &[Layer]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let root = tree.text(FILE_NAME).map(parse).unwrap_or_default();
    // `tree.files` holds the text files with their contents; `tree.paths` names every file.
    for file in &tree.files {
        let is_nested = file.path.ends_with(&format!("/{FILE_NAME}"));
        if is_nested {
            findings.extend(missing_entries(&file.path, &root, &parse(&file.text)));
        }
    }
    for layer in layers.iter().filter(|layer| layer.pure_allowlist.is_some()) {
        let path = format!("{}/{FILE_NAME}", layer.folder);
        if tree.exists(layer.folder) && !tree.paths.contains(&path) {
            findings.push(Finding::new(
                path,
                0,
                "a pure crate has no clippy.toml",
                "copy model/clippy.toml: it bans clocks, randomness, threads and files",
            ));
        }
    }
    findings
}

fn missing_entries(path: &str, root: &Config, nested: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, entries) in root {
        let nested_entries = nested.get(key).map(Vec::as_slice).unwrap_or_default();
        for entry in entries
            .iter()
            .filter(|entry| !nested_entries.contains(entry))
        {
            findings.push(Finding::new(
                path,
                0,
                format!("the root clippy.toml's `{key}` entry `{entry}` is not repeated"),
                "copy it: this file replaces the root one for its crate",
            ));
        }
    }
    findings
}

/// Parses only the subset of TOML that these files use: `key = value` lines, and lists that may
/// span several lines.
fn parse(text: &str) -> Config {
    let mut config = Config::new();
    let mut open_list_key: Option<String> = None;
    for line in text.lines() {
        let line = without_comment(line).trim();
        let (key, rest) = match (&open_list_key, line.split_once('=')) {
            (Some(key), _) => (key.clone(), line),
            (None, Some((key, rest))) => (key.trim().to_owned(), rest.trim()),
            (None, None) => continue,
        };
        let entries = config.entry(key.clone()).or_default();
        if open_list_key.is_none() && !rest.starts_with('[') {
            entries.push(rest.to_owned());
            continue;
        }
        entries.extend(item_paths(rest));
        open_list_key = (!rest.ends_with(']')).then_some(key);
    }
    config
}

/// Extracts the paths from items of the form `{ path = "a::b", reason = ".." }` or `"a::b"`.
fn item_paths(text: &str) -> Vec<String> {
    if text.contains("path =") {
        text.split("path =")
            .skip(1)
            .filter_map(|rest| rest.split('"').nth(1))
            .map(str::to_owned)
            .collect()
    } else {
        text.split('"')
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::LAYERS;

    const ROOT: &str = "allow-unwrap-in-tests = true\ndisallowed-methods = [\n  \
                        { path = \"a::b\", reason = \"x\" },\n  \"c::d\", # why\n]\n";

    fn problems(nested: &str) -> Vec<String> {
        let tree = Tree::from_files(&[("clippy.toml", ROOT), ("model/clippy.toml", nested)]);
        check(&tree, LAYERS)
            .into_iter()
            .map(|finding| finding.problem)
            .collect()
    }

    #[test]
    fn superset_of_root_config_is_accepted() {
        let superset = ROOT.replace("]\n", "  \"e::f\",\n]\n");
        assert!(problems(&superset).is_empty());
    }

    #[test]
    fn each_missing_entry_is_reported() {
        assert_eq!(problems("").len(), 3);
        assert_eq!(problems(&ROOT.replace("\"a::b\"", "\"a::z\"")).len(), 1);
        assert_eq!(problems(&ROOT.replace("\"c::d\",", "")).len(), 1);
        assert_eq!(problems(&ROOT.replace("true", "false")).len(), 1);
    }

    #[test]
    fn pure_crate_without_config_is_reported() {
        let tree = Tree::from_files(&[("clippy.toml", ROOT), ("model/src/lib.rs", "")]);
        let findings = check(&tree, LAYERS);
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].path, "model/clippy.toml");
    }
}
