//! Checks that no tracked file contains a machine-specific absolute path, such as a home directory.

use crate::finding::Finding;
use crate::tree::Tree;

/// Built with `concat!` so that this file does not trigger the rule.
const MACHINE_FOLDERS: &[&str] = &[
    concat!("/", "home/"),
    concat!("/", "root/"),
    concat!("/", "work/"),
    concat!("/", "Users/"),
];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in &tree.files {
        for (index, line) in file.text.lines().enumerate() {
            let folder = MACHINE_FOLDERS
                .iter()
                .find(|folder| starts_a_path(line, folder));
            if let Some(folder) = folder {
                findings.push(Finding::new(
                    &file.path,
                    index + 1,
                    format!("machine-specific path (`{folder}`)"),
                    "use a path relative to the repository, an argument, or a temporary folder",
                ));
            }
        }
    }
    findings
}

/// Whether `folder` occurs at the start of a path, rather than inside a URL or a longer path.
fn starts_a_path(line: &str, folder: &str) -> bool {
    line.match_indices(folder).any(|(offset, _)| {
        let before = line[..offset].chars().next_back();
        !before.is_some_and(|character| {
            character.is_alphanumeric() || matches!(character, '.' | '-' | '_' | '}' | ')' | '*')
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding_count(line: &str) -> usize {
        check(&Tree::from_files(&[("a.md", line)])).len()
    }

    #[test]
    fn machine_specific_paths_are_reported() {
        for folder in MACHINE_FOLDERS {
            assert_eq!(finding_count(&format!("see {folder}x/y")), 1);
            assert_eq!(finding_count(&format!("path = \"{folder}x\"")), 1);
        }
    }

    #[test]
    fn matches_inside_urls_and_longer_paths_are_accepted() {
        let folder = MACHINE_FOLDERS[2];
        assert_eq!(finding_count(&format!("https://example.org{folder}x")), 0);
        assert_eq!(finding_count(&format!("${{DIR}}{folder}x")), 0);
        assert_eq!(finding_count(&format!("../a{folder}x")), 0);
    }
}
