//! Generates `docs/reference/conformance.md`, which maps each normative MQTT statement to the tests
//! that check it.
//!
//! The tests here fail if a statement in `statements.tsv` has no test, if a test names an unknown
//! statement, or if the checked-in page is out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};

use super::registry::TestCoverage;

const STATEMENTS_TSV: &str = include_str!("statements.tsv");
/// Set this environment variable to regenerate the page.
const WRITE_ENV_VAR: &str = "QUORATE_WRITE_GOLDEN";

const INTRODUCTION: &str = "\
# MQTT conformance

[MQTT 3.1.1](https://docs.oasis-open.org/mqtt/mqtt/v3.1.1/mqtt-v3.1.1.html) and \
[MQTT 5.0](https://docs.oasis-open.org/mqtt/mqtt/v5.0/mqtt-v5.0.html) number their normative \
statements. This page lists every statement that applies to a server, with the tests that check \
it. The tests are in `broker/tests/it/conformance/`. They run over real sockets and use \
hand-encoded packets wherever the encoding matters.

Tests for MQTT 3.1.1 also run against MQTT 3.1 where the two versions agree.

## Deviations and implementation choices

- MQTT 3.1.1 clients can use shared subscriptions. The broker does not treat \
`$share/group/filter` as an ordinary topic filter for them.
- Shared subscriptions are granted at most QoS 1. The tests of QoS 2 delivery to a group run \
against a broker without a message log, which grants QoS 2.
- Any received bytes reset the keep-alive timer, so a client that sends a large packet slowly is \
not disconnected. The standards count only complete packets.
- A Message Expiry Interval of 0 counts as 1 second, so that connected subscribers get the message.
- The No Local option does not apply to retained messages: a client that subscribes receives the \
retained messages that it published itself.
- A message published while a new subscription waits for its retained messages may be delivered \
before them, unless it is also retained.
- When an MQTT 3.1.1 client takes over its own session, the will of its previous connection is \
published.

## Updating this page

This page is generated from the tests. The test suite fails if a statement has no test or if the \
page is out of date. To regenerate it, run:

```sh
QUORATE_WRITE_GOLDEN=1 cargo test -p quorate-broker --test it conformance::document
```
";

/// One row of `statements.tsv`: a normative statement that applies to servers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Statement {
    /// MQTT version: `5.0` or `3.1.1`.
    version: &'static str,
    /// Heading under which the page lists the statement.
    section: &'static str,
    /// Identifier in the standard, such as `MQTT-3.1.0-1`.
    id: &'static str,
}

fn statements() -> Vec<Statement> {
    let lines = STATEMENTS_TSV.lines().skip(1);
    let parse_line = |line: &'static str| {
        let [version, section, id] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("expected three tab-separated fields in {line:?}");
        };
        Statement {
            version,
            section,
            id,
        }
    };
    lines.map(parse_line).collect()
}

/// The tests for each pair of MQTT version and statement ID.
type TestsByStatement = BTreeMap<(&'static str, &'static str), Vec<&'static TestCoverage>>;

/// Groups the registered tests by MQTT version and statement ID.
fn tests_by_statement() -> TestsByStatement {
    let mut tests = TestsByStatement::new();
    // `COVERED` lists, for each module, the tests that it registered with `conformance!`.
    for test in super::COVERED.iter().copied().flatten() {
        for (version, ids) in test.statements {
            for id in *ids {
                tests.entry((version, id)).or_default().push(test);
            }
        }
    }
    tests
}

fn generate_page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let tests = tests_by_statement();
    let mut version = "";
    let mut section = "";
    for statement in statements() {
        if statement.version != version {
            version = statement.version;
            section = "";
            write!(page, "\n## MQTT {version}\n").unwrap();
        }
        if statement.section != section {
            section = statement.section;
            let table_header = "| Statement | Checked by |\n|---|---|";
            writeln!(page, "\n### {section}\n\n{table_header}").unwrap();
        }
        let tests = tests.get(&(statement.version, statement.id));
        let labels = tests.into_iter().flatten().map(|test| test_label(test));
        let labels = labels.collect::<Vec<_>>().join("<br>");
        writeln!(page, "| {} | {labels} |", statement.id).unwrap();
    }
    page
}

/// Formats a test as `module::test_name` in a Markdown code span.
fn test_label(test: &TestCoverage) -> String {
    let module = test.module.rsplit("::").next().unwrap();
    let test = test.test;
    format!("`{module}::{test}`")
}

fn page_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/conformance.md")
}

#[test]
fn every_statement_has_a_test() {
    let tests = tests_by_statement();
    let untested: Vec<_> = statements()
        .into_iter()
        .filter(|statement| !tests.contains_key(&(statement.version, statement.id)))
        .map(|statement| (statement.version, statement.id))
        .collect();
    assert!(
        untested.is_empty(),
        "{} statements have no test: {untested:?}",
        untested.len()
    );
}

#[test]
fn tests_reference_only_known_statements() {
    let known: BTreeSet<_> = statements()
        .iter()
        .map(|statement| (statement.version, statement.id))
        .collect();
    for ((version, id), tests) in tests_by_statement() {
        let test = tests[0].test;
        assert!(
            known.contains(&(version, id)),
            "{test} references unknown statement {id} of MQTT {version}"
        );
        let test_names: BTreeSet<_> = tests.iter().map(|test| test.test).collect();
        assert_eq!(
            test_names.len(),
            tests.len(),
            "{id} lists the same test name twice"
        );
    }
}

#[test]
fn conformance_page_is_up_to_date() {
    let page = generate_page();
    if std::env::var_os(WRITE_ENV_VAR).is_some() {
        std::fs::write(page_path(), &page).unwrap();
    }
    let on_disk = std::fs::read_to_string(page_path()).unwrap_or_default();
    let first_difference = on_disk
        .lines()
        .zip(page.lines())
        .find(|(actual, expected)| actual != expected);
    assert!(
        on_disk == page,
        "docs/reference/conformance.md is out of date; regenerate it with {WRITE_ENV_VAR}=1. \
         First difference: {first_difference:?}"
    );
}
