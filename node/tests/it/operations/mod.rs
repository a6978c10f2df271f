//! The operations on a running cluster. Their runbooks are tested in `testing/e2e/tests/book`.

mod backup;
mod cluster_change;
mod discards;
mod drain;
mod live_config;
mod recovery;
mod resize;

use crate::support::command::{CommandOutput, quorate, run_to_exit, words};
use crate::support::node::Node;

/// Waits until a node serves clients, whatever its roles.
#[track_caller]
fn wait_serving(node: &Node) {
    node.wait_for_http("/readyz?verbose", &["\nready\n"]);
}

/// Runs a command on `node` with a new admin key of `core`.
fn cli_with_key(node: &Node, core: &Node, line: &str) -> CommandOutput {
    let key = core
        .cli("api-key create --role admin")
        .expect_success()
        .trim()
        .to_owned();
    let mut command = quorate(&words(line));
    command
        .arg("--dir")
        .arg(&node.dir)
        .env("QUORATE_API_KEY", key);
    run_to_exit(command, "")
}
