//! Writes buffered output to client sockets.
//!
//! A *reactor* is a broker thread with its own connections, and a *turn* is one iteration of its
//! event loop. Connections with output to write are listed in `dirty`, and are normally flushed
//! once, at the end of the turn, to batch system calls.

use std::net::Shutdown;

use quorate_mqtt::session::Input;

use super::{EARLY_FLUSH_BYTES, Reactor};
use crate::connection::{ConnectionKey, Phase, WriteStatus};

impl Reactor {
    /// Writes all pending output, including any that the writes themselves produce.
    pub(super) fn flush_outputs(&mut self) {
        while !self.dirty.is_empty() {
            for key in std::mem::take(&mut self.dirty) {
                self.write(key);
            }
        }
    }

    /// Writes large buffers early, so that their connections can take more messages in this turn.
    pub(super) fn flush_large_outputs(&mut self) {
        self.needs_early_flush = false;
        let dirty = std::mem::take(&mut self.dirty);
        for key in dirty {
            let is_large = self.connection(key).is_some_and(|connection| {
                let output = connection.output.as_ref();
                output.is_some_and(|output| output.pending_bytes() >= EARLY_FLUSH_BYTES)
            });
            match is_large {
                true => self.write(key),
                false => self.dirty.push(key),
            }
        }
    }

    fn write(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        connection.is_dirty = false;
        // Nothing can be written to a failed socket. `on_socket_error` lets its remaining input be
        // read before the connection closes.
        if connection.has_failed {
            return self.on_socket_error(key);
        }
        // Reads pause while a client is slow to take its output, so its PINGREQs go unseen. If the
        // socket may hold such unread input, count write progress as activity instead.
        let pending_before = connection
            .may_have_unread
            .then(|| connection.pending_bytes());
        // Layers are TLS, WebSocket, the PROXY protocol and rate limits.
        match connection.layers.is_some() {
            true => self.write_layered(key),
            false => self.write_plain(key),
        }
        if let Some(pending_before) = pending_before
            && let Some(connection) = self.connection(key)
            && connection.pending_bytes() < pending_before
        {
            self.extend_keep_alive(key);
        }
    }

    fn write_plain(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let Some(output) = &mut connection.output else {
            return self.on_output_flushed(key);
        };
        match output.write_to(&mut connection.socket) {
            Ok(WriteStatus::Complete) => {
                if let Some(output) = connection.output.take() {
                    self.scratch.outputs.recycle(output);
                }
                self.on_output_flushed(key);
            }
            Ok(WriteStatus::Blocked) => {}
            Err(_) => return self.on_socket_error(key),
        }
        self.resume_reads_after_write(key);
    }

    /// Resumes reading from a client whose output buffer has space again.
    pub(super) fn resume_reads_after_write(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connection(key)
            && connection.may_have_unread
            && connection.has_capacity()
            && !connection.phase.blocks_input()
        {
            connection.may_have_unread = false;
            self.readable.push(key);
        }
    }

    /// Called when all output has been written. Lets the session send its queued messages, or
    /// half-closes a closing connection.
    pub(super) fn on_output_flushed(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        match connection.phase {
            Phase::Connected(session) => {
                if self.sessions[session].session.has_unsent_messages() {
                    let output = self.drive_session(session, Input::Writable);
                    self.on_session_output(session, output);
                    // If the session's queue is now empty, its shared subscriptions stop treating
                    // it as a slow member. The `false` says that no ack from the client prompted
                    // this.
                    self.report_queue_to_groups(session, false);
                }
                // Continue sending retained messages for the session's new subscriptions.
                self.continue_replays(session);
            }
            Phase::Closing {
                is_write_shut_down: true,
                ..
            } => {}
            Phase::Closing {
                is_write_shut_down: ref mut is_shut_down,
                ..
            } => {
                *is_shut_down = true;
                // The connection is removed when the client closes its side or the linger time
                // ends.
                if connection.socket.shutdown(Shutdown::Write).is_err() {
                    self.drop_connection(key);
                }
            }
            Phase::AwaitingConnect { .. }
            | Phase::Migrating { .. }
            | Phase::Authenticating(_)
            | Phase::Claiming(_) => {}
        }
    }
}
