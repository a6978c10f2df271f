//! The tests that `docs/guarantees.md` and `docs/defects.md` name as evidence exist, and so do the
//! defects that other files link to and the code that the pages in `docs/design/` refer to.

use std::collections::BTreeSet;

use regex::Regex;

use crate::{FILES, assert_none, files_ending_with};

/// The functions with a test attribute, and the entries of the conformance suite's test lists.
fn test_names() -> BTreeSet<&'static str> {
    let attribute = r"#\[(?:tokio::)?test\b[^{]*?\bfn ([a-z0-9_]+)";
    let conformance_entry = r"(?m)^ +([a-z0-9_]+):\s+v[35] \[";
    let test = Regex::new(&format!("{attribute}|{conformance_entry}")).unwrap();
    let tests = files_ending_with(".rs").flat_map(|(_, text)| test.captures_iter(text));
    let names = tests.filter_map(|test| test.get(1).or_else(|| test.get(2)));
    names.map(|name| name.as_str()).collect()
}

fn python_test_names() -> BTreeSet<&'static str> {
    let test = Regex::new(r"\bdef (test_[a-z0-9_]+)").unwrap();
    let tests = files_ending_with(".py").flat_map(|(_, text)| test.captures_iter(text));
    tests.map(|test| test.get(1).unwrap().as_str()).collect()
}

#[test]
fn guarantees_and_defects_name_existing_tests() {
    let mut tests = test_names();
    tests.extend(python_test_names());
    // A test's name is a sentence, so it has at least three words.
    let snake_case = Regex::new(r"^[a-z0-9]+(_[a-z0-9]+){2,}$").unwrap();
    let mut violations = Vec::new();
    for page in ["docs/guarantees.md", "docs/defects.md"] {
        for code in FILES[page].split('`').skip(1).step_by(2) {
            let is_missing = if code.contains("/tests/") {
                !FILES.keys().any(|path| path.starts_with(code))
            } else {
                // Metrics start with `quorate_`, and configuration keys contain a dot.
                snake_case.is_match(code) && !code.starts_with("quorate_") && !tests.contains(code)
            };
            if is_missing {
                violations.push(format!("{page}: {code}"));
            }
        }
    }
    assert_none("these tests do not exist", &violations);
}

#[test]
fn guarantees_mark_the_slow_tests() {
    let slow = r#"#\[ignore = "slow: run by \.ci/full[^{]*?\bfn ([a-z0-9_]+)"#;
    let slow = Regex::new(slow).unwrap();
    let page = &FILES["docs/guarantees.md"];
    let mut violations = Vec::new();
    for (_, text) in files_ending_with(".rs") {
        for test in slow.captures_iter(text) {
            let code = format!("`{}`", &test[1]);
            if page.split(&code).skip(1).any(|rest| !rest.starts_with('†')) {
                violations.push(code);
            }
        }
    }
    assert_none("a test that runs only in .ci/full needs a †", &violations);
}

#[test]
fn links_to_defects_resolve() {
    let anchor = Regex::new(r#"^\| <a id="([a-z0-9-]+)"></a>"#).unwrap();
    let lines = FILES["docs/defects.md"].lines();
    let mut ids = BTreeSet::new();
    let mut violations = Vec::new();
    // The table's header takes two lines.
    for row in lines.filter(|line| line.starts_with('|')).skip(2) {
        let id = anchor.captures(row).and_then(|found| found.get(1));
        let is_unique = id.is_some_and(|id| ids.insert(id.as_str()));
        if !is_unique {
            violations.push(format!("docs/defects.md: {row}"));
        }
    }
    let link = Regex::new(r"\bdefects\.md#([\w-]+)").unwrap();
    for (path, text) in FILES.iter() {
        for found in link.captures_iter(text) {
            let id = found.get(1).unwrap().as_str();
            if !ids.contains(id) {
                violations.push(format!("{path}: {id}"));
            }
        }
    }
    assert_none(
        "each defect needs an ID of its own, and each link an existing ID",
        &violations,
    );
}

#[test]
fn design_pages_name_existing_code() {
    let mut names = test_names();
    names.extend(python_test_names());
    let function = Regex::new(r"\bfn ([a-z0-9_]+)").unwrap();
    for (_, text) in files_ending_with(".rs") {
        let functions = function.captures_iter(text);
        names.extend(functions.map(|function| function.get(1).unwrap().as_str()));
    }
    let snake_case = Regex::new(r"^[a-z0-9]+(_[a-z0-9]+){2,}$").unwrap();
    let source_path = Regex::new(r"^[a-z/-]+/(src|tests)/\S*$").unwrap();
    let pages = files_ending_with(".md").filter(|(page, _)| page.starts_with("docs/design/"));
    let mut violations = Vec::new();
    for (page, text) in pages {
        for code in text.split('`').skip(1).step_by(2) {
            let is_missing = if source_path.is_match(code) {
                !FILES.keys().any(|path| path.starts_with(code))
            } else {
                snake_case.is_match(code) && !names.contains(code)
            };
            if is_missing {
                violations.push(format!("{page}: {code}"));
            }
        }
    }
    assert_none(
        "design pages name files, functions or tests that do not exist",
        &violations,
    );
}
