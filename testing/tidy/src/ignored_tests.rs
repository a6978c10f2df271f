//! Every ignored test states a reason and is run by `.ci/run` or `.ci/full`.

use crate::finding::Finding;
use crate::rust_text::{self, Line};
use crate::tree::{TextFile, Tree};

const SCRIPTS: [&str; 2] = [".ci/run", ".ci/full"];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let scripts = SCRIPTS.into_iter().filter_map(|path| tree.text(path));
    let filters: Vec<String> = scripts.flat_map(ignored_filters).collect();
    tree.rust_files()
        .flat_map(|file| check_file(file, &filters))
        .collect()
}

/// The test filters (words containing `::`) of all commands that run ignored tests.
fn ignored_filters(script: &str) -> Vec<String> {
    script
        .replace("\\\n", " ")
        .lines()
        .map(|line| line.split_once('#').map_or(line, |(command, _)| command))
        .filter(|command| command.contains("--ignored") || command.contains("--include-ignored"))
        .flat_map(str::split_whitespace)
        .filter(|word| word.contains("::"))
        .map(str::to_owned)
        .collect()
}

fn check_file(file: &TextFile, filters: &[String]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let lines = rust_text::lines(&file.text);
    for (at, line) in lines.iter().enumerate() {
        let Some(rest) = after_attribute(&line.code) else {
            continue;
        };
        // The scanner blanks strings, so the reason is read from the source.
        let source = file.text.lines().nth(at).unwrap_or_default();
        if !rest.starts_with('=') || quoted(source).is_none_or(|reason| reason.trim().is_empty()) {
            findings.push(Finding::new(
                &file.path,
                at + 1,
                "an ignored test without a reason",
                "say what it needs: #[ignore = \"needs root and a loop device\"]",
            ));
        }
        let is_run = function_after(&lines[at..])
            .and_then(|function| test_name(&file.path, &function))
            .is_some_and(|name| filters.iter().any(|filter| name.contains(filter.as_str())));
        if !is_run {
            findings.push(Finding::new(
                &file.path,
                at + 1,
                "an ignored test that CI does not run",
                "put it in tests/it and add `integration_tests --ignored <module>::` to .ci/full",
            ));
        }
    }
    findings
}

/// What follows `#[ignore`, without blanks.
fn after_attribute(code: &str) -> Option<String> {
    let tight: String = code.chars().filter(|one| !one.is_whitespace()).collect();
    let (_, rest) = tight.split_once("#[ignore")?;
    rest.starts_with(['=', ']']).then(|| rest.to_owned())
}

fn quoted(source: &str) -> Option<&str> {
    let (_, rest) = source.split_once("ignore")?;
    rest.split('"').nth(1)
}

fn function_after(lines: &[Line]) -> Option<String> {
    lines.iter().find_map(|line| {
        let (_, rest) = line.code.split_once("fn ")?;
        let name: String = rest
            .chars()
            .take_while(|&one| rust_text::is_word(one))
            .collect();
        (!name.is_empty()).then_some(name)
    })
}

/// The name that filters are matched against. `None` outside the modules of an `it` binary.
fn test_name(path: &str, function: &str) -> Option<String> {
    let (_, file) = path.split_once("/tests/it/")?;
    let module = file
        .strip_suffix("/mod.rs")
        .or_else(|| file.strip_suffix(".rs"))?;
    (module != "main").then(|| format!("{}::{function}", module.replace('/', "::")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(test: &str, ci: &str) -> Vec<String> {
        let tree = Tree::of(&[("a/tests/it/disk/power/mod.rs", test), (".ci/full", ci)]);
        check(&tree)
            .into_iter()
            .map(|finding| finding.what)
            .collect()
    }

    const TEST: &str = "#[test]\n#[ignore = \"needs root\"]\nfn survives() {}\n";

    #[test]
    fn reason_and_run_make_it_fine() {
        assert!(found(TEST, "cargo test -- --ignored disk::").is_empty());
        assert!(
            found(
                TEST,
                "cargo test -- --include-ignored \\\n  power::survives"
            )
            .is_empty()
        );
    }

    #[test]
    fn a_missing_reason_is_found() {
        let ci = "cargo test -- --ignored disk::";
        let silent = TEST.replace(" = \"needs root\"", "");
        assert_eq!(found(&silent, ci), ["an ignored test without a reason"]);
        let empty = TEST.replace("needs root", " ");
        assert_eq!(found(&empty, ci), ["an ignored test without a reason"]);
    }

    #[test]
    fn a_test_that_nothing_runs_is_found() {
        let expected = ["an ignored test that CI does not run"];
        assert_eq!(found(TEST, "cargo test --workspace"), expected);
        assert_eq!(
            found(TEST, "cargo test --test it -- --ignored other::"),
            expected
        );
        assert_eq!(
            found(TEST, "cargo test disk::\ncargo test -- --ignored other::"),
            expected
        );
        assert_eq!(found(TEST, "# cargo test -- --ignored disk::"), expected);
    }
}
