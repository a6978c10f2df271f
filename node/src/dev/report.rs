//! Reports the warnings, exits and startup failures of `quorate dev` nodes to the user.

use std::process::ExitStatus;

use quorate_admin::api::{Code, Problem};

use super::log_tail::is_warning_or_error;
use super::process::NodeProcess;
use crate::terminal::{Failure, Output};

/// Returns the lines that the node has logged since the last call.
pub(super) fn read_log(node: &mut NodeProcess) -> Result<Vec<String>, Failure> {
    node.log.read().map_err(|error| {
        let path = node.log.path().display();
        Failure::internal(format!("cannot read {path}: {error}"))
    })
}

/// Prints the warnings and errors that the node has logged since the last read.
pub(super) fn show_warnings(node: &mut NodeProcess, output: &Output) -> Result<(), Failure> {
    let lines = read_log(node)?;
    for line in lines.iter().filter(|line| is_warning_or_error(line)) {
        output.log_line(&node.plan.name, line);
    }
    Ok(())
}

/// Reports that a running node has exited on its own.
pub(super) fn show_exit(
    node: &mut NodeProcess,
    status: ExitStatus,
    output: &Output,
) -> Result<(), Failure> {
    show_warnings(node, output)?;
    let name = node.plan.node_name();
    output.warning(&format!("{name} exited: {status}"));
    show_last_lines(node, output);
    Ok(())
}

pub(super) fn show_last_lines(node: &NodeProcess, output: &Output) {
    let lines = node.log.last_lines();
    if !lines.is_empty() {
        let path = node.log.path().display();
        output.note(&format!("last lines of {path}:"));
    }
    for line in lines {
        output.log_line(&node.plan.name, line);
    }
}

/// Builds the failure for a node that exited during startup, reusing its error message, hint and
/// exit code where possible.
pub(super) fn startup_failure(
    node: &mut NodeProcess,
    status: ExitStatus,
    output: &Output,
) -> Failure {
    // Read the rest of the log, so that `last_lines` includes what the node printed as it exited.
    if let Err(failure) = read_log(node) {
        return failure;
    }
    let name = node.plan.node_name();
    let lines = node.log.last_lines();
    // A node that cannot start prints an `error: ` line and, optionally, a `hint: ` line.
    let find_prefixed = |prefix: &str| lines.iter().find_map(|line| line.strip_prefix(prefix));
    let (error, hint) = match find_prefixed("error: ") {
        Some(error) => (error.to_owned(), find_prefixed("hint: ").map(str::to_owned)),
        None => {
            show_last_lines(node, output);
            let hint = format!("see its log: {}", node.log.path().display());
            (status.to_string(), Some(hint))
        }
    };
    Failure::Problem(Problem {
        error: format!("{name} did not start: {error}"),
        hint,
        code: code_from_exit_status(status),
        discards: None,
    })
}

fn code_from_exit_status(status: ExitStatus) -> Code {
    let matches_status = |code: &Code| status.code() == Some(i32::from(code.exit_code()));
    let code = Code::ALL.into_iter().find(matches_status);
    code.unwrap_or(Code::Internal)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn exit_status_maps_to_error_code() {
        // A raw wait status holds the exit code in its second byte; 9 means killed by SIGKILL.
        for (wait_status, expected) in [
            (78 << 8, Code::Configuration),
            (69 << 8, Code::Unavailable),
            (101 << 8, Code::Internal),
            (0, Code::Internal),
            (9, Code::Internal),
        ] {
            assert_eq!(
                code_from_exit_status(ExitStatus::from_raw(wait_status)),
                expected
            );
        }
    }
}
