//! The positions of a kept session in little memory: there may be a million of them, and most do
//! nothing but wait.
//!
//! ```text
//! position  shard | next | sent - next | how many are received | distances from one to the next
//! ```
//!
//! Each is a number of 7 bits a byte, the lowest first; all but the last byte have the highest bit.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Offset;
use crate::session::Cursor;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct CompactCursors(Box<[u8]>);

impl CompactCursors {
    pub(crate) fn of(positions: &[Cursor]) -> Self {
        let mut bytes = Vec::new();
        for position in positions {
            let next = position.next.get();
            write(&mut bytes, u64::from(position.shard));
            write(&mut bytes, next);
            write(&mut bytes, position.sent.get().wrapping_sub(next));
            write(&mut bytes, position.received.len() as u64);
            let mut last = next;
            for number in &position.received {
                write(&mut bytes, number.get().wrapping_sub(last));
                last = number.get();
            }
        }
        Self(bytes.into())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Cursor> + '_ {
        let mut rest = &*self.0;
        std::iter::from_fn(move || read_position(&mut rest))
    }

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Vec<Cursor>)) {
        let mut positions: Vec<Cursor> = self.iter().collect();
        change(&mut positions);
        *self = Self::of(&positions);
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.0.len()
    }
}

fn write(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn read(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn read_position(rest: &mut &[u8]) -> Option<Cursor> {
    let shard = read(rest)? as u8;
    let next = read(rest)?;
    let sent = next.wrapping_add(read(rest)?);
    let count = read(rest)?;
    let mut last = next;
    let received = (0..count).map_while(|_| {
        last = last.wrapping_add(read(rest)?);
        Some(Offset::new(last))
    });
    Some(Cursor {
        shard,
        received: received.collect(),
        next: Offset::new(next),
        sent: Offset::new(sent),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number() -> impl Strategy<Value = Offset> {
        let numbers = prop_oneof![0..1_000_u64, Just(u64::MAX), any::<u64>()];
        numbers.prop_map(Offset::new)
    }

    fn position() -> impl Strategy<Value = Cursor> {
        let received = prop::collection::vec(number(), 0..4);
        let parts = (any::<u8>(), number(), number(), received);
        parts.prop_map(|(shard, next, sent, received)| Cursor {
            shard,
            next,
            sent,
            received,
        })
    }

    proptest! {
        #[test]
        fn nothing_is_lost(positions in prop::collection::vec(position(), 0..5)) {
            let packed = CompactCursors::of(&positions);
            prop_assert_eq!(packed.iter().collect::<Vec<_>>(), positions);
        }

        #[test]
        fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..99)) {
            let most = bytes.len();
            prop_assert!(CompactCursors(bytes.into()).iter().count() <= most);
        }
    }

    #[test]
    fn who_waits_takes_little() {
        let waits = |shard| Cursor {
            shard,
            next: Offset::new(1_000_000),
            sent: Offset::new(1_000_000),
            received: Vec::new(),
        };
        assert_eq!(CompactCursors::of(&[0, 1, 2, 3].map(waits)).bytes(), 24);
    }
}
