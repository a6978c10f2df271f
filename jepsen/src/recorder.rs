//! Records the history of a run as JSON lines, timestamped by a single monotonic clock.
//!
//! As in Jepsen, an operation is recorded with `invoke` and completes with `ok` (it took effect),
//! `fail` (it did not) or `info` (the outcome is unknown).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use quorate_checkers::history::{Action, Entry, Event, Response};

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cloneable handle to the history file.
#[derive(Clone)]
pub(crate) struct Recorder(Arc<Shared>);

struct Shared {
    start: Instant,
    /// Included in every message ID, to tell this run's messages from those of earlier runs.
    run_id: String,
    writer: Mutex<HistoryWriter>,
    next_operation: AtomicU64,
    next_connection: AtomicU32,
    counters: Counters,
    open_connections: Mutex<OpenConnections>,
}

/// The connections and connection attempts whose end has not been recorded.
#[derive(Default)]
struct OpenConnections {
    ids: BTreeSet<u32>,
    /// The connection ID of each unanswered CONNECT, by operation.
    attempts: BTreeMap<u64, u32>,
}

impl OpenConnections {
    fn apply(&mut self, event: &Event) {
        match event {
            Event::Invoke {
                operation,
                action: Action::Connect { connection, .. },
            } => {
                self.ids.insert(*connection);
                self.attempts.insert(*operation, *connection);
            }
            Event::Ok { operation, .. } => {
                self.attempts.remove(operation);
            }
            Event::Fail { operation, .. } | Event::Info { operation, .. } => {
                if let Some(connection) = self.attempts.remove(operation) {
                    self.ids.remove(&connection);
                }
            }
            Event::ConnectionLost { connection, .. }
            | Event::Invoke {
                action: Action::Disconnect { connection } | Action::Abort { connection },
                ..
            } => {
                self.ids.remove(connection);
            }
            _ => {}
        }
    }
}

struct HistoryWriter {
    file: BufWriter<File>,
    /// The first write error. Nothing is written after it.
    error: Option<std::io::Error>,
}

/// Running totals for progress output.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) ok: AtomicU64,
    /// Operations that completed with `fail` or `info`.
    pub(crate) failed: AtomicU64,
    pub(crate) received: AtomicU64,
}

impl Recorder {
    pub(crate) fn new(path: &Path, run_id: String) -> anyhow::Result<Self> {
        let file =
            File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let recorder = Self(Arc::new(Shared {
            start: Instant::now(),
            run_id,
            writer: Mutex::new(HistoryWriter {
                file: BufWriter::new(file),
                error: None,
            }),
            next_operation: AtomicU64::new(0),
            next_connection: AtomicU32::new(0),
            counters: Counters::default(),
            open_connections: Mutex::default(),
        }));
        let unix_ms = since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64);
        recorder.record(Event::Started { unix_ms });
        Ok(recorder)
    }

    /// Appends an event. A write error is deferred to `check` and `finish`.
    pub(crate) fn record(&self, event: Event) {
        self.0.open_connections.lock().apply(&event);
        let counters = &self.0.counters;
        match &event {
            Event::Ok { .. } => counters.ok.fetch_add(1, Relaxed),
            Event::Fail { .. } | Event::Info { .. } => counters.failed.fetch_add(1, Relaxed),
            Event::Received(_) | Event::ReceivedFromObject { .. } => {
                counters.received.fetch_add(1, Relaxed)
            }
            _ => 0,
        };
        let mut writer = self.0.writer.lock();
        if writer.error.is_some() {
            return;
        }
        // Read the clock under the lock, so that timestamps never decrease within the file.
        let at = self.0.start.elapsed().as_micros() as u64;
        let entry = Entry { at, event };
        let result = serde_json::to_writer(&mut writer.file, &entry).map_err(Into::into);
        let result = result.and_then(|()| writer.file.write_all(b"\n"));
        writer.error = result.err();
    }

    /// Records the start of an operation and returns its ID. Call this before sending the request.
    pub(crate) fn invoke(&self, action: Action) -> u64 {
        let operation = self.0.next_operation.fetch_add(1, Relaxed);
        self.record(Event::Invoke { operation, action });
        operation
    }

    pub(crate) fn ok(&self, operation: u64, response: Response) {
        self.record(Event::Ok {
            operation,
            response,
        });
    }

    pub(crate) fn fail(&self, operation: u64, reason: impl ToString) {
        let reason = reason.to_string();
        self.record(Event::Fail { operation, reason });
    }

    pub(crate) fn info(&self, operation: u64, reason: impl ToString) {
        let reason = reason.to_string();
        self.record(Event::Info { operation, reason });
    }

    /// Allocates a connection ID that is unique within the run.
    pub(crate) fn next_connection(&self) -> u32 {
        self.0.next_connection.fetch_add(1, Relaxed)
    }

    /// Waits until the history has the end of every connection that is open now.
    pub(crate) async fn wait_until_connections_end(&self) {
        let awaited = self.0.open_connections.lock().ids.clone();
        while !self.0.open_connections.lock().ids.is_disjoint(&awaited) {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn elapsed_secs(&self) -> f64 {
        self.0.start.elapsed().as_secs_f64()
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.0.run_id
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// Fails if a write has failed, for example on a full disk: an incomplete history cannot be
    /// checked.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match &self.0.writer.lock().error {
            Some(error) => bail!("cannot write the history: {error}"),
            None => Ok(()),
        }
    }

    /// Flushes all recorded events to the file.
    pub(crate) fn finish(&self) -> anyhow::Result<()> {
        let mut writer = self.0.writer.lock();
        let error = writer.error.take();
        let result = error.map_or_else(|| writer.file.flush(), Err);
        result.context("cannot write the history; is the disk full?")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(operation: u64, connection: u32) -> Event {
        let action = Action::Connect {
            connection,
            client: "c".into(),
            user: None,
            node: "n".into(),
            is_persistent: false,
            will: None,
        };
        Event::Invoke { operation, action }
    }

    #[test]
    fn connection_is_open_from_its_attempt_until_it_fails_or_is_lost() {
        let mut open = OpenConnections::default();
        open.apply(&connect(10, 1));
        open.apply(&connect(11, 2));
        assert_eq!(open.ids, BTreeSet::from([1, 2]));

        open.apply(&Event::Fail {
            operation: 10,
            reason: "refused".into(),
        });
        assert_eq!(open.ids, BTreeSet::from([2]));

        open.apply(&Event::ConnectionLost {
            connection: 2,
            reason: "reset".into(),
        });
        assert!(open.ids.is_empty());
    }
}
