//! Checks that relative links in Markdown files point to existing files or directories.

use crate::finding::Finding;
use crate::leftovers::without_code;
use crate::tree::Tree;

pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        // Code blocks and spans are blanked out, so links inside them are not checked.
        for (index, line) in without_code(&file.text).iter().enumerate() {
            for target in link_targets(line) {
                let is_broken = match resolve(&file.path, target) {
                    Some(path) => !tree.exists(&path),
                    None => true,
                };
                if is_broken {
                    findings.push(Finding::new(
                        &file.path,
                        index + 1,
                        format!("broken link to `{target}`"),
                        "link to a tracked file or directory, relative to this file",
                    ));
                }
            }
        }
    }
    findings
}

/// The path of each `[text](target)` and `[label]: target` link, without its fragment. External
/// links are skipped.
fn link_targets(line: &str) -> Vec<&str> {
    let inline = line
        .match_indices("](")
        .filter_map(|(offset, _)| line[offset + 2..].split([')', ' ']).next());
    let definition = line
        .strip_prefix('[')
        .and_then(|rest| rest.split_once("]:"))
        .map(|(_, target)| target.trim());
    inline
        .chain(definition)
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(|target| target.split('#').next().unwrap_or_default())
        .filter(|target| !target.is_empty())
        .collect()
}

/// Resolves `target` relative to the file `from`. Returns `None` if it is outside the repository.
fn resolve(from: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    if target.starts_with('/') {
        parts.clear();
    }
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding_count(text: &str) -> usize {
        let tree = Tree::from_files(&[("docs/a.md", text), ("docs/adr/0001.md", ""), ("b.md", "")]);
        check(&tree).len()
    }

    #[test]
    fn links_to_files_and_folders_resolve() {
        let text = "[a](adr/0001.md) [b](../b.md#part) [c](adr/) [d](#here) \
                    [e](https://example.org/x)\n[f]: ../b.md\n`[g](no.md)`\n";
        assert_eq!(finding_count(text), 0);
    }

    #[test]
    fn broken_links_are_reported() {
        assert_eq!(finding_count("[a](adr/0002.md)"), 1);
        assert_eq!(finding_count("[a](b.md)"), 1);
        assert_eq!(finding_count("[a](../../b.md)"), 1);
        assert_eq!(finding_count("[f]: no.md"), 1);
    }
}
