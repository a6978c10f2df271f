//! A minimal hand-written codec for batches, the baseline of the `codec` benchmark. A batch is the
//! payload of one Raft entry: requests from several nodes, each a list of commands.
//!
//! The codec writes little-endian integers and length-prefixed strings. It supports only `AddRoute`
//! commands, which register a topic filter for a node, and validates only the filter.

use quorate_model::ids::{Incarnation, NodeId, Origin, Sequence, Timestamp};
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::topic::filter::TopicFilter;

/// Encodes the batch time, then each request's origin, sequence number and filters. The origin is
/// the sending node and its incarnation, a counter that increases when it restarts or rejoins.
///
/// The batch must contain only `AddRoute` commands.
pub fn encode(batch: &Batch) -> Vec<u8> {
    let mut out = Vec::new();
    write_u64(&mut out, batch.time.get());
    write_u64(&mut out, batch.requests.len() as u64);
    for request in &batch.requests {
        write_u64(&mut out, request.origin.node.get());
        write_u64(&mut out, request.origin.incarnation.get());
        write_u64(&mut out, request.sequence.get());
        write_u64(&mut out, request.commands.len() as u64);
        for command in &request.commands {
            if let Command::AddRoute { filter } = command {
                write_u64(&mut out, filter.as_str().len() as u64);
                out.extend_from_slice(filter.as_str().as_bytes());
            }
        }
    }
    out
}

pub fn decode(bytes: &[u8]) -> Option<Batch> {
    let mut input = bytes;
    let time = Timestamp::new(read_u64(&mut input)?);
    let count = read_u64(&mut input)?;
    let requests = (0..count)
        .map(|_| read_request(&mut input))
        .collect::<Option<_>>()?;
    Some(Batch { time, requests })
}

/// Calls `on_filter` for every encoded filter, without allocating. Returns `None` if the input is
/// malformed.
pub fn visit(bytes: &[u8], mut on_filter: impl FnMut(&str)) -> Option<()> {
    let mut input = bytes;
    let _time = read_u64(&mut input)?;
    for _ in 0..read_u64(&mut input)? {
        let _origin_and_sequence = (
            read_u64(&mut input)?,
            read_u64(&mut input)?,
            read_u64(&mut input)?,
        );
        for _ in 0..read_u64(&mut input)? {
            on_filter(read_str(&mut input)?);
        }
    }
    Some(())
}

fn read_request(input: &mut &[u8]) -> Option<Request> {
    let node = NodeId::new(read_u64(input)?);
    let incarnation = Incarnation::new(read_u64(input)?);
    let sequence = Sequence::new(read_u64(input)?);
    let count = read_u64(input)?;
    let read_route = |_| {
        let filter = TopicFilter::new(read_str(input)?).ok()?;
        Some(Command::AddRoute { filter })
    };
    Some(Request {
        origin: Origin { node, incarnation },
        sequence,
        commands: (0..count).map(read_route).collect::<Option<_>>()?,
    })
}

fn write_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn read_u64(input: &mut &[u8]) -> Option<u64> {
    let (value, tail) = input.split_first_chunk()?;
    *input = tail;
    Some(u64::from_le_bytes(*value))
}

fn read_str<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::try_from(read_u64(input)?).ok()?;
    let (text, tail) = input.split_at_checked(len)?;
    *input = tail;
    std::str::from_utf8(text).ok()
}
