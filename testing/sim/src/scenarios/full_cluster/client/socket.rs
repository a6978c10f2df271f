//! Non-blocking MQTT packet I/O between a client and a broker in the full-cluster simulation.
//! Panics if the broker sends malformed data.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

const VERSION: Version = Version::V5;
const MAX_PACKET_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct PacketSocket {
    stream: UnixStream,
    read_buffer: Vec<u8>,
    /// Encoded packets that the socket has not accepted yet.
    write_buffer: Vec<u8>,
}

/// A received packet that has not been decoded yet.
#[derive(Debug)]
pub(super) struct RawPacket {
    first_byte: u8,
    body: Vec<u8>,
}

impl RawPacket {
    pub(super) fn decode(&self) -> Packet<'_> {
        let frame = Frame {
            first_byte: self.first_byte,
            body: &self.body,
        };
        decode(VERSION, frame).unwrap_or_else(|error| panic!("cannot decode {self:?}: {error}"))
    }
}

impl PacketSocket {
    pub(super) fn new(stream: UnixStream) -> Self {
        let result = stream.set_nonblocking(true);
        result.unwrap_or_else(|error| panic!("cannot make the socket non-blocking: {error}"));
        Self {
            stream,
            read_buffer: Vec::new(),
            write_buffer: Vec::new(),
        }
    }

    pub(super) fn send(&mut self, packet: &Packet<'_>) {
        encode(VERSION, packet, &mut self.write_buffer);
        self.flush();
    }

    /// Writes as much as the socket accepts. Errors are ignored: `read` detects a closed
    /// connection.
    fn flush(&mut self) {
        while !self.write_buffer.is_empty()
            && let Ok(written @ 1..) = self.stream.write(&self.write_buffer)
        {
            self.write_buffer.drain(..written);
        }
    }

    /// Buffers all available input. Returns whether the connection is still open.
    pub(super) fn read(&mut self) -> bool {
        self.flush();
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return false,
                Ok(count) => self.read_buffer.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(_) => return false,
            }
        }
    }

    /// Removes the next complete packet from the read buffer.
    pub(super) fn next_packet(&mut self) -> Option<RawPacket> {
        let framed = split(&self.read_buffer, MAX_PACKET_BYTES);
        let framed =
            framed.unwrap_or_else(|error| panic!("broker sent a malformed frame: {error}"));
        let Split::Complete { frame, len } = framed else {
            return None;
        };
        let raw_packet = RawPacket {
            first_byte: frame.first_byte,
            body: frame.body.to_vec(),
        };
        self.read_buffer.drain(..len);
        Some(raw_packet)
    }
}
