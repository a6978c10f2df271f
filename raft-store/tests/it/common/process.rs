//! Starts and controls the child process that writes to a store in the crash tests, and collects
//! the writes that it reports as acknowledged.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_faults::files::wait_until_unlocked;

use super::child;
use super::shim::Shim;

/// Generous, so that it catches only a hung child and not a slow one.
const CHILD_TIMEOUT: Duration = Duration::from_secs(120);

/// The writes that a child reported as acknowledged, and how it exited.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged {
    /// The term of the last saved vote.
    pub term: u64,
    /// One past the index of the last appended entry.
    pub log_end: u64,
    /// The last index included in the newest snapshot.
    pub snapshot: Option<u64>,
    /// Whether the child reached its entry limit without an error.
    pub done: bool,
    /// The error that stopped the child, if any.
    pub failure: Option<String>,
    /// The number of acknowledged appends, each of which may hold several entries.
    pub append_count: u64,
}

pub struct WriterProcess {
    child: Child,
    /// The thread that parses the child's standard output.
    reader: JoinHandle<Acknowledged>,
    /// Signalled once the child has reported an appended entry.
    first_ack: mpsc::Receiver<()>,
}

impl WriterProcess {
    /// Starts a child whose disk I/O goes through `shim`.
    pub fn start_with_shim(shim: &Shim, engine_name: &str, max_entries: Option<u64>) -> Self {
        let environment = shim.environment(&shim.data_dir());
        Self::start(&shim.database_dir(engine_name), max_entries, &environment)
    }

    /// Starts the child by re-running this test binary with only the `child_main` test. The child
    /// writes to the store in `directory`, and exits once it has appended at least `max_entries`.
    pub fn start(
        directory: &Path,
        max_entries: Option<u64>,
        environment: &[(&str, String)],
    ) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "common::child::child_main"])
            .args(["--nocapture", "--include-ignored"])
            .env(child::DIRECTORY_ENV, directory)
            .envs(environment.iter().cloned())
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .stdout(Stdio::piped());
        if let Some(max_entries) = max_entries {
            command.env(child::ENTRIES_ENV, max_entries.to_string());
        }
        // An earlier instance of the store may still hold the database's file lock.
        wait_until_unlocked(&directory.join("db"));
        let mut child = command.spawn().unwrap();
        let output = child.stdout.take().unwrap();
        let (sender, first_ack) = mpsc::sync_channel(1);
        let reader = std::thread::spawn(move || {
            let mut acknowledged = Acknowledged::default();
            for line in BufReader::new(output).lines() {
                let Ok(line) = line else { break };
                acknowledged.record_line(&line);
                if line.starts_with("appended ") {
                    // The channel may be full: only the first acknowledgement is awaited.
                    let _ = sender.try_send(());
                }
            }
            acknowledged
        });
        Self {
            child,
            reader,
            first_ack,
        }
    }

    /// Waits for the first acknowledged entry. Without one there is nothing to lose, and later
    /// checks would pass vacuously.
    pub fn wait_for_first_ack(self) -> Self {
        if self.first_ack.recv_timeout(CHILD_TIMEOUT).is_err() {
            panic!("nothing was acknowledged: {:?}", self.kill());
        }
        self
    }

    /// Kills the child with SIGKILL.
    pub fn kill(mut self) -> Acknowledged {
        // The child may already have exited.
        let _ = self.child.kill();
        self.child.wait().unwrap();
        self.reader.join().unwrap()
    }

    /// Waits for the child to exit. Kills it and panics after `CHILD_TIMEOUT`.
    pub fn wait(mut self) -> Acknowledged {
        let deadline = std::time::Instant::now() + CHILD_TIMEOUT;
        while self.child.try_wait().unwrap().is_none() {
            if std::time::Instant::now() > deadline {
                let acknowledged = self.kill();
                panic!("the child did not exit within {CHILD_TIMEOUT:?}: {acknowledged:?}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.reader.join().unwrap()
    }
}

impl Acknowledged {
    /// Records one line of the child's output: a keyword, optionally followed by a value.
    fn record_line(&mut self, line: &str) {
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        let number = rest.parse::<u64>();
        match (keyword, number) {
            ("done", _) => self.done = true,
            ("failed", _) => self.failure = Some(rest.to_owned()),
            ("vote", Ok(term)) => self.term = term,
            ("appended", Ok(index)) => {
                self.log_end = index + 1;
                self.append_count += 1;
            }
            ("snapshot", Ok(index)) => self.snapshot = Some(index),
            _ => {}
        }
    }

    /// Merges in what an earlier child acknowledged on the same store.
    pub fn merge(mut self, earlier: &Self) -> Self {
        self.term = self.term.max(earlier.term);
        self.log_end = self.log_end.max(earlier.log_end);
        self.snapshot = self.snapshot.max(earlier.snapshot);
        self
    }
}
