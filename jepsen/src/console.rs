//! Terminal output. Unlike `println!`, it ignores write errors, so a closed pipe does not abort a
//! run.

use std::fmt::Display;
use std::io::Write;

/// Prints a progress or error message to stderr.
pub(crate) fn print_err(message: impl Display) {
    let _ = writeln!(std::io::stderr(), "{message}");
}

/// Prints a result to stdout.
pub(crate) fn print_out(message: impl Display) {
    let _ = writeln!(std::io::stdout(), "{message}");
}
