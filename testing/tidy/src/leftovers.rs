//! Checks for development leftovers: to-do markers without an issue number, `dbg!` calls and
//! commented-out code.

use crate::finding::Finding;
use crate::rust_text::{self, Line, is_word_char};
use crate::tree::{TextFile, Tree};

/// Built with `concat!` so that this file does not trigger the rule.
const MARKERS: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
];

pub fn check(tree: &Tree) -> Vec<Finding> {
    tree.files.iter().flat_map(check_file).collect()
}

fn check_file(file: &TextFile) -> Vec<Finding> {
    let mut findings = Vec::new();
    if file.path.ends_with(".rs") {
        for (index, line) in rust_text::lines(&file.text).iter().enumerate() {
            findings.extend(check_marker(&file.path, index + 1, &line.comment));
            findings.extend(check_dbg_macro(&file.path, index + 1, line));
            findings.extend(check_commented_out_code(&file.path, index + 1, line));
        }
    } else if file.path.ends_with(".md") {
        for (index, line) in without_code(&file.text).iter().enumerate() {
            findings.extend(check_marker(&file.path, index + 1, line));
        }
    } else if uses_hash_comments(&file.path) {
        for (index, line) in file.text.lines().enumerate() {
            let comment = line.split_once('#').map_or("", |(_, comment)| comment);
            findings.extend(check_marker(&file.path, index + 1, comment));
        }
    }
    findings
}

fn uses_hash_comments(path: &str) -> bool {
    path.starts_with(".ci/")
        || [".toml", ".sh", ".yml", ".yaml"]
            .iter()
            .any(|extension| path.ends_with(extension))
}

fn check_marker(path: &str, line: usize, text: &str) -> Option<Finding> {
    let marker = MARKERS.iter().find(|marker| {
        rust_text::word_positions(text, marker)
            .any(|offset| !starts_with_issue_number(&text[offset + marker.len()..]))
    })?;
    Some(Finding::new(
        path,
        line,
        format!("{marker} without an issue"),
        format!("do it now, or file an issue and write {marker}(#12)"),
    ))
}

/// Whether `rest`, the text after a marker, starts with an issue reference such as `(#12)`.
fn starts_with_issue_number(rest: &str) -> bool {
    rest.strip_prefix("(#")
        .and_then(|rest| rest.split_once(')'))
        .is_some_and(|(number, _)| {
            !number.is_empty() && number.chars().all(|digit| digit.is_ascii_digit())
        })
}

fn check_dbg_macro(path: &str, line: usize, source: &Line) -> Option<Finding> {
    let has_dbg = rust_text::word_positions(&source.code, "dbg")
        .any(|offset| source.code[offset + 3..].trim_start().starts_with('!'));
    has_dbg.then(|| {
        Finding::new(
            path,
            line,
            "leftover debugging macro",
            "remove it, or use a metric or a tracing span instead",
        )
    })
}

/// Reports a comment that looks like code rather than prose. Doc comments, and comments that share
/// a line with code, are exempt.
fn check_commented_out_code(path: &str, line: usize, source: &Line) -> Option<Finding> {
    let comment = source.comment.trim();
    if source.is_doc_comment || !source.code.trim().is_empty() || !looks_like_code(comment) {
        return None;
    }
    Some(Finding::new(
        path,
        line,
        "this looks like commented-out code",
        "remove it, or rewrite it as prose",
    ))
}

fn looks_like_code(comment: &str) -> bool {
    if ["}", "};", "})", "});", "},"].contains(&comment) || comment.starts_with("#[") {
        return true;
    }
    if let Some(statement) = comment.strip_suffix(';') {
        return is_statement(statement);
    }
    comment.strip_suffix('{').is_some_and(opens_block)
}

fn is_statement(text: &str) -> bool {
    let first_word = text.split(' ').next().unwrap_or_default();
    match first_word {
        "let" | "const" | "static" => text.contains('='),
        "use" | "pub" | "mod" => text.contains("::") || text.split(' ').count() <= 3,
        _ => is_call(text) || is_assignment(text),
    }
}

