//! A connection's outgoing buffer.
//!
//! Small packets are copied into one contiguous buffer. A large message's *content*, its properties
//! and payload, is not copied: it is queued by reference, with the buffer offset at which it
//! belongs, and sent with vectored writes.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use quorate_mqtt::codec::{PublishHead, encode_within};
use quorate_mqtt::message::{Message, MessageRef};
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

/// Content of at least this size is shared between receivers instead of copied.
const LARGE_CONTENT_BYTES: usize = 1024;
/// A connection with this many unsent bytes accepts no more messages.
const MAX_PENDING_BYTES: usize = 256 * 1024;
/// Buffers with a larger capacity are freed instead of returned to the pool. Also the smallest sent
/// prefix that `compact` drops.
const MAX_POOLED_BYTES: usize = 64 * 1024;
/// Maximum number of slices in one vectored write.
pub(crate) const MAX_SLICES: usize = 64;

/// The MQTT packets that a connection has yet to send.
#[derive(Debug, Default)]
pub struct Output {
    /// The encoded packets, without the shared content.
    bytes: Vec<u8>,
    /// Length of the prefix of `bytes` that has been sent.
    sent: usize,
    shared: VecDeque<SharedContent>,
    /// How many bytes of the first entry of `shared` have been sent.
    shared_sent: usize,
    /// Total size of the content in `shared`, including the part counted by `shared_sent`.
    shared_bytes: usize,
}

#[derive(Debug)]
struct SharedContent {
    /// Where in `Output::bytes` the content belongs.
    offset: usize,
    message: Arc<Message>,
    version: Version,
}

impl SharedContent {
    #[inline]
    fn bytes(&self) -> &[u8] {
        self.message.content(self.version)
    }
}

/// The outcome of flushing output to a socket.
#[derive(Debug, PartialEq, Eq)]
pub enum WriteStatus {
    Complete,
    /// The socket is full and output remains.
    Blocked,
}

impl Output {
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.bytes.len() - self.sent + self.shared_bytes - self.shared_sent
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending_bytes() == 0
    }

    /// Whether the connection accepts more messages.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.pending_bytes() < MAX_PENDING_BYTES
    }

    /// Whether the buffer is small enough to be kept in a pool.
    #[inline]
    pub fn is_reusable(&self) -> bool {
        self.bytes.capacity() <= MAX_POOLED_BYTES
    }

    /// Queues a packet, unless it is larger than `limit` bytes.
    #[inline]
    pub fn push_packet(&mut self, version: Version, packet: &Packet<'_>, limit: usize) {
        let _ = encode_within(version, packet, limit, &mut self.bytes);
    }

    /// Queues a PUBLISH. `head` is the packet without its payload.
    #[inline]
    pub fn push_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        if head.content_bytes() < LARGE_CONTENT_BYTES {
            head.write(&mut self.bytes);
            self.bytes.extend_from_slice(message.payload);
            return;
        }
        head.write_until_content(&mut self.bytes);
        let content = SharedContent {
            offset: self.bytes.len(),
            message: message.to_shared(),
            version: head.version,
        };
        debug_assert_eq!(content.bytes().len(), head.content_bytes());
        self.shared_bytes += content.bytes().len();
        self.shared.push_back(content);
    }

    /// Writes until the output is empty or the socket is full.
    pub fn write_to(&mut self, socket: &mut impl Write) -> io::Result<WriteStatus> {
        while !self.is_empty() {
            let sent = match self.write_once(socket) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.compact();
                    return Ok(WriteStatus::Blocked);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let is_short = sent < self.pending_bytes();
            self.advance(sent);
            if is_short && self.shared.is_empty() {
                // A short write means that the socket is full; it will signal when it is writable
                // again. While shared content remains, the write may instead have been limited by
                // `MAX_SLICES`, so the loop continues.
                self.compact();
                return Ok(WriteStatus::Blocked);
            }
        }
        self.clear();
        Ok(WriteStatus::Complete)
    }

    fn write_once(&self, socket: &mut impl Write) -> io::Result<usize> {
        if self.shared.is_empty() {
            return socket.write(&self.bytes[self.sent..]);
        }
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let count = self.gather(&mut slices, usize::MAX);
        socket.write_vectored(&slices[..count])
    }

    /// Performs one vectored write of `prefix`, such as a WebSocket frame header, followed by at
    /// most `limit` bytes of output. The caller must then call `advance`.
    pub(crate) fn write_with_prefix(
        &self,
        prefix: &[u8],
        limit: usize,
        writer: &mut impl Write,
    ) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        slices[0] = IoSlice::new(prefix);
        let count = self.gather(&mut slices[1..], limit);
        match prefix {
            [] => writer.write_vectored(&slices[1..=count]),
            _ => writer.write_vectored(&slices[..=count]),
        }
    }

    /// Fills `slices` with up to `limit` unsent bytes, in order, and returns the number of slices
    /// used.
    fn gather<'a>(&'a self, slices: &mut [IoSlice<'a>], limit: usize) -> usize {
        let mut count = 0;
        let mut remaining = limit;
        let mut push_slice = |chunk: &'a [u8]| {
            let chunk = &chunk[..chunk.len().min(remaining)];
            remaining -= chunk.len();
            if !chunk.is_empty() {
                slices[count] = IoSlice::new(chunk);
                count += 1;
            }
        };
        let mut start = self.sent;
        let mut skip = self.shared_sent;
        // Each entry takes two slices: the buffered bytes before it, and its content. Two slices
        // are reserved for the caller's prefix and the bytes after the last entry.
        for content in self.shared.iter().take(MAX_SLICES / 2 - 1) {
            push_slice(&self.bytes[start..content.offset]);
            push_slice(&content.bytes()[skip..]);
            start = content.offset;
            skip = 0;
        }
        // The bytes after the last entry may follow only if every entry has been included.
        if self.shared.len() < MAX_SLICES / 2 {
            push_slice(&self.bytes[start..]);
        }
        count
    }

    /// Marks the next `sent` bytes as sent, releasing the content that is complete.
    #[inline]
    pub(crate) fn advance(&mut self, mut sent: usize) {
        while let Some(content) = self.shared.front() {
            let buffer_bytes = (content.offset - self.sent).min(sent);
            self.sent += buffer_bytes;
            sent -= buffer_bytes;
            if self.sent < content.offset {
                return;
            }
            let remaining = content.bytes().len() - self.shared_sent;
            if sent < remaining {
                self.shared_sent += sent;
                return;
            }
            sent -= remaining;
            self.shared_bytes -= content.bytes().len();
            self.shared_sent = 0;
            self.shared.pop_front();
        }
        self.sent += sent;
    }

    /// Drops the sent prefix of the buffer once it is large. Otherwise the buffer would grow
    /// without bound for a client that always lags slightly.
    #[inline]
    pub(crate) fn compact(&mut self) {
        if self.sent < MAX_POOLED_BYTES || self.sent < self.bytes.len() / 2 {
            return;
        }
        self.bytes.drain(..self.sent);
        for content in &mut self.shared {
            content.offset -= self.sent;
        }
        self.sent = 0;
    }

    /// Resets the buffer for reuse. All shared content must have been sent.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.sent = 0;
    }
}

#[cfg(test)]
#[path = "output_tests.rs"]
mod tests;
