//! An upper limit on the length of Rust source files.

use crate::finding::Finding;
use crate::tree::Tree;

const MAX_LINES: usize = 1_000;

pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.rust_files() {
        let lines = file.text.lines().count();
        if lines > MAX_LINES {
            findings.push(Finding::new(
                &file.path,
                // The line number to report: the file's last line.
                lines,
                format!("file has {lines} lines; the limit is {MAX_LINES}"),
                "move a responsibility, with its state, into a separate module",
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rust_files_over_the_limit_are_reported() {
        let count = |path: &str, lines: usize| {
            let text = "\n".repeat(lines);
            check(&Tree::from_files(&[(path, text.as_str())])).len()
        };
        assert_eq!(count("a.rs", MAX_LINES), 0);
        assert_eq!(count("a.rs", MAX_LINES + 1), 1);
        assert_eq!(count("a.md", MAX_LINES + 1), 0);
    }
}
