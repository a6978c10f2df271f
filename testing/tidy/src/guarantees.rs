//! The tests that `docs/guarantees.md` names as evidence exist.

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

#[test]
fn guarantees_name_existing_tests() {
    let tests = test_names();
    // A test's name is a sentence, so it has at least three words.
    let snake_case = Regex::new(r"^[a-z0-9]+(_[a-z0-9]+){2,}$").unwrap();
    let mut violations = Vec::new();
    for code in FILES["docs/guarantees.md"].split('`').skip(1).step_by(2) {
        let is_missing = if code.contains("/tests/") {
            !FILES.keys().any(|path| path.starts_with(code))
        } else {
            // Metrics start with `quorate_`, and configuration keys contain a dot.
            snake_case.is_match(code) && !code.starts_with("quorate_") && !tests.contains(code)
        };
        if is_missing {
            violations.push(code.to_owned());
        }
    }
    assert_none(
        "docs/guarantees.md names tests that do not exist",
        &violations,
    );
}
