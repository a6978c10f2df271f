//! Runs the `quorate` binary.

use std::env;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The exit code and captured output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Expects exit code 0, and returns stdout.
    #[track_caller]
    pub fn expect_success(&self) -> &str {
        assert_eq!(self.code, 0, "{self:?}");
        &self.stdout
    }

    /// Expects exit code 0 and an empty stderr, and returns stdout.
    #[track_caller]
    pub fn expect_quiet_success(&self) -> &str {
        assert_eq!(self.stderr, "", "{self:?}");
        self.expect_success()
    }

    /// Expects exit code `code` and an empty stdout, and returns stderr.
    #[track_caller]
    pub fn expect_failure(&self, code: i32) -> &str {
        assert_eq!((self.code, self.stdout.as_str()), (code, ""), "{self:?}");
        &self.stderr
    }
}

/// Splits a command line at its spaces.
pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Builds a command for the `quorate` binary, with the environment variables that would affect it
/// removed.
pub fn quorate(arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments);
    for name in [
        "QUORATE_ADMIN",
        "QUORATE_ADMIN_CA",
        "QUORATE_API_KEY",
        "QUORATE_TENANT",
        "QUORATE_TOKEN",
        "QUORATE_NODE__DATA_DIR",
        "QUORATE_WRITE_GOLDEN",
        "NO_COLOR",
    ] {
        command.env_remove(name);
    }
    command
}

/// Runs `command` with `input` on stdin and waits for it to exit.
pub fn run_to_exit(mut command: Command, input: &str) -> CommandOutput {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    CommandOutput {
        code: output
            .status
            .code()
            .expect("the command was killed by a signal"),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs `quorate` with `arguments` and an empty stdin.
pub fn run(arguments: &[&str]) -> CommandOutput {
    run_to_exit(quorate(arguments), "")
}

/// `TEST_QUORATE_BINARY` (an absolute path) overrides the binary that Cargo built.
fn binary() -> PathBuf {
    let path = env::var_os("TEST_QUORATE_BINARY").or_else(|| env::var_os("CARGO_BIN_EXE_quorate"));
    // Older versions of Cargo do not set their variable at run time. Tests are built in `deps`.
    path.map_or_else(
        || env::current_exe().unwrap().with_file_name("../quorate"),
        PathBuf::from,
    )
}

/// Sends a signal to a process. Panics if the process has already exited and been reaped.
pub fn signal(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}
