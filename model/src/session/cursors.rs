//! A compact encoding of the cursors of a session or group. There may be a million sessions, most
//! of them idle, so memory matters more than speed.
//!
//! ```text
//! cursor = shard | next | sent - next | number of lists | received | unconfirmed
//! list   = number of offsets | deltas between them
//! ```
//!
//! Every field is an unsigned LEB128 varint. The lists are omitted if both are empty. The first
//! delta is relative to `next`. Differences wrap around, so that any cursor round-trips, even one
//! whose offsets are out of order.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Offset;
use crate::session::Cursor;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct CompactCursors(Box<[u8]>);

impl CompactCursors {
    pub(crate) fn new(cursors: &[Cursor]) -> Self {
        let mut bytes = Vec::new();
        for cursor in cursors {
            let next = cursor.next.get();
            write_varint(&mut bytes, u64::from(cursor.shard));
            write_varint(&mut bytes, next);
            write_varint(&mut bytes, cursor.sent.get().wrapping_sub(next));
            match cursor.qos2_offsets() {
                [[], []] => write_varint(&mut bytes, 0),
                lists => {
                    write_varint(&mut bytes, lists.len() as u64);
                    for offsets in lists {
                        write_offsets(&mut bytes, next, offsets);
                    }
                }
            }
        }
        Self(bytes.into())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Cursor> + '_ {
        let mut input = &*self.0;
        std::iter::from_fn(move || read_cursor(&mut input))
    }

    /// The first offset in `shard` that has not been consumed. Zero if there is no cursor.
    pub(crate) fn next(&self, shard: u8) -> Offset {
        let cursor = self.iter().find(|cursor| cursor.shard == shard);
        cursor.map_or_else(Offset::default, |cursor| cursor.next)
    }

    pub(crate) fn update(&mut self, update: impl FnOnce(&mut Vec<Cursor>)) {
        let mut cursors: Vec<Cursor> = self.iter().collect();
        update(&mut cursors);
        *self = Self::new(&cursors);
    }

    /// Moves the cursor for `shard` forward to `next`, and returns whether it has moved. QoS 2
    /// deliveries that await their PUBREL stay recorded, so that their packet IDs are released.
    pub(crate) fn skip_to(&mut self, shard: u8, next: Offset) -> bool {
        if self.next(shard) >= next {
            return false;
        }
        self.update(|cursors| {
            if let Some(cursor) = cursors.iter_mut().find(|cursor| cursor.shard == shard) {
                cursor.next = next;
                cursor.sent = cursor.sent.max(next);
            } else {
                cursors.push(Cursor {
                    shard,
                    next,
                    sent: next,
                    received: Vec::new(),
                    unconfirmed: Vec::new(),
                });
            }
        });
        true
    }

    /// The length of the encoding, in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.0.len()
    }
}

fn write_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, remaining) = input.split_first()?;
        *input = remaining;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn write_offsets(bytes: &mut Vec<u8>, mut previous: u64, offsets: &[Offset]) {
    write_varint(bytes, offsets.len() as u64);
    for offset in offsets {
        write_varint(bytes, offset.get().wrapping_sub(previous));
        previous = offset.get();
    }
}

fn read_offsets(input: &mut &[u8], mut previous: u64) -> Option<Vec<Offset>> {
    let offsets = (0..read_varint(input)?).map(|_| {
        previous = previous.wrapping_add(read_varint(input)?);
        Some(Offset::new(previous))
    });
    offsets.collect()
}

fn read_cursor(input: &mut &[u8]) -> Option<Cursor> {
    let shard = read_varint(input)? as u8;
    let next = read_varint(input)?;
    let sent = next.wrapping_add(read_varint(input)?);
    let (received, unconfirmed) = match read_varint(input)? {
        0 => (Vec::new(), Vec::new()),
        _ => (read_offsets(input, next)?, read_offsets(input, next)?),
    };
    Some(Cursor {
        shard,
        received,
        unconfirmed,
        next: Offset::new(next),
        sent: Offset::new(sent),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn offset() -> impl Strategy<Value = Offset> {
        let values = prop_oneof![0..1_000_u64, Just(u64::MAX), any::<u64>()];
        values.prop_map(Offset::new)
    }

    fn cursor() -> impl Strategy<Value = Cursor> {
        let list = || prop::collection::vec(offset(), 0..4);
        let parts = (any::<u8>(), offset(), offset(), list(), list());
        parts.prop_map(|(shard, next, sent, received, unconfirmed)| Cursor {
            unconfirmed,
            shard,
            next,
            sent,
            received,
        })
    }

    proptest! {
        #[test]
        fn encoding_round_trips(cursors in prop::collection::vec(cursor(), 0..5)) {
            let compact = CompactCursors::new(&cursors);
            prop_assert_eq!(compact.iter().collect::<Vec<_>>(), cursors);
        }

        #[test]
        fn arbitrary_bytes_decode_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..99)) {
            let max_cursors = bytes.len();
            prop_assert!(CompactCursors(bytes.into()).iter().count() <= max_cursors);
        }
    }

    #[test]
    fn idle_cursor_takes_six_bytes() {
        let idle_cursor = |shard| Cursor {
            shard,
            next: Offset::new(1_000_000),
            sent: Offset::new(1_000_000),
            received: Vec::new(),
            unconfirmed: Vec::new(),
        };
        assert_eq!(
            CompactCursors::new(&[0, 1, 2, 3].map(idle_cursor)).bytes(),
            24
        );
    }
}
