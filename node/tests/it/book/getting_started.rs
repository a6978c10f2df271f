//! Runs the `sh` code blocks of `docs/getting-started.md` in order, each in a new shell.
//!
//! A block must exit successfully. Comments of the form `<!-- test: DIRECTIVE -->` apply to the
//! block above them:
//!
//! | directive | effect |
//! | --- | --- |
//! | `skip` | The block is not run. |
//! | `background` | The block keeps running, as if in its own terminal. |
//! | `retry` | The block is repeated until it succeeds and prints the expected text. |
//! | `expect TEXT` | The block, or one in the background, must print `TEXT`. |
//! | `interrupt` | Afterwards, all background blocks get Ctrl-C. |

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::page_path;
use crate::support::wait::{ensure, wait_until};

/// A code block of the page, with its directives.
#[derive(Debug)]
struct Block<'a> {
    script: &'a str,
    directives: Vec<&'a str>,
}

impl Block<'_> {
    fn has(&self, directive: &str) -> bool {
        self.directives.contains(&directive)
    }

    /// Fails unless `output` contains the text of every `expect` directive.
    fn check_output(&self, output: &str) -> Result<(), String> {
        let directives = self.directives.iter();
        let mut expected = directives.filter_map(|directive| directive.strip_prefix("expect "));
        match expected.find(|text| !output.contains(text)) {
            Some(text) => Err(format!("{text:?} is not in the output:\n{output}")),
            None => Ok(()),
        }
    }
}

fn parse_blocks(page: &str) -> Vec<Block<'_>> {
    let sections = page.split("```sh\n").skip(1);
    sections
        .map(|section| {
            let (script, following_text) = section.split_once("```").unwrap();
            let directives = following_text
                .lines()
                .filter_map(|line| line.strip_prefix("<!-- test: ")?.strip_suffix(" -->"))
                .collect();
            Block { script, directives }
        })
        .collect()
}

/// A shell in its own process group. Dropping it kills the whole group.
struct Terminal(Child);

impl Terminal {
    fn process_group(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Sends SIGINT, as Ctrl-C does, and waits until all processes of the group have exited.
    fn interrupt(mut self) {
        kill_process_group(self.process_group(), Signal::INT).unwrap();
        self.0.wait().unwrap();
        wait_until("the interrupted commands have exited", || {
            let is_empty = test_kill_process_group(self.process_group()).is_err();
            ensure(is_empty, "a process is still running")
        });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Both calls fail harmlessly if the processes have already exited.
        let _ = kill_process_group(self.process_group(), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// The directory in which the blocks run, and the file that collects the output of all of them.
struct Workspace {
    dir: tempfile::TempDir,
    transcript: PathBuf,
}

impl Workspace {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let transcript = dir.path().join("transcript");
        File::create(&transcript).unwrap();
        Self { dir, transcript }
    }

    /// Starts `script` with the binary under test in its `PATH`.
    fn spawn(&self, script: &str) -> Terminal {
        let binary_dir = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
        let path = format!(
            "{}:{}",
            binary_dir.display(),
            std::env::var("PATH").unwrap()
        );
        let output = File::options().append(true).open(&self.transcript).unwrap();
        let shell = Command::new("bash")
            .args(["-e", "-c", script])
            .current_dir(self.dir.path())
            .env("PATH", path)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        Terminal(shell.unwrap())
    }

    /// Runs `script` to completion. If it fails, returns the whole transcript as the error.
    fn run(&self, script: &str) -> Result<(), String> {
        let mut terminal = self.spawn(script);
        let status = wait_until(script, || {
            terminal
                .0
                .try_wait()
                .unwrap()
                .ok_or_else(|| self.output_since(0))
        });
        if status.success() {
            Ok(())
        } else {
            Err(self.output_since(0))
        }
    }

    /// Returns the transcript from the byte offset `start` on.
    fn output_since(&self, start: usize) -> String {
        String::from_utf8_lossy(&fs::read(&self.transcript).unwrap()[start..]).into_owned()
    }
}

#[test]
#[ignore = "needs the mosquitto clients, and the default ports to be free"]
fn commands_work_as_documented() {
    let page = fs::read_to_string(page_path("getting-started.md")).unwrap();
    let blocks = parse_blocks(&page);
    assert!(!blocks.is_empty(), "the page has no commands");
    let workspace = Workspace::new();
    let mut background = Vec::new();

    for block in blocks.iter().filter(|block| !block.has("skip")) {
        let start = workspace.output_since(0).len();
        if block.has("background") {
            background.push(workspace.spawn(block.script));
        } else if !block.has("retry") {
            let result = workspace.run(block.script);
            result.unwrap_or_else(|output| panic!("{} failed:\n{output}", block.script));
        }
        // Poll for the expected text, because a background block may print it later. A `retry`
        // block has not run yet; it runs once per poll.
        wait_until(block.script, || {
            if block.has("retry") {
                workspace.run(block.script)?;
            }
            block.check_output(&workspace.output_since(start))
        });
        if block.has("interrupt") {
            background.drain(..).rev().for_each(Terminal::interrupt);
        }
    }
    println!("{}", workspace.output_since(0));
}
