//! The bytes between a client and a broker.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

const VERSION: Version = Version::V5;
const LARGEST_PACKET: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Wire {
    stream: UnixStream,
    input: Vec<u8>,
    /// What the broker has not taken yet.
    output: Vec<u8>,
}

/// A packet as it came.
#[derive(Debug)]
pub(super) struct Arrived {
    first: u8,
    body: Vec<u8>,
}

impl Arrived {
    pub(super) fn packet(&self) -> Packet<'_> {
        let frame = Frame {
            first: self.first,
            body: &self.body,
        };
        decode(VERSION, frame).unwrap_or_else(|error| panic!("a broker sent {self:?}: {error}"))
    }
}

impl Wire {
    pub(super) fn new(stream: UnixStream) -> Self {
        let prepared = stream.set_nonblocking(true);
        prepared.unwrap_or_else(|error| panic!("a socket that cannot be used: {error}"));
        Self {
            stream,
            input: Vec::new(),
            output: Vec::new(),
        }
    }

    pub(super) fn send(&mut self, packet: &Packet<'_>) {
        encode(VERSION, packet, &mut self.output);
        self.flush();
    }

    /// Who does not listen any more is noticed when it is read.
    fn flush(&mut self) {
        while !self.output.is_empty()
            && let Ok(written @ 1..) = self.stream.write(&self.output)
        {
            self.output.drain(..written);
        }
    }

    /// Reads all that has come; says whether there may come more.
    pub(super) fn read(&mut self) -> bool {
        self.flush();
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return false,
                Ok(count) => self.input.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(_) => return false,
            }
        }
    }

    /// The next packet of those that were read.
    pub(super) fn take(&mut self) -> Option<Arrived> {
        let parted = split(&self.input, LARGEST_PACKET);
        let parted = parted.unwrap_or_else(|error| panic!("a broker sent no packet: {error}"));
        let Split::Whole { frame, bytes } = parted else {
            return None;
        };
        let arrived = Arrived {
            first: frame.first,
            body: frame.body.to_vec(),
        };
        self.input.drain(..bytes);
        Some(arrived)
    }
}
