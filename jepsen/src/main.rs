//! Entry point of `jepsen`, the fault-injection test harness.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_jepsen::cli::run(std::env::args_os())
}
