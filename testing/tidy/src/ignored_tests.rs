//! Every `#[ignore]`d test is run by a CI script. Clippy checks that it states a reason.

use regex::Regex;

use crate::{FILES, assert_none, files_ending_with};

/// The name that filters are matched against. Filters select only the tests in `tests/it`.
fn test_name(path: &str, function: &str) -> Option<String> {
    let (_, file) = path.split_once("/tests/it/")?;
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
    Some(format!("{}::{function}", module.replace('/', "::")))
}

#[test]
fn ignored_tests_run_in_ci() {
    let scripts = format!("{}{}", FILES[".ci/run"], FILES[".ci/full"]).replace("\\\n", " ");
    let filters: Vec<&str> = scripts
        .lines()
        .filter_map(|line| line.split('#').next())
        .filter(|command| command.contains("--ignored"))
        .flat_map(str::split_whitespace)
        .filter(|word| word.contains("::"))
        .collect();
    let reasons: Vec<String> = scripts
        .lines()
        .filter_map(|line| line.trim().strip_prefix("test_ignored_for "))
        .map(|part| format!("#[ignore = \"slow: run by .ci/full {part}\"]"))
        .collect();
    let ignored = Regex::new(r"(?ms)^ *#\[ignore\b.*?\bfn (\$?\w+)").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files_ending_with(".rs") {
        for test in ignored.captures_iter(text) {
            if reasons.iter().any(|reason| test[0].contains(reason)) {
                continue;
            }
            let name = test_name(path, &test[1]).unwrap_or_default();
            if !filters.iter().any(|filter| name.contains(*filter)) {
                violations.push(format!("{path}: {}", &test[1]));
            }
        }
    }
    let rule = "an ignored test must name a part that calls `test_ignored_for`, or needs \
                `integration_tests --ignored MODULE::` in .ci/full";
    assert_none(rule, &violations);
}
