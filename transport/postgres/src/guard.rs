//! Bounds what a server can make `tokio_postgres` do.
//!
//! That library buffers a message of any size, collects any number of rows and notices, and looks up
//! an unknown type by queries whose own results can have unknown types. A [`Guard`] therefore passes
//! on only whole messages that it has checked.
//!
//! A device can make an honest server send large notices and errors, which quote its payload. Those
//! are dropped or shortened. Any other excess ends the connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::types::Type;
use tokio_util::codec::{Decoder, FramedRead};

/// The limit of one message, and of a response apart from its [`Allowance`]. The description of a
/// table with the most columns and the longest names takes about half.
const MAX_BYTES: usize = 1 << 20;
/// Exceeds the memory that the library needs for a row of `MAX_COLUMNS`, apart from its bytes.
const MESSAGE_OVERHEAD: usize = 512;
const MAX_COLUMNS: u16 = 16;
const MAX_ERROR_FIELD_BYTES: usize = 4 << 10;

/// A tag, and a length that counts itself.
const HEADER_BYTES: usize = 5;
const LENGTH_BYTES: usize = 4;

const ERROR: u8 = b'E';
const NOTICE: u8 = b'N';
const NOTIFICATION: u8 = b'A';
const PARAMETER_STATUS: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
const ROW_DESCRIPTION: u8 = b'T';

/// By how many bytes each response on a connection may exceed `MAX_BYTES`.
#[derive(Clone, Default)]
pub(crate) struct Allowance(Arc<AtomicUsize>);

/// Wraps the decrypted stream. Writes pass through.
pub(crate) struct Guard<S> {
    messages: FramedRead<S, Filter>,
    /// Checked, but not yet read by the library.
    unread: Bytes,
}

struct Filter {
    allowance: Allowance,
    /// The cost of the current response. That ends with ReadyForQuery, which the library accepts
    /// only once for each statement.
    used: usize,
    incomplete: Option<Message>,
    violation: Option<Violation>,
}

struct Message {
    tag: u8,
    /// What is kept of the body.
    body: Vec<u8>,
    /// The bytes of the body that have yet to arrive.
    missing: usize,
    /// The size so far of an error's current field.
    field_bytes: usize,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Violation {
    #[error("the server's message is malformed")]
    Malformed,
    #[error("the server's message is too large")]
    LargeMessage,
    #[error("the server's response is too large")]
    LargeResponse,
    #[error("the server's result has too many columns")]
    ManyColumns,
    #[error("the server's result has a type that is not built in")]
    UnknownType,
}

impl Allowance {
    pub(crate) fn set(&self, rows: usize, bytes: usize) {
        let total = rows * MESSAGE_OVERHEAD + bytes;
        self.0.store(total, Ordering::Relaxed);
    }

    fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl<S> Guard<S> {
    pub(crate) fn new(stream: S, allowance: Allowance) -> Self {
        let filter = Filter {
            allowance,
            used: 0,
            incomplete: None,
            violation: None,
        };
        Self {
            messages: FramedRead::new(stream, filter),
            unread: Bytes::new(),
        }
    }

    pub(crate) fn stream(&self) -> &S {
        self.messages.get_ref()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let Some(messages) = ready!(self.messages.poll_next_unpin(context)) else {
                return Poll::Ready(Ok(()));
            };
            self.unread = messages?;
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(self.messages.get_mut()).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.messages.get_mut()).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.messages.get_mut()).poll_shutdown(context)
    }
}

impl Decoder for Filter {
    /// One or more whole messages.
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if let Some(violation) = self.violation {
            return Err(io::Error::new(io::ErrorKind::InvalidData, violation));
        }
        let mut output = BytesMut::new();
        if let Err(violation) = self.filter(input, &mut output) {
            // Of an I/O error, the request would learn only that the connection is closed. The
            // code is `protocol_violation`.
            let fields = format!("SFATAL\0C08P01\0MQuorate has disconnected: {violation}\0\0");
            write_message(ERROR, fields.as_bytes(), &mut output);
            self.violation = Some(violation);
        }
        if output.is_empty() {
            return Ok(None);
        }
        Ok(Some(output.freeze()))
    }
}

