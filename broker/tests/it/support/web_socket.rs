//! A WebSocket test client over any stream. Tests either send and receive single frames or use it
//! as a byte stream through `Read` and `Write`.

use std::io::{self, Read, Write};

use quorate_listener::websocket::close_code::CloseCode;
use quorate_listener::websocket::frame::{Header, Opcode, Role};
use quorate_listener::websocket::mask::Mask;
use tungstenite::ClientRequestBuilder;

const MASK_KEY: [u8; 4] = [0x17, 0x2a, 0x99, 0xf0];

pub(crate) struct WebSocket<S> {
    pub(crate) stream: S,
    /// Bytes that have been read but not yet decoded.
    input: Vec<u8>,
    /// The part of the current frame's payload that `read` has not yet returned.
    payload: Vec<u8>,
    /// `write` splits messages into frames with at most this many payload bytes.
    pub(crate) max_frame_bytes: usize,
}

impl<S: Read + Write> WebSocket<S> {
    pub(crate) fn open(mut stream: S, path: &str) -> Self {
        let uri = format!("ws://broker{path}").parse().unwrap();
        let request = ClientRequestBuilder::new(uri).with_sub_protocol("mqtt");
        // The broker sends no frame before the client does, so tungstenite reads only the response.
        tungstenite::client(request, &mut stream).unwrap();
        Self {
            stream,
            input: Vec::new(),
            payload: Vec::new(),
            max_frame_bytes: usize::MAX,
        }
    }

    /// Sends one masked frame.
    pub(crate) fn send(&mut self, fin: bool, opcode: Opcode, payload: &[u8]) {
        self.try_send(fin, opcode, payload).unwrap();
    }

    fn try_send(&mut self, fin: bool, opcode: Opcode, payload: &[u8]) -> io::Result<()> {
        let header = Header {
            fin,
            opcode,
            payload_bytes: payload.len() as u64,
            key: Some(MASK_KEY),
        };
        let mut frame = header.encode().as_slice().to_vec();
        let payload_start = frame.len();
        frame.extend_from_slice(payload);
        Mask::new(MASK_KEY).apply(&mut frame[payload_start..]);
        self.stream.write_all(&frame)
    }

    /// Returns the next frame, or `None` at the end of the stream.
    pub(crate) fn receive(&mut self) -> Option<(Opcode, Vec<u8>)> {
        loop {
            if let Some((header, payload_start)) =
                Header::decode(Role::Client, &self.input).unwrap()
            {
                let end = payload_start + header.payload_bytes as usize;
                if self.input.len() >= end {
                    let payload = self.input[payload_start..end].to_vec();
                    self.input.drain(..end);
                    return Some((header.opcode, payload));
                }
            }
            match self.fill_input() {
                Ok(0) => return None,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("failed to read a frame: {error}"),
            }
        }
    }

    /// Expects a close frame with `code`, followed by the end of the stream.
    pub(crate) fn expect_close(&mut self, code: CloseCode) {
        let (opcode, payload) = self.receive().expect("expected a close frame");
        assert_eq!(opcode, Opcode::Close);
        assert_eq!(payload[..2], code.number().to_be_bytes());
        assert_eq!(self.receive(), None);
    }

    fn fill_input(&mut self) -> io::Result<usize> {
        let mut bytes = [0; 16 * 1024];
        let len = self.stream.read(&mut bytes)?;
        self.input.extend_from_slice(&bytes[..len]);
        Ok(len)
    }
}

/// Yields the payloads of binary frames. A close frame counts as end of stream.
impl<S: Read + Write> Read for WebSocket<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.payload.is_empty() {
            match self.receive() {
                Some((Opcode::Binary, payload)) => self.payload = payload,
                Some((Opcode::Close, _)) | None => return Ok(0),
                Some(other) => panic!("unexpected frame: {other:?}"),
            }
        }
        let count = buffer.len().min(self.payload.len());
        buffer[..count].copy_from_slice(&self.payload[..count]);
        self.payload.drain(..count);
        Ok(count)
    }
}

/// Sends each write as one binary message, fragmented as `max_frame_bytes` requires.
impl<S: Read + Write> Write for WebSocket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut opcode = Opcode::Binary;
        let mut frames = bytes.chunks(self.max_frame_bytes).peekable();
        while let Some(frame) = frames.next() {
            self.try_send(frames.peek().is_none(), opcode, frame)?;
            opcode = Opcode::Continuation;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
