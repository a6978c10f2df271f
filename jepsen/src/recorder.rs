//! Writes the history, by one clock.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use quorate_checkers::history::{Action, Entry, Event, Response};

#[derive(Clone)]
pub(crate) struct Recorder(Arc<Shared>);

struct Shared {
    start: Instant,
    /// Part of every message's id: what an earlier run has left behind is none of ours.
    run: String,
    lines: Mutex<Lines>,
    operations: AtomicU64,
    connections: AtomicU32,
    tally: Tally,
}

struct Lines {
    file: BufWriter<File>,
    /// The first one. Nothing is written after it.
    failure: Option<std::io::Error>,
}

/// For those who watch.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) ok: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) received: AtomicU64,
}

impl Recorder {
    pub(crate) fn new(path: &Path, run: String) -> anyhow::Result<Self> {
        let file = File::create(path).with_context(|| format!("can't write {}", path.display()))?;
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let recorder = Self(Arc::new(Shared {
            start: Instant::now(),
            run,
            lines: Mutex::new(Lines {
                file: BufWriter::new(file),
                failure: None,
            }),
            operations: AtomicU64::new(0),
            connections: AtomicU32::new(0),
            tally: Tally::default(),
        }));
        let unix_ms = since.map_or(0, |since| since.as_millis() as u64);
        recorder.note(Event::Began { unix_ms });
        Ok(recorder)
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note(&self, event: Event) {
        let tally = &self.0.tally;
        match &event {
            Event::Ok { .. } => tally.ok.fetch_add(1, Relaxed),
            Event::Fail { .. } | Event::Info { .. } => tally.failed.fetch_add(1, Relaxed),
            Event::Received(_) => tally.received.fetch_add(1, Relaxed),
            _ => 0,
        };
        let mut lines = self.lines();
        if lines.failure.is_some() {
            return;
        }
        // Under the lock, so that the times grow from line to line.
        let at = self.0.start.elapsed().as_micros() as u64;
        let entry = Entry { at, event };
        let written = serde_json::to_writer(&mut lines.file, &entry).map_err(Into::into);
        let written = written.and_then(|()| lines.file.write_all(b"\n"));
        lines.failure = written.err();
    }

    /// Before anything of it is sent.
    pub(crate) fn invoke(&self, action: Action) -> u64 {
        let operation = self.0.operations.fetch_add(1, Relaxed);
        self.note(Event::Invoke { operation, action });
        operation
    }

    pub(crate) fn ok(&self, operation: u64, answer: Response) {
        self.note(Event::Ok { operation, answer });
    }

    pub(crate) fn fail(&self, operation: u64, why: impl ToString) {
        let why = why.to_string();
        self.note(Event::Fail { operation, why });
    }

    pub(crate) fn info(&self, operation: u64, why: impl ToString) {
        let why = why.to_string();
        self.note(Event::Info { operation, why });
    }

    pub(crate) fn next_connection(&self) -> u32 {
        self.0.connections.fetch_add(1, Relaxed)
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.0.start.elapsed().as_secs_f64()
    }

    pub(crate) fn run(&self) -> &str {
        &self.0.run
    }

    pub(crate) fn tally(&self) -> &Tally {
        &self.0.tally
    }

    /// A disk may be full: what is not written down is no proof of anything.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match &self.lines().failure {
            Some(error) => bail!("the history can't be written: {error}"),
            None => Ok(()),
        }
    }

    /// All that was noted is in the file.
    pub(crate) fn finish(&self) -> anyhow::Result<()> {
        let mut lines = self.lines();
        let failure = lines.failure.take();
        let written = failure.map_or_else(|| lines.file.flush(), Err);
        written.context("the history could not be written; a full disk?")
    }
}
