//! Tests of the WebSocket frame reader: fragmentation, size limits, close frames and arbitrary
//! chunking of the input.

use proptest::prelude::*;

use self::OwnedEvent::Failed;
use super::*;
use crate::websocket::writer;

const MASK_KEY: [u8; 4] = [0xa5, 0x5a, 0x00, 0xff];
const MAX_MESSAGE_BYTES: u64 = 1_000;

/// Frames as (FIN bit, opcode, payload).
type Frames<'a> = &'a [(bool, Opcode, &'a [u8])];

/// An event or error that does not borrow the input. Adjacent data is merged, because its
/// boundaries depend on how the input was chunked.
#[derive(Debug, Clone, PartialEq, Eq)]
enum OwnedEvent {
    Data(Vec<u8>),
    Ping(Vec<u8>),
    Pong,
    Close(Option<u16>),
    Failed(FrameError),
}

fn record_event(events: &mut Vec<OwnedEvent>, event: &Event<'_>) {
    match event {
        Event::Data(data) => match events.last_mut() {
            Some(OwnedEvent::Data(previous)) => previous.extend_from_slice(data),
            _ => events.push(OwnedEvent::Data(data.to_vec())),
        },
        Event::Ping(payload) => events.push(OwnedEvent::Ping(payload.to_vec())),
        Event::Pong => events.push(OwnedEvent::Pong),
        Event::Close(code) => events.push(OwnedEvent::Close(code.map(CloseCode::number))),
        Event::NeedMore => {}
    }
}

/// Reads one chunk of input to its end. Returns false on error.
fn read_chunk(reader: &mut Reader, mut input: &mut [u8], events: &mut Vec<OwnedEvent>) -> bool {
    loop {
        let input_len = input.len();
        match reader.read(input) {
            Ok((consumed, event)) => {
                let needs_more = event == Event::NeedMore;
                assert!(consumed <= input_len);
                assert!(
                    !needs_more || consumed == input_len,
                    "NeedMore must consume all input"
                );
                assert_ne!(event, Event::Data(b""));
                record_event(events, &event);
                if needs_more {
                    return true;
                }
                input = &mut input[consumed..];
            }
            Err(error) => {
                events.push(Failed(error));
                return false;
            }
        }
    }
}

/// Reads `stream` in chunks of the given sizes, then whatever remains. `role` is the end of the
/// connection that reads.
fn read_in_chunks(role: Role, stream: &[u8], chunk_sizes: &[usize]) -> Vec<OwnedEvent> {
    let mut stream = stream.to_vec();
    let mut reader = Reader::new(role, MAX_MESSAGE_BYTES);
    let mut events = Vec::new();
    let mut rest = stream.as_mut_slice();
    for chunk_size in chunk_sizes {
        let (chunk, tail) = rest.split_at_mut((*chunk_size).min(rest.len()));
        if !read_chunk(&mut reader, chunk, &mut events) {
            return events;
        }
        rest = tail;
    }
    read_chunk(&mut reader, rest, &mut events);
    // The reader's memory stays bounded regardless of the stream's length.
    assert!(reader.control_payload.capacity() <= 2 * MAX_CONTROL_BYTES);
    events
}

fn read_at_once(role: Role, stream: &[u8]) -> Vec<OwnedEvent> {
    read_in_chunks(role, stream, &[])
}

fn frame(fin: bool, opcode: Opcode, payload: &[u8], key: Option<[u8; 4]>) -> Vec<u8> {
    let header = Header {
        fin,
        opcode,
        payload_bytes: payload.len() as u64,
        key,
    };
    let mut payload = payload.to_vec();
    if let Some(key) = key {
        Mask::new(key).apply(&mut payload);
    }
    [header.encode().as_slice(), &payload].concat()
}

/// Encodes masked frames, as a client sends them.
fn client_frames(frames: Frames<'_>) -> Vec<u8> {
    frames
        .iter()
        .flat_map(|(fin, opcode, payload)| frame(*fin, *opcode, payload, Some(MASK_KEY)))
        .collect()
}

fn read_frames(frames: Frames<'_>) -> Vec<OwnedEvent> {
    read_at_once(Role::Server, &client_frames(frames))
}

fn read_bytewise(stream: &[u8]) -> Vec<OwnedEvent> {
    read_in_chunks(Role::Server, stream, &vec![1; stream.len()])
}

fn data(payload: &[u8]) -> OwnedEvent {
    OwnedEvent::Data(payload.to_vec())
}

#[test]
fn yields_data_and_interleaved_control_frames() {
    use Opcode::*;
    let long = [7; 300];
    let input = client_frames(&[
        (true, Binary, b"one"),
        (true, Binary, b""),
        (false, Binary, b"two"),
        (true, Ping, b"are you there"),
        (false, Continuation, b""),
        (true, Pong, b"ignored"),
        (true, Continuation, b"three"),
        (true, Ping, b""),
        (true, Binary, &long),
        (true, Close, b"\x03\xe8bye"),
    ]);
    let expected = [
        data(b"onetwo"),
        OwnedEvent::Ping(b"are you there".to_vec()),
        OwnedEvent::Pong,
        data(b"three"),
        OwnedEvent::Ping(Vec::new()),
        data(&long),
        OwnedEvent::Close(Some(1000)),
    ];
    assert_eq!(read_at_once(Role::Server, &input), expected);
    assert_eq!(read_bytewise(&input), expected);
}

#[test]
fn data_is_unmasked_in_place_at_end_of_consumed_input() {
    let mut input = client_frames(&[
        (true, Opcode::Binary, b"packet"),
        (true, Opcode::Binary, b"next"),
    ]);
    let mut reader = Reader::new(Role::Server, MAX_MESSAGE_BYTES);
    // The first frame has a 6-byte header, including the masking key, and 6 bytes of payload.
    let (consumed, event) = reader.read(&mut input).unwrap();
    assert_eq!((consumed, event), (12, Event::Data(b"packet")));
    assert_eq!(&input[6..12], b"packet");
}

#[test]
fn client_reads_server_frames() {
    let mut input = Vec::new();
    for payload in [b"first".as_slice(), b"second"] {
        let header = writer::server_header(Opcode::Binary, payload.len());
        input.extend_from_slice(header.as_slice());
        input.extend_from_slice(payload);
    }
    writer::write_pong(b"abc", &mut input);
    writer::write_close(Some(CloseCode::POLICY_VIOLATION), "because", &mut input);
    let expected = [
        data(b"firstsecond"),
        OwnedEvent::Pong,
        OwnedEvent::Close(Some(1008)),
    ];
    assert_eq!(read_at_once(Role::Client, &input), expected);
}

#[test]
fn out_of_sequence_fragments_are_rejected() {
    use FrameError as E;
    use Opcode::*;
    let cases: [(Frames<'_>, FrameError); 4] = [
        (&[(true, Continuation, b"x")], E::UnexpectedContinuation),
        (
            &[(true, Binary, b"x"), (true, Continuation, b"x")],
            E::UnexpectedContinuation,
        ),
        (
            &[(false, Binary, b"x"), (true, Binary, b"x")],
            E::MessageNotFinished,
        ),
        (
            &[
                (false, Binary, b"x"),
                (false, Continuation, b""),
                (false, Binary, b""),
            ],
            E::MessageNotFinished,
        ),
    ];
    for (frames, error) in cases {
        assert_eq!(read_frames(frames).last(), Some(&Failed(error)));
    }
    let events = read_frames(&[
        (false, Binary, b""),
        (true, Continuation, b""),
        (true, Continuation, b""),
    ]);
    assert_eq!(events, [Failed(E::UnexpectedContinuation)]);
}

#[test]
fn size_limit_applies_across_fragments() {
    use Opcode::*;
    let half = [1; 500];
    let over_half = [1; 501];
    let events = read_frames(&[
        (false, Binary, &half),
        (true, Ping, b"not a part of it"),
        (true, Continuation, &half),
        // The count restarts with the next message.
        (true, Binary, &half),
    ]);
    assert!(!matches!(events.last(), Some(Failed(_))), "{events:?}");

    let too_big = |bytes| {
        Failed(FrameError::MessageTooBig {
            bytes,
            limit: MAX_MESSAGE_BYTES,
        })
    };
    let events = read_frames(&[(false, Binary, &half), (true, Continuation, &over_half)]);
    assert_eq!(events, [data(&half), too_big(1_001)]);

    // All fragments count, not just the last two.
    let events = read_frames(&[
        (false, Binary, &half),
        (false, Continuation, b"x"),
        (true, Continuation, &half),
    ]);
    assert_eq!(events.last(), Some(&too_big(1_001)));

    // A huge length is rejected from the header alone, without overflow.
    let huge_header = [
        client_frames(&[(false, Binary, &half)]),
        b"\x80\xff\x7f\xff\xff\xff\xff\xff\xff\xff\x00\x00\x00\x00".to_vec(),
    ]
    .concat();
    let events = read_at_once(Role::Server, &huge_header);
    assert_eq!(events, [data(&half), too_big(i64::MAX as u64 + 500)]);
}

#[test]
fn message_size_saturates_without_a_limit() {
    let mut reader = Reader::new(Role::Server, u64::MAX);
    // Pretend that earlier fragments of the message add up to almost `u64::MAX` bytes.
    reader.message_bytes = Some(u64::MAX - 1);
    let mut input = client_frames(&[(false, Opcode::Continuation, b"abc")]);
    assert_eq!(reader.read(&mut input), Ok((9, Event::Data(b"abc"))));
}

#[test]
fn close_payload_is_parsed_and_validated() {
    // A close payload is empty, or a two-byte code (`03 e8` is 1000) and an optional UTF-8 reason.
    let cases: [(&[u8], OwnedEvent); 9] = [
        (b"", OwnedEvent::Close(None)),
        (b"\x03\xe8", OwnedEvent::Close(Some(1000))),
        (b"\x03\xe9\xc3\xa9", OwnedEvent::Close(Some(1001))),
        (b"\x0f\xa0", OwnedEvent::Close(Some(4000))),
        (b"\x03", Failed(FrameError::TruncatedCloseCode)),
        (b"\x03\xed", Failed(FrameError::CloseCode(1005))),
        (b"\x00\x00", Failed(FrameError::CloseCode(0))),
        (b"\x03\xe8\xc3", Failed(FrameError::CloseReason)),
        (b"\x03\xe8\xff", Failed(FrameError::CloseReason)),
    ];
    for (payload, expected) in cases {
        let input = client_frames(&[(true, Opcode::Close, payload)]);
        let expected = [expected];
        assert_eq!(read_at_once(Role::Server, &input), expected);
        assert_eq!(read_bytewise(&input), expected);
    }
}

#[test]
fn input_after_close_is_ignored() {
    let mut input = client_frames(&[(true, Opcode::Close, b""), (true, Opcode::Binary, b"late")]);
    input.extend_from_slice(b"\xff\xff\xff");
    assert_eq!(
        read_at_once(Role::Server, &input),
        [OwnedEvent::Close(None)]
    );
}

#[test]
fn errors_are_final() {
    for mut invalid in [
        b"\xff\xff".to_vec(),
        client_frames(&[(true, Opcode::Close, b"\x03")]),
    ] {
        let mut reader = Reader::new(Role::Server, MAX_MESSAGE_BYTES);
        let mut events = Vec::new();
        assert!(!read_chunk(&mut reader, &mut invalid, &mut events));
        let mut valid = client_frames(&[(true, Opcode::Binary, b"x")]);
        assert!(!read_chunk(&mut reader, &mut valid, &mut events));
        assert_eq!(events[0], events[1]);
    }
}

#[test]
fn error_is_reported_as_early_as_possible() {
    let mut reader = Reader::new(Role::Server, MAX_MESSAGE_BYTES);
    // A final binary frame, whose second byte lacks the mask bit that clients must set.
    assert_eq!(reader.read(&mut [0x82]), Ok((1, Event::NeedMore)));
    assert_eq!(reader.read(&mut [0x00]), Err(FrameError::Unmasked));
}

/// Frames that are mostly valid, so that generated streams do not fail early.
fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let opcode = prop_oneof![
        4 => Just(Opcode::Binary),
        2 => Just(Opcode::Continuation),
        2 => Just(Opcode::Ping),
        1 => Just(Opcode::Pong),
    ];
    let payload = prop_oneof![
        4 => proptest::collection::vec(any::<u8>(), 0..12),
        1 => proptest::collection::vec(any::<u8>(), 120..140),
    ];
    (
        proptest::bool::weighted(0.7),
        opcode,
        payload,
        any::<[u8; 4]>(),
    )
        .prop_map(|(fin, opcode, mut payload, key)| {
            if opcode.is_control() {
                payload.truncate(MAX_CONTROL_BYTES);
            }
            frame(fin || opcode.is_control(), opcode, &payload, Some(key))
        })
}

fn any_chunk_sizes() -> impl Strategy<Value = Vec<usize>> {
    proptest::collection::vec(0_usize..20, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn events_do_not_depend_on_chunking(
        frames in proptest::collection::vec(any_frame(), 0..12),
        tail in proptest::collection::vec(any::<u8>(), 0..20),
        chunk_sizes in any_chunk_sizes(),
    ) {
        let input = [frames.concat(), tail].concat();
        prop_assert_eq!(
            read_in_chunks(Role::Server, &input, &chunk_sizes),
            read_at_once(Role::Server, &input)
        );
    }

    #[test]
    fn arbitrary_input_reads_the_same_in_any_chunking(
        input in proptest::collection::vec(any::<u8>(), 0..200),
        chunk_sizes in any_chunk_sizes(),
        is_server: bool,
    ) {
        let role = if is_server { Role::Server } else { Role::Client };
        prop_assert_eq!(read_in_chunks(role, &input, &chunk_sizes), read_at_once(role, &input));
    }

    #[test]
    fn payload_round_trips(
        payloads in proptest::collection::vec(
            (proptest::collection::vec(any::<u8>(), 0..200), any::<[u8; 4]>()),
            0..8,
        ),
        chunk_sizes in any_chunk_sizes(),
    ) {
        let mut input = Vec::new();
        let mut expected = Vec::new();
        for (payload, key) in &payloads {
            input.extend(frame(true, Opcode::Binary, payload, Some(*key)));
expected.extend_from_slice(payload);
        }
        let events = read_in_chunks(Role::Server, &input, &chunk_sizes);
        let expected: Vec<OwnedEvent> = match expected.as_slice() {
            [] => Vec::new(),
            bytes => vec![data(bytes)],
        };
        prop_assert_eq!(events, expected);
    }
}
