//! One step per statement. Clippy's `match_bool` covers the other compressed form.

use std::sync::LazyLock;

use regex::Regex;

use crate::{assert_none, files_ending_with};

/// A statement up to the opening parenthesis of its value.
static START: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?m)^ *(let )?\([^;={}]*\)(: [^;=]*)? =\s+\(").unwrap());

/// Brackets and commas, and the comments and literals in which they do not count.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let ignored = r##"//[^\n]*|r#".*?"#|"(\\.|[^"\\])*"|'(\\.|[^'\\])'"##;
    Regex::new(&format!(r"(?s){ignored}|[(){{}}\[\],]")).unwrap()
});

/// The offsets of statements that bind or assign the elements of a tuple expression.
fn tuple_bindings(text: &str) -> Vec<usize> {
    let starts = START.find_iter(text);
    let bindings = starts.filter(|start| is_whole_tuple(&text[start.end()..]));
    bindings.map(|start| start.start()).collect()
}

/// Whether `rest`, which follows an opening parenthesis, is a tuple that ends its statement.
fn is_whole_tuple(rest: &str) -> bool {
    let mut depth = 0;
    let mut has_comma = false;
    for token in TOKEN.find_iter(rest) {
        match token.as_str() {
            "(" | "{" | "[" => depth += 1,
            ")" if depth == 0 => return has_comma && rest[token.end()..].starts_with(';'),
            ")" | "}" | "]" => depth -= 1,
            "," if depth == 0 => has_comma = true,
            _ => {}
        }
    }
    false
}

#[test]
fn each_statement_binds_one_value() {
    let mut violations = Vec::new();
    for (path, text) in files_ending_with(".rs") {
        for offset in tuple_bindings(text) {
            let line = text[..offset].lines().count() + 1;
            violations.push(format!("{path}:{line}"));
        }
    }
    assert_none("write one statement for each value", &violations);
}

#[test]
fn only_tuple_expressions_are_reported() {
    let reported = [
        "let (a, b) = (x, y);",
        "let (mut a, b): (u8, _) =\n    (f(\")\"), [y, z]);",
        "(self.a, self.b) = (x, y);",
    ];
    for statement in reported {
        assert_eq!(tuple_bindings(statement), [0], "{statement}");
    }
    let allowed = [
        "let (a, b) = channel();",
        "let (a, b) = (self.split)(x, y);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
    ];
    for statement in allowed {
        assert!(tuple_bindings(statement).is_empty(), "{statement}");
    }
}
