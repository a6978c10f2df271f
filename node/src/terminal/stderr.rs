//! The standard error stream, which must never block a running node.
//!
//! A command writes to it directly. A node calls [`start_queue`]: from then on, only one thread
//! waits for the stream's reader, and lines that do not fit into the queue are dropped and counted.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The writer thread holds at most as much again.
const MAX_QUEUED_BYTES: usize = 2 << 20;
/// Only the message of a panic may use this part of the queue.
const PANIC_RESERVE_BYTES: usize = 64 << 10;
/// How long a process that ends waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<Arc<LineQueue>> = OnceLock::new();

/// Takes whole lines: each write is queued or dropped in one piece.
#[derive(Debug)]
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some(queue) => queue.push(line),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes all further writes non-blocking, including the messages of panics.
pub(crate) fn start_queue() -> io::Result<()> {
    let queue = LineQueue::start(io::stderr())?;
    assert!(QUEUE.set(queue).is_ok(), "a process runs one node");
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or_default());
        let backtrace = std::backtrace::Backtrace::capture();
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            text.push_str(&backtrace.to_string());
        }
        let _ = Stderr.write_all(text.as_bytes());
        // The process may be about to abort.
        flush();
    }));
    Ok(())
}

/// Waits for a bounded time until all queued lines are written.
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(Instant::now() + FLUSH_TIMEOUT);
    }
}

pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.state.lock().dropped)
}

#[derive(Debug, Default)]
struct LineQueue {
    /// Never held during a write.
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// At most `MAX_QUEUED_BYTES`.
    queued: Vec<u8>,
    is_writing: bool,
    dropped: u64,
}

impl LineQueue {
    /// The writer thread ends with the process.
    fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let writer = Arc::clone(&queue);
        let thread = std::thread::Builder::new().name(String::from("log-writer"));
        thread.spawn(move || writer.write_to(output))?;
        Ok(queue)
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        let reserve = if std::thread::panicking() {
            0
        } else {
            PANIC_RESERVE_BYTES
        };
        if state.queued.len() + line.len() + reserve > MAX_QUEUED_BYTES {
            state.dropped += 1;
            return;
        }
        state.queued.extend_from_slice(line);
        self.changed.notify_all();
    }

    fn flush(&self, deadline: Instant) {
        let is_busy = |state: &mut State| state.is_writing || !state.queued.is_empty();
        self.changed
            .wait_while_until(&mut self.state.lock(), is_busy, deadline);
    }

    fn write_to(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let (lines, dropped) = self.take();
            // One write for each line, so that processes that share a pipe do not mix theirs.
            let lines = lines.split_inclusive(|&byte| byte == b'\n');
            let failed = lines.filter(|line| output.write_all(line).is_err()).count();
            if failed > 0 {
                self.state.lock().dropped += failed as u64;
            } else if dropped > reported {
                let lines = dropped - reported;
                tracing::warn!(lines, "log lines were dropped: stderr did not accept them");
                reported = dropped;
            }
        }
    }

    /// Waits for lines. Also returns how many have been dropped so far.
    fn take(&self) -> (Vec<u8>, u64) {
        let mut state = self.state.lock();
        state.is_writing = false;
        self.changed.notify_all();
        self.changed
            .wait_while(&mut state, |state| state.queued.is_empty());
        state.is_writing = true;
        (std::mem::take(&mut state.queued), state.dropped)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn stalled_reader_costs_only_whole_and_counted_lines() {
        const LINES: u64 = 6_000;
        let (reader, writer) = io::pipe().unwrap();
        let queue = LineQueue::start(writer).unwrap();
        for number in 0..LINES {
            queue.push(format!("{number:01023}\n").as_bytes());
        }
        queue.flush(Instant::now());
        let dropped = queue.state.lock().dropped;
        assert!(dropped > 0);

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let kept: Vec<String> = lines.by_ref().take((LINES - dropped) as usize).collect();
        assert!(kept.is_sorted());
        assert!(kept.iter().all(|line| line.len() == 1023));
        queue.push(b"resumed\n");
        assert_eq!(lines.next().unwrap(), "resumed");
    }
}
