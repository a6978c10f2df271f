//! Entry point of the `quorate` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_node::cli::run(std::env::args_os())
}
