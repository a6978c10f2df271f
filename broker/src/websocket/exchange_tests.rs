//! Runs the WebSocket client and server against each other in memory: handshake, data, ping and
//! close.

use super::close_code::CloseCode;
use super::frame::{Opcode, Role};
use super::handshake::{self, Handshake};
use super::mask::Mask;
use super::reader::{Event, Reader};
use super::{client, writer};

/// The client's `Sec-WebSocket-Key`, before base64 encoding.
const NONCE: [u8; 16] = [7; 16];
const MASK_KEY: [u8; 4] = [1, 2, 3, 4];

#[test]
fn client_and_server_interoperate() {
    // The arguments are the host and the path. The space exercises percent-encoding.
    let mut to_server = client::request("broker", "/m qtt", NONCE).unwrap();
    push_masked_frame(&mut to_server, Opcode::Binary, b"CONNECT");
    push_masked_frame(&mut to_server, Opcode::Ping, b"?");
    push_masked_frame(&mut to_server, Opcode::Close, &normal_close_payload());

    let Handshake::Accepted {
        consumed, response, ..
    } = handshake::accept(&to_server, "/m qtt")
    else {
        panic!("handshake was not accepted");
    };
    let mut to_client = response;
    let data = serve(&mut to_server[consumed..], &mut to_client);
    assert_eq!(data, b"CONNECT");

    let consumed = client::check_response(&to_client, NONCE).unwrap().unwrap();
    // 100 is the maximum message size in bytes.
    let mut reader = Reader::new(Role::Client, 100);
    let frames = &mut to_client[consumed..];
    let (pong_len, event) = reader.read(frames).unwrap();
    assert_eq!(event, Event::Pong);
    let (close_len, event) = reader.read(&mut frames[pong_len..]).unwrap();
    assert_eq!(event, Event::Close(Some(CloseCode::NORMAL)));
    assert_eq!(pong_len + close_len, frames.len());
}

fn normal_close_payload() -> Vec<u8> {
    writer::close_payload(Some(CloseCode::NORMAL), "done")
}

fn push_masked_frame(out: &mut Vec<u8>, opcode: Opcode, payload: &[u8]) {
    out.extend_from_slice(writer::client_header(opcode, payload.len(), MASK_KEY).as_slice());
    let payload_start = out.len();
    out.extend_from_slice(payload);
    Mask::new(MASK_KEY).apply(&mut out[payload_start..]);
}

/// A minimal server loop: answers ping and close frames, and returns the data received.
fn serve(mut input: &mut [u8], out: &mut Vec<u8>) -> Vec<u8> {
    let mut reader = Reader::new(Role::Server, 100);
    let mut data = Vec::new();
    loop {
        let (consumed, event) = reader.read(input).unwrap();
        match event {
            Event::Data(bytes) => data.extend_from_slice(bytes),
            Event::Ping(payload) => writer::write_pong(payload, out),
            Event::Pong => {}
            Event::Close(code) => writer::write_close(code, "", out),
            Event::NeedMore => return data,
        }
        input = &mut input[consumed..];
    }
}
