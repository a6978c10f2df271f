//! A compact encoding of the cursors of a session or group. There may be millions of sessions, most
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
use crate::packed::encoding::{Reader, Writer};
use crate::session::Cursor;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct CompactCursors(Box<[u8]>);

impl CompactCursors {
    pub(crate) fn new(cursors: &[Cursor]) -> Self {
        let mut bytes = Writer::default();
        for cursor in cursors {
            let next = cursor.next.get();
            bytes.varint(u64::from(cursor.shard));
            bytes.varint(next);
            bytes.varint(cursor.sent.get().wrapping_sub(next));
            match cursor.qos2_offsets() {
                [[], []] => bytes.varint(0),
                lists => {
                    bytes.varint(lists.len() as u64);
                    for offsets in lists {
                        write_offsets(&mut bytes, next, offsets);
                    }
                }
            }
        }
        Self::from_bytes(&bytes)
    }

    /// Any bytes are safe to decode.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(crate) const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Cursor> + '_ {
        let mut input = Reader::new(&self.0);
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

fn write_offsets(bytes: &mut Writer, mut previous: u64, offsets: &[Offset]) {
    bytes.varint(offsets.len() as u64);
    for offset in offsets {
        bytes.varint(offset.get().wrapping_sub(previous));
        previous = offset.get();
    }
}

fn read_offsets(input: &mut Reader<'_>, mut previous: u64) -> Option<Vec<Offset>> {
    let offsets = (0..input.varint()?).map(|_| {
        previous = previous.wrapping_add(input.varint()?);
        Some(Offset::new(previous))
    });
    offsets.collect()
}

fn read_cursor(input: &mut Reader<'_>) -> Option<Cursor> {
    let shard = input.varint()? as u8;
    let next = input.varint()?;
    let sent = next.wrapping_add(input.varint()?);
    let (received, unconfirmed) = match input.varint()? {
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