impl Filter {
    /// Leaves at most a part of a header in `input`.
    fn filter(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Result<(), Violation> {
        loop {
            let mut message = match self.incomplete.take() {
                Some(message) => message,
                None if input.len() < HEADER_BYTES => return Ok(()),
                None => Message::start(input.get_u8(), input.get_u32())?,
            };
            let count = message.missing.min(input.len());
            message.append(&input[..count])?;
            input.advance(count);
            if message.missing > 0 {
                self.incomplete = Some(message);
                return Ok(());
            }
            if !is_dropped(message.tag) {
                self.admit(&message)?;
                write_message(message.tag, &message.body, output);
            }
        }
    }

    fn admit(&mut self, message: &Message) -> Result<(), Violation> {
        self.used += MESSAGE_OVERHEAD + message.body.len();
        if self.used > MAX_BYTES + self.allowance.get() {
            return Err(Violation::LargeResponse);
        }
        match message.tag {
            ROW_DESCRIPTION => check_columns(&message.body)?,
            READY_FOR_QUERY => self.used = 0,
            _ => {}
        }
        Ok(())
    }
}

impl Message {
    fn start(tag: u8, length: u32) -> Result<Self, Violation> {
        let missing = (length as usize).checked_sub(LENGTH_BYTES);
        let missing = missing.ok_or(Violation::Malformed)?;
        let is_kept_whole = tag != ERROR && !is_dropped(tag);
        if is_kept_whole && missing > MAX_BYTES {
            return Err(Violation::LargeMessage);
        }
        Ok(Self {
            tag,
            body: Vec::new(),
            missing,
            field_bytes: 0,
        })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Violation> {
        self.missing -= bytes.len();
        if self.tag == ERROR {
            self.append_shortened(bytes);
        } else if !is_dropped(self.tag) {
            self.body.extend_from_slice(bytes);
        }
        if self.body.len() > MAX_BYTES {
            return Err(Violation::LargeMessage);
        }
        Ok(())
    }

    /// Each field of an error ends with a zero. The library tolerates a character that is cut.
    fn append_shortened(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if byte == 0 {
                self.body.push(byte);
                self.field_bytes = 0;
            } else if self.field_bytes < MAX_ERROR_FIELD_BYTES {
                self.body.push(byte);
                self.field_bytes += 1;
            }
        }
    }
}

/// Quorate never reads these messages, and `tokio_postgres` would collect some without a bound.
const fn is_dropped(tag: u8) -> bool {
    matches!(tag, NOTICE | NOTIFICATION | PARAMETER_STATUS)
}

fn check_columns(description: &[u8]) -> Result<(), Violation> {
    let (count, mut rest) = description
        .split_first_chunk()
        .ok_or(Violation::Malformed)?;
    let count = u16::from_be_bytes(*count);
    if count > MAX_COLUMNS {
        return Err(Violation::ManyColumns);
    }
    for _ in 0..count {
        let name_end = rest.iter().position(|byte| *byte == 0);
        let name_end = name_end.ok_or(Violation::Malformed)?;
        // After the name: the table (4 bytes), the column (2), the type (4), and 8 further bytes.
        let split = rest[name_end + 1..].split_at_checked(18);
        let (numbers, following) = split.ok_or(Violation::Malformed)?;
        let mut oid = &numbers[6..];
        if Type::from_oid(oid.get_u32()).is_none() {
            return Err(Violation::UnknownType);
        }
        rest = following;
    }
    Ok(())
}

fn write_message(tag: u8, body: &[u8], output: &mut BytesMut) {
    output.put_u8(tag);
    output.put_u32((LENGTH_BYTES + body.len()) as u32);
    output.put_slice(body);
}
