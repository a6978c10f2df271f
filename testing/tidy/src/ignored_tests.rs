//! Checks that every `#[ignore]`d test states a reason and is run by `.ci/run` or `.ci/full`.

use crate::finding::Finding;
use crate::rust_text::{self, Line};
use crate::tree::{TextFile, Tree};

const CI_SCRIPTS: [&str; 2] = [".ci/run", ".ci/full"];

/// Returns a finding for each violation in `tree`, the repository's files.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let scripts = CI_SCRIPTS.into_iter().filter_map(|path| tree.text(path));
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
    for (index, line) in lines.iter().enumerate() {
        let Some(rest) = after_attribute(&line.code) else {
            continue;
        };
        // `line.code` has its string literals blanked out, so read the reason from the original
        // line.
        let source = file.text.lines().nth(index).unwrap_or_default();
        if !rest.starts_with('=')
            || ignore_reason(source).is_none_or(|reason| reason.trim().is_empty())
        {
            findings.push(Finding::new(
                &file.path,
                index + 1,
                "an ignored test without a reason",
                "state what it needs: #[ignore = \"needs root and a loop device\"]",
            ));
        }
        let is_run = next_function_name(&lines[index..])
            .and_then(|function| test_name(&file.path, &function))
            .is_some_and(|name| filters.iter().any(|filter| name.contains(filter.as_str())));
        if !is_run {
            findings.push(Finding::new(
                &file.path,
                index + 1,
                "an ignored test that CI does not run",
                "put it in tests/it and add `integration_tests --ignored <module>::` to .ci/full",
            ));
        }
    }
    findings
}

/// Returns the code that follows `#[ignore`, with whitespace removed.
fn after_attribute(code: &str) -> Option<String> {
    let compact: String = code
        .chars()
        .filter(|character| !character.is_whitespace())
        .collect();
    let (_, rest) = compact.split_once("#[ignore")?;
    rest.starts_with(['=', ']']).then(|| rest.to_owned())
}

/// Returns the quoted reason in a line such as `#[ignore = "needs root"]`.
fn ignore_reason(source: &str) -> Option<&str> {
    let (_, rest) = source.split_once("ignore")?;
    rest.split('"').nth(1)
}

fn next_function_name(lines: &[Line]) -> Option<String> {
    lines.iter().find_map(|line| {
        let (_, rest) = line.code.split_once("fn ")?;
        let name: String = rest
            .chars()
            .take_while(|&character| rust_text::is_word_char(character))
            .collect();
        (!name.is_empty()).then_some(name)
    })
}

/// The name that test filters are matched against. Returns `None` unless the file is a submodule of
/// a `tests/it` integration test binary.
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

    fn problems(test: &str, ci_script: &str) -> Vec<String> {
        let tree = Tree::from_files(&[
            ("a/tests/it/disk/power/mod.rs", test),
            (".ci/full", ci_script),
        ]);
        check(&tree)
            .into_iter()
            .map(|finding| finding.problem)
            .collect()
    }

    const TEST: &str = "#[test]\n#[ignore = \"needs root\"]\nfn survives() {}\n";

    #[test]
    fn test_with_reason_and_ci_filter_is_accepted() {
        assert!(problems(TEST, "cargo test -- --ignored disk::").is_empty());
        assert!(
            problems(
                TEST,
                "cargo test -- --include-ignored \\\n  power::survives"
            )
            .is_empty()
        );
    }

    #[test]
    fn missing_reason_is_reported() {
        let ci_script = "cargo test -- --ignored disk::";
        let no_reason = TEST.replace(" = \"needs root\"", "");
        assert_eq!(
            problems(&no_reason, ci_script),
            ["an ignored test without a reason"]
        );
        let blank_reason = TEST.replace("needs root", " ");
        assert_eq!(
            problems(&blank_reason, ci_script),
            ["an ignored test without a reason"]
        );
    }

    #[test]
    fn test_not_run_by_ci_is_reported() {
        let expected = ["an ignored test that CI does not run"];
        assert_eq!(problems(TEST, "cargo test --workspace"), expected);
        assert_eq!(
            problems(TEST, "cargo test --test it -- --ignored other::"),
            expected
        );
        assert_eq!(
            problems(TEST, "cargo test disk::\ncargo test -- --ignored other::"),
            expected
        );
        assert_eq!(problems(TEST, "# cargo test -- --ignored disk::"), expected);
    }
}