fn opens_block(text: &str) -> bool {
    let first_word = text.split(' ').next().unwrap_or_default();
    [
        "fn", "pub", "impl", "if", "match", "for", "while", "loop", "struct", "enum", "}", "async",
    ]
    .contains(&first_word)
}

/// Matches `name(..)`, `a.b(..)`, `A::b(..)` and `name!(..)`, with no space before the bracket.
fn is_call(text: &str) -> bool {
    let text = text.trim_end_matches('?').trim_end_matches(".await");
    let Some((callee, _)) = text.split_once('(') else {
        return false;
    };
    text.ends_with(')')
        && !callee.is_empty()
        && callee
            .chars()
            .all(|character| is_word_char(character) || matches!(character, '.' | ':' | '!'))
}

fn is_assignment(text: &str) -> bool {
    [" = ", " += ", " -= "].iter().any(|operator| {
        text.split_once(operator).is_some_and(|(left, _)| {
            left.chars().all(|character| {
                is_word_char(character) || matches!(character, '.' | '*' | '[' | ']')
            })
        })
    })
}

/// Returns the lines of a Markdown file with fenced blocks and code spans blanked out.
pub fn without_code(text: &str) -> Vec<String> {
    let mut in_fence = false;
    text.lines()
        .map(|line| {
            let is_fence = line.trim_start().starts_with("```");
            in_fence ^= is_fence;
            if in_fence || is_fence {
                String::new()
            } else {
                line.split('`').step_by(2).collect::<Vec<_>>().join("` `")
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding_count(path: &str, text: &str) -> usize {
        check(&Tree::from_files(&[(path, text)])).len()
    }

    #[test]
    fn marker_requires_issue_number() {
        for marker in MARKERS {
            assert_eq!(
                finding_count("a.rs", &format!("f(); // {marker}: later")),
                1
            );
            assert_eq!(finding_count("a.rs", &format!("/// {marker}(#): later")), 1);
            assert_eq!(
                finding_count("a.rs", &format!("// {marker}(#12): later")),
                0
            );
            assert_eq!(finding_count("a.rs", &format!("let a = \"{marker}\";")), 0);
            assert_eq!(finding_count(".ci/run", &format!("true # {marker}")), 1);
            assert_eq!(finding_count("a.md", &format!("Some {marker} here")), 1);
            assert_eq!(finding_count("a.md", &format!("Some `{marker}` here")), 0);
            assert_eq!(finding_count("a.md", &format!("```\n{marker}\n```\n")), 0);
        }
    }

    #[test]
    fn dbg_macro_is_reported_only_in_code() {
        assert_eq!(finding_count("a.rs", concat!("let a = db", "g!(b);")), 1);
        assert_eq!(finding_count("a.rs", "let a = \"dbg!(b)\";"), 0);
        assert_eq!(finding_count("a.rs", "let a = mydbg!(b);"), 0);
    }

    #[test]
    fn commented_out_code_is_reported() {
        let commented_out = [
            "// let a = b;",
            "// self.state.apply(entry);",
            "// assert!(a);",
            "//     }",
            "// if a == b {",
            "// use std::fmt;",
            "// count += 1;",
            "// #[derive(Debug)]",
            "/* return_early(now)?; */",
        ];
        for line in commented_out {
            assert_eq!(finding_count("a.rs", line), 1, "{line}");
        }
    }

    #[test]
    fn prose_and_doc_comments_are_accepted() {
        let prose = [
            "// let go of the lock first;",
            "// see quinn (its timer table);",
            "// if the vote is lost, so is the term:",
            "// Safety: the file is ours.",
            "/// let a = b;",
            "//! }",
            "let a = b; // apply(entry);",
            "// a -> b { c }",
            "// use the older one;  it is durable",
            "// revision = log index",
        ];
        for line in prose {
            assert_eq!(finding_count("a.rs", line), 0, "{line}");
        }
    }
}
