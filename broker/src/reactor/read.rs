//! Reads from client sockets, splits the bytes into MQTT packets and handles them. Also pauses and
//! resumes reads to apply backpressure.
//!
//! This runs on a *reactor*, one of the broker's event-loop threads. A connection's *layers* are
//! the optional stages between its socket and MQTT, such as TLS, WebSocket and a rate limit. A
//! packet that must wait for earlier ones is queued in the connection's *backlog*, which its
//! `sequencer` manages. Handling a packet may *propose* a command, that is, queue it to be
//! committed to the cluster through Raft.

use std::io::{self, Read};
use std::mem;

use quorate_model::mutant::Mutant;
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::codec::{DecodeError, decode, decode_connect};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input, Output as SessionOutput};

use super::{READ_BUFFER_BYTES, Reactor};
use crate::connection::{ConnectionKey, Peeked, Phase};

/// The *remainder* is the input left over from the previous read, usually a partial packet. Up to
/// this size, it is copied to the front of the reactor's shared read buffer before the next read. A
/// larger remainder grows in the connection's own buffer, `input`.
pub(super) const SMALL_REMAINDER_BYTES: usize = READ_BUFFER_BYTES / 4;
/// Packet size limit before a client is connected, which bounds the memory it can occupy. MQTT
/// allows a larger CONNECT, but this fits a client ID, a user name, a maximum-length token and a 64
/// KiB will.
const MAX_CONNECT_BYTES: usize = 256 * 1024;

/// The first byte of a PINGREQ.
const PINGREQ_HEADER: u8 = 0xc0;

/// The first byte of a DISCONNECT.
const DISCONNECT_HEADER: u8 = 0xe0;
/// The packet type of a PUBLISH, in the upper four bits of its first byte.
const PUBLISH_TYPE: u8 = 3;

impl Reactor {
    /// Whether a client that awaits its CONNACK has closed the connection or sent DISCONNECT. If
    /// its next packet is known to be a PUBLISH, returns false even after a close, so that the
    /// message is still handled.
    pub(super) fn has_hung_up(&mut self, key: ConnectionKey) -> bool {
        let Some(connection) = self.connection(key) else {
            return true;
        };
        // With layers, the socket's bytes need not be MQTT, so peeking at it would not help.
        let peeked = match connection.input.first() {
            Some(byte) => Peeked::Byte(*byte),
            None if connection.layers.is_some() => Peeked::Unknown,
            None => connection.socket.peek(),
        };
        // `is_half_closed` means that the client has closed its sending side.
        match peeked {
            Peeked::Eof | Peeked::Byte(DISCONNECT_HEADER) => true,
            Peeked::Byte(byte) => connection.is_half_closed && byte >> 4 != PUBLISH_TYPE,
            Peeked::Unknown => connection.is_half_closed,
        }
    }

    /// Reads once from the connection and handles all complete packets.
    pub(super) fn read(&mut self, key: ConnectionKey) {
        if self.should_pause_reads(key) {
            return self.pause_reads(key);
        }
        let mut buffer = mem::take(&mut self.scratch.input);
        self.read_into(key, &mut buffer);
        self.scratch.input = buffer;
        // Handling the packets may have filled the output buffers of some connections.
        if self.needs_early_flush {
            self.flush_large_outputs();
        }
    }

