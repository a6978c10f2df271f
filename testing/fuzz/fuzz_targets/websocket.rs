//! Fuzzes the protocol layers below MQTT: PROXY protocol headers, the WebSocket upgrade and
//! WebSocket frames. Parsing must never panic, and its result must not depend on how the input is
//! split into reads.
#![no_main]

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use quorate_listener::proxy_protocol;
use quorate_listener::websocket::frame::{FrameError, Role};
use quorate_listener::websocket::handshake::{self, Handshake};
use quorate_listener::websocket::reader::{Event, Reader};

const PATH: &str = "/mqtt";
const MAX_MESSAGE_BYTES: u64 = 512;
/// A valid start of an upgrade request, which the fuzzer would take too long to discover.
const REQUEST_PREFIX: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\n\
    Connection: upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const PROXY_V1_PREFIX: &[u8] = b"PROXY TCP4 ";
const PROXY_V2_PREFIX: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21";

#[derive(Arbitrary, Debug)]
struct ChunkedInput {
    chunk_sizes: Vec<u8>,
    bytes: Vec<u8>,
}

/// An owned reader event. Consecutive data is merged, so that chunking does not affect it.
#[derive(Debug, PartialEq, Eq)]
enum FrameEvent {
    Data(Vec<u8>),
    Ping(Vec<u8>),
    Pong,
    Close(Option<u16>),
    Failed(FrameError),
}

fuzz_target!(|chunked: ChunkedInput| {
    let ChunkedInput { chunk_sizes, bytes } = chunked;
    for input in [bytes.clone(), [REQUEST_PREFIX, bytes.as_slice()].concat()] {
        check_upgrade(&input, &chunk_sizes);
    }
    for prefix in [b"".as_slice(), PROXY_V1_PREFIX, PROXY_V2_PREFIX] {
        check_proxy_header(&[prefix, &bytes].concat(), &chunk_sizes);
    }
    for role in [Role::Server, Role::Client] {
        assert_eq!(
            read_frames(role, &bytes, &chunk_sizes),
            read_frames(role, &bytes, &[])
        );
    }
});

fn check_upgrade(input: &[u8], chunk_sizes: &[u8]) {
    let full_result = handshake::accept(input, PATH, &[]);
    if let Handshake::Accepted { consumed, .. } = full_result {
        assert!(consumed <= input.len());
    }
    for end in chunk_ends(input.len(), chunk_sizes) {
        let partial_result = handshake::accept(&input[..end], PATH, &[]);
        assert!(partial_result == Handshake::NeedMore || partial_result == full_result);
    }
}

fn check_proxy_header(input: &[u8], chunk_sizes: &[u8]) {
    let full_result = proxy_protocol::read(input);
    if let Ok(Some(header)) = &full_result {
        assert!(header.consumed <= input.len());
    }
    for end in chunk_ends(input.len(), chunk_sizes) {
        let partial_result = proxy_protocol::read(&input[..end]);
        assert!(partial_result == Ok(None) || partial_result == full_result);
    }
}

/// The end offset of each chunk, clamped to `length`.
fn chunk_ends(length: usize, chunk_sizes: &[u8]) -> impl Iterator<Item = usize> {
    chunk_sizes.iter().scan(0, move |end, size| {
        *end = length.min(*end + usize::from(*size));
        Some(*end)
    })
}

fn read_frames(role: Role, bytes: &[u8], chunk_sizes: &[u8]) -> Vec<FrameEvent> {
    let mut bytes = bytes.to_vec();
    let mut reader = Reader::new(role, MAX_MESSAGE_BYTES);
    let mut events = Vec::new();
    let mut start = 0;
    let length = bytes.len();
    for end in chunk_ends(length, chunk_sizes).chain([length]) {
        if let Err(error) = read_chunk(&mut reader, &mut bytes[start..end], &mut events) {
            events.push(FrameEvent::Failed(error));
            break;
        }
        start = end;
    }
    events
}

fn read_chunk(
    reader: &mut Reader,
    mut input: &mut [u8],
    events: &mut Vec<FrameEvent>,
) -> Result<(), FrameError> {
    loop {
        let (consumed, event) = reader.read(input)?;
        match event {
            Event::Data(data) => match events.last_mut() {
                Some(FrameEvent::Data(buffered)) => buffered.extend_from_slice(data),
                _ => events.push(FrameEvent::Data(data.to_vec())),
            },
            Event::Ping(payload) => events.push(FrameEvent::Ping(payload.to_vec())),
            Event::Pong => events.push(FrameEvent::Pong),
            Event::Close(code) => events.push(FrameEvent::Close(code.map(|code| code.number()))),
            Event::NeedMore => {
                assert_eq!(consumed, input.len());
                return Ok(());
            }
        }
        input = &mut input[consumed..];
    }
}
