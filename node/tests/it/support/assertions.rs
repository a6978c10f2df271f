//! Exit codes of the `quorate` binary (from `sysexits.h`), and assertions about its output.

use quorate_admin::api::Phase;

use crate::support::command::CommandOutput;
use crate::support::node::Node;

pub(crate) const EXIT_USAGE: i32 = 64;
pub(crate) const EXIT_UNAVAILABLE: i32 = 69;
pub(crate) const EXIT_TRY_AGAIN: i32 = 75;
pub(crate) const EXIT_NOT_ALLOWED: i32 = 77;
pub(crate) const EXIT_CONFIG: i32 = 78;

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} not found in:\n{text}");
}

/// Asserts that the command exited with `code`, that its `error:` lines contain all of
/// `error_parts`, and that its `hint:` lines contain `hint`.
#[track_caller]
pub(crate) fn assert_refused(output: &CommandOutput, code: i32, error_parts: &[&str], hint: &str) {
    assert_eq!(output.code, code, "{output:?}");
    let lines_with_prefix = |prefix: &str| -> String {
        let lines = output.stderr.lines();
        let lines: Vec<_> = lines.filter(|line| line.starts_with(prefix)).collect();
        lines.join("\n")
    };
    let errors = lines_with_prefix("error: ");
    let hints = lines_with_prefix("hint: ");
    assert!(!errors.is_empty(), "{output:?}");
    for part in error_parts {
        assert_contains(&errors, part);
    }
    assert_contains(&hints, hint);
}

/// Asserts that `node` is still the only member of its own cluster, for example after a refused
/// join.
#[track_caller]
pub(crate) fn assert_standalone(node: &Node) {
    let status = node.status().unwrap();
    assert_eq!(status.this_node.phase, Phase::Member, "{status:?}");
    assert_eq!(status.nodes.len(), 1, "{status:?}");
}
