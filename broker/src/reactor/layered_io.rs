//! Reads and writes client connections that have *layers* between the socket and MQTT: the PROXY
//! protocol, TLS, WebSocket or a rate limit.
//!
//! These are methods of the `Reactor`, a broker thread that runs an event loop over its own
//! connections. A connection may be closed by any step that handles packets, so each method looks
//! it up again by its key.

use std::io::Read;

use super::Reactor;
use super::read::is_transient;
use crate::connection::{ConnectionKey, Layers, Phase, WriteStatus};
use crate::deadlines::Timer;

impl Reactor {
    /// Reads from the socket, as far as the rate limit allows, and handles the packets received.
    pub(super) fn read_layered(&mut self, key: ConnectionKey, buffer: &mut [u8]) {
        let now = self.now;
        let Some(connection) = self.connection(key) else {
            return;
        };
        let is_closing = matches!(connection.phase, Phase::Closing { .. });
        let Some(layers) = &mut connection.layers else {
            return;
        };
        // A closing connection's input is discarded, so the rate limit does not apply.
        let limit = match is_closing {
            true => buffer.len(),
            false => layers.read_budget(now).min(buffer.len()),
        };
        if limit == 0 {
            // The rate limit is exhausted. Read again when its timer fires.
            connection.may_have_unread = true;
            return;
        }
        let bytes_read = match connection.socket.read(&mut buffer[..limit]) {
            Ok(0) => return self.abort_connection(key),
            Ok(bytes_read) => bytes_read,
            Err(error) if is_transient(&error) => return,
            Err(_) => return self.abort_connection(key),
        };
        // More data, or the end of the stream, may follow without another readiness event, so read
        // again after the next poll.
        if bytes_read == limit || connection.is_half_closed {
            self.readable.push(key);
        }
        if is_closing {
            return;
        }
        let mut plaintext = std::mem::take(&mut self.scratch.plaintext);
        self.process_layered_input(key, &mut buffer[..bytes_read], &mut plaintext);
        self.scratch.plaintext = plaintext;
    }

    /// Decodes `raw` through the layers and handles the complete MQTT packets in it.
    fn process_layered_input(
        &mut self,
        key: ConnectionKey,
        raw: &mut [u8],
        plaintext: &mut Vec<u8>,
    ) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let Some(layers) = &mut connection.layers else {
            return;
        };
        layers.charge_bytes(raw.len());
        let is_connected = matches!(connection.phase, Phase::Connected(_));
        let had_certificate = layers.client_names().is_some();
        let decoded = layers.decode(raw, plaintext, &mut connection.peer);
        if !had_certificate && let Some(names) = layers.client_names() {
            tracing::debug!(peer = %connection.peer, ?names, "client presented a certificate");
        }
        // Traffic of the layers themselves, such as a WebSocket ping, does not extend the
        // keep-alive.
        let has_mqtt_bytes = !decoded.is_empty();
        let mut input = std::mem::take(&mut connection.input);
        // A layer has data of its own to send, such as a TLS handshake message: schedule a write.
        if layers.wants_write() {
            self.mark_dirty(key);
        }
        // Handle the new bytes in place, unless they continue input buffered by an earlier read.
        let consumed = if input.is_empty() {
            let consumed = self.process_rate_limited_packets(key, decoded);
            self.store_remainder(key, &decoded[consumed..]);
            consumed
        } else {
            input.extend_from_slice(decoded);
            let consumed = self.process_rate_limited_packets(key, &input);
            self.restore_input_buffer(key, input, consumed);
            consumed
        };
        // Part of a packet counts as activity: a large one may take longer than the keep-alive to
        // arrive.
        if consumed == 0 && has_mqtt_bytes {
            self.extend_keep_alive(key);
        }
        // Until CONNECT is accepted, even small buffers count against the reactor's memory budget
        // for partial packets.
        if !is_connected {
            self.update_partial_packet_usage(key);
        }
        self.check_layer_state(key);
    }

    /// Handles as many packets as the rate limit allows. Returns the number of bytes consumed.
    pub(super) fn process_rate_limited_packets(
        &mut self,
        key: ConnectionKey,
        bytes: &[u8],
    ) -> usize {
        let now = self.now;
        let Some(layers) = self.layers(key) else {
            return bytes.len();
        };
        let allowed = layers.allowed_prefix_len(bytes, now);
        let consumed = self.process_packets(key, &bytes[..allowed]);
        if let Some(layers) = self.layers(key) {
            layers.charge_messages(&bytes[..consumed]);
        }
        consumed
    }

    /// Sets a timer if the client has exceeded its rate limit. Closes the connection if a layer has
    /// ended, for example with a WebSocket close frame, and all earlier packets have been handled.
    pub(super) fn check_layer_state(&mut self, key: ConnectionKey) {
        let now = self.now;
        let Some(connection) = self.connection(key) else {
            return;
        };
        // Input may be held up by the handling of CONNECT or by backpressure.
        let is_waiting = connection.phase.blocks_input() || connection.is_paused;
        if matches!(connection.phase, Phase::Closing { .. }) {
            return;
        }
        let peer = connection.peer;
        let Some(layers) = &mut connection.layers else {
            return;
        };
        let throttled_until = layers.begin_throttle(now);
        let has_unhandled_input = is_waiting || layers.has_delayed_packets();
        if !has_unhandled_input && let Some(reason) = layers.close_reason() {
            tracing::debug!(%peer, %reason, "closing connection: transport layer ended");
            // If packets are still queued behind earlier ones, the close waits for them.
            if !self.defer_close(key) {
                self.close_connection(key);
            }
            return;
        }
        if let Some(resume_at) = throttled_until {
            self.deadlines.add(resume_at, Timer::RateLimit(key));
        }
    }

    /// Resumes reading from a rate-limited client.
    pub(super) fn on_rate_limit_timer(&mut self, key: ConnectionKey) {
        if let Some(layers) = self.layers(key) {
            layers.end_throttle();
            self.resume_reads(key);
        }
    }

    /// Writes the pending MQTT output through the layers, along with the layers' own data.
    pub(super) fn write_layered(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let Some(layers) = &mut connection.layers else {
            return;
        };
        let output = connection.output.as_deref_mut();
        let written = layers.write(output, &mut connection.socket);
        let is_flushed = connection
            .output
            .as_ref()
            .is_some_and(|output| output.is_empty());
        if is_flushed && let Some(output) = connection.output.take() {
            self.scratch.outputs.recycle(output);
        }
        match written {
            Ok(WriteStatus::Complete) => self.on_output_flushed(key),
            Ok(WriteStatus::Blocked) => {}
            Err(_) => return self.on_socket_error(key),
        }
        // Reads stop while the output buffer is full, and it may have space now.
        self.resume_reads_after_write(key);
    }

    pub(super) fn is_layered(&mut self, key: ConnectionKey) -> bool {
        self.layers(key).is_some()
    }

    fn layers(&mut self, key: ConnectionKey) -> Option<&mut Layers> {
        self.connection(key)?.layers.as_deref_mut()
    }
}