    /// Does the work of `read`, using the reactor's shared read buffer.
    fn read_into(&mut self, key: ConnectionKey, buffer: &mut [u8]) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // Reads pause while too much output is unsent. A failed socket is exempt: its output will
        // never be sent, and its remaining input is bounded by the receive buffer.
        let waits_for_output = !connection.has_capacity() && !connection.has_failed;
        // `blocks_input` is true while a CONNECT waits for a move to another reactor, a password
        // check, or the cluster's confirmation that this node owns the client ID (`Claiming`).
        if connection.phase.blocks_input() || connection.is_paused || waits_for_output {
            connection.may_have_unread = true;
            return;
        }
        if connection.layers.is_some() {
            return self.read_layered(key, buffer);
        }
        let is_connected = matches!(connection.phase, Phase::Connected(_));
        let remainder = mem::take(&mut connection.input);
        let is_small = remainder.len() <= SMALL_REMAINDER_BYTES;
        let prefix_len = if is_small { remainder.len() } else { 0 };
        buffer[..prefix_len].copy_from_slice(&remainder[..prefix_len]);
        let bytes_read = match connection.socket.read(&mut buffer[prefix_len..]) {
            Ok(0) => return self.abort_connection(key),
            Ok(bytes_read) => bytes_read,
            Err(error) if is_transient(&error) => {
                connection.input = remainder;
                return;
            }
            Err(_) => return self.abort_connection(key),
        };
        // Polling is edge-triggered, so no new event will report the rest of the input or an EOF
        // that is already pending. Schedule another read.
        if bytes_read == buffer.len() - prefix_len || connection.is_half_closed {
            self.readable.push(key);
        }
        let consumed = if is_small {
            let input = &buffer[..prefix_len + bytes_read];
            let consumed = self.process_packets(key, input);
            self.store_remainder(key, &input[consumed..]);
            consumed
        } else {
            let mut input = remainder;
            input.extend_from_slice(&buffer[..bytes_read]);
            let consumed = self.process_packets(key, &input);
            self.restore_input_buffer(key, input, consumed);
            consumed
        };
        if consumed == 0 {
            self.extend_keep_alive(key);
        }
        // Limit the memory that clients can occupy with incomplete packets before they are
        // connected. This call closes the connections with the most buffered input while the total
        // is over budget.
        if !is_connected {
            self.update_partial_packet_usage(key);
        }
    }

    /// Copies the unconsumed bytes of a read into the connection's input buffer.
    pub(super) fn store_remainder(&mut self, key: ConnectionKey, remainder: &[u8]) {
        if !remainder.is_empty()
            && let Some(connection) = self.connection(key)
        {
            connection.input = remainder.to_vec();
        }
        // A large remainder counts towards the memory budget for incomplete packets.
        if remainder.len() > SMALL_REMAINDER_BYTES {
            self.update_partial_packet_usage(key);
        }
    }

    /// Returns `input` to the connection without its first `consumed` bytes. The allocation is
    /// reused while a large packet is arriving and freed afterwards.
    pub(super) fn restore_input_buffer(
        &mut self,
        key: ConnectionKey,
        mut input: Vec<u8>,
        consumed: usize,
    ) {
        if consumed > 0 && input.len() - consumed <= SMALL_REMAINDER_BYTES {
            self.store_remainder(key, &input[consumed..]);
            return self.update_partial_packet_usage(key);
        }
        input.drain(..consumed);
        if let Some(connection) = self.connection(key) {
            connection.input = input;
        }
        self.update_partial_packet_usage(key);
    }

    /// Restarts the keep-alive timer although no packet was handled. For example, a large packet
    /// may take longer than the keep-alive to arrive, and the client cannot send a PINGREQ
    /// meanwhile.
    pub(super) fn extend_keep_alive(&mut self, key: ConnectionKey) {
        let session = self
            .connection(key)
            .and_then(|connection| connection.session());
        if let Some(session) = session {
            let output = self.drive_session(session, Input::Activity);
            self.on_session_output(session, output);
        }
    }

    /// Whether backpressure applies to this connection. A congested event queue on another reactor
    /// pauses all connections. A full proposal queue pauses only the clients that have not
    /// completed CONNECT. That queue can stay full for a long time, so a connected client is paused
    /// only once it proposes something (see `process_frame`).
    pub(super) fn should_pause_reads(&mut self, key: ConnectionKey) -> bool {
        self.outgoing.is_congested
            || (self.shared.proposals.is_full()
                && self
                    .connection(key)
                    .is_some_and(|connection| connection.session().is_none()))
    }

    /// Pauses reads until the other reactors' event queues and the proposal queue have capacity.
    pub(super) fn pause_reads(&mut self, key: ConnectionKey) {
        if self.mark_paused(key) {
            self.paused.push(key);
        }
    }

    /// Marks the connection as paused. Returns true if it was not paused already; the caller must
    /// then arrange to unpause it.
    pub(super) fn mark_paused(&mut self, key: ConnectionKey) -> bool {
        self.connection(key).is_some_and(|connection| {
            connection.may_have_unread = true;
            !mem::replace(&mut connection.is_paused, true)
        })
    }

    /// Resumes the connections paused by `pause_reads`.
    pub(super) fn unpause_all(&mut self) {
        let paused = mem::take(&mut self.paused);
        self.unpause(paused);
    }

    /// Resumes each connection: schedules its backlog to be handled and continues reading.
    pub(super) fn unpause(&mut self, paused: Vec<ConnectionKey>) {
        for key in paused {
            if let Some(connection) = self.connection(key) {
                connection.is_paused = false;
                self.wake_backlog(key);
                self.resume_reads(key);
            }
        }
    }

    /// Handles the input buffered during a pause, and schedules a read if the socket may have more.
    pub(super) fn resume_reads(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let input = mem::take(&mut connection.input);
        if mem::take(&mut connection.may_have_unread) {
            self.readable.push(key);
        }
        let consumed = match self.is_layered(key) {
            true => self.process_rate_limited_packets(key, &input),
            false => self.process_packets(key, &input),
        };
        self.restore_input_buffer(key, input, consumed);
        // Close the connection if a layer has ended, or set a timer if the rate limit is exceeded.
        self.check_layer_state(key);
    }

    /// Handles complete packets, or adds them to the backlog, until the input runs out or reads
    /// must pause. Returns the number of bytes consumed; discarded input counts as consumed.
    pub(super) fn process_packets(&mut self, key: ConnectionKey, bytes: &[u8]) -> usize {
        let mut consumed = 0;
        while consumed < bytes.len() {
            let mut max_packet_bytes = self.shared.config.limits.max_packet_bytes as usize;
            let Some(connection) = self.connection(key) else {
                return bytes.len();
            };
            match &connection.phase {
                phase if phase.blocks_input() => return consumed,
                _ if connection.is_paused => return consumed,
                Phase::Closing { .. } => return bytes.len(),
                // The client has disconnected and only its backlog remains, so discard further
                // input.
                Phase::Connected(_) if connection.sequencer.is_closed() => return bytes.len(),
                Phase::Connected(_) => {}
                _ => max_packet_bytes = max_packet_bytes.min(MAX_CONNECT_BYTES),
            }
            // Check for backpressure before every packet, not just once per read: with topic
            // aliases, a few bytes of input can produce a large message.
            if self.should_pause_reads(key) {
                self.pause_reads(key);
                return consumed;
            }
            match frame::split(&bytes[consumed..], max_packet_bytes) {
                // On CONNECT, a connection moves to the reactor that its client ID hashes to. If
                // that is another reactor, leave the packet in the buffer for it to handle.
                Ok(Split::Complete { frame, .. }) if self.schedule_migration(key, frame) => {
                    return consumed;
                }
                Ok(Split::Complete {
                    frame,
                    bytes: frame_len,
                }) => {
                    // A packet that must wait goes to the backlog. If the backlog is full,
                    // `enqueue_packet` pauses reads and returns false, and the packet stays
                    // unconsumed.
                    if !self.must_enqueue(key, frame) {
                        self.process_frame(key, frame);
                    } else if !self.enqueue_packet(key, frame) {
                        return consumed;
                    }
                    consumed += frame_len;
                }
                Ok(Split::Partial { .. }) => return consumed,
                // The valid packets queued before the malformed one take effect first.
                Err(_) if self.connections[key.slot].sequencer.has_backlog() => {
                    // Stop reading until the backlog has made progress.
                    self.stall(key);
                    return consumed;
                }
                Err(error) => {
                    self.on_decode_error(key, error);
                    return bytes.len();
                }
            }
        }
        consumed
    }

    /// Handles a packet, and applies backpressure if it filled the proposal queue.
    #[inline]
    pub(super) fn process_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        // `has_proposed` is set whenever a command is proposed.
        self.has_proposed.set(false);
        self.on_frame(key, frame);
        if self.has_proposed.take() && self.shared.proposals.is_full() {
            self.pause_reads(key);
        }
    }

    #[inline]
    fn on_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let Phase::Connected(session) = connection.phase else {
            return self.on_pre_connect_frame(key, frame);
        };
        // A mutant is a deliberate bug that tests enable.
        if frame.first_byte == PINGREQ_HEADER && self.shared.is_mutant(Mutant::DisconnectOnPing) {
            return self.abort_connection(key);
        }
        let version = self.sessions[session].session.negotiated().version;
        match decode(version, frame) {
            Ok(packet) => {
                let output = self.drive_session(session, Input::Packet(packet));
                self.on_session_output(session, output);
            }
            Err(error) => return self.on_decode_error(key, error),
        }
        // An acknowledgement may have let the session send more of its queue. Report the queue's
        // state to the session's groups (shared subscriptions), which prefer members that keep up.
        // Then continue its replays, which send retained messages to its new subscriptions.
        self.report_queue_to_groups(session, frame.is_acknowledgement());
        let entry = self.sessions.get(session);
        if entry.is_some_and(|entry| entry.retained_cursors.is_some()) {
            self.continue_replays(session);
        }
    }

    /// Handles a packet from a client that has not completed CONNECT.
    fn on_pre_connect_frame(&mut self, key: ConnectionKey, frame: Frame<'_>) {
        let phase = self.connection(key).map(|connection| &connection.phase);
        if let Some(Phase::Authenticating(_)) = phase {
            return self.on_auth_exchange_frame(key, frame);
        }
        match decode_connect(frame) {
            Ok(connect) => self.on_connect(key, &connect),
            Err(error) => self.on_decode_error(key, error),
        }
    }

    /// Closes a connection that sent a malformed packet, with a reason code where possible.
    pub(super) fn on_decode_error(&mut self, key: ConnectionKey, error: DecodeError) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        tracing::debug!(peer = %connection.peer, %error, "closing connection: malformed packet");
        match connection.phase {
            Phase::Connected(session) => {
                let reason = match error {
                    // This is a second CONNECT. Unsupported Protocol Version is valid only in
                    // CONNACK.
                    DecodeError::UnknownVersion { .. } => ReasonCode::ProtocolError,
                    error => error.reason(),
                };
                let disconnect = DisconnectReason::new(reason);
                let output: SessionOutput<'_> =
                    self.drive_session(session, Input::Disconnect(disconnect));
                self.on_session_output(session, output);
            }
            Phase::AwaitingConnect { .. } => self.on_connect_decode_error(key, error),
            Phase::Authenticating(_) => self.refuse_undecodable_auth(key, error),
            Phase::Migrating { .. } | Phase::Claiming(_) | Phase::Closing { .. } => {
                self.abort_connection(key);
            }
        }
    }
}

pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}
