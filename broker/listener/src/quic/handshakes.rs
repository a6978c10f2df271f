//! The connections that have not opened their first stream, by address. No reactor knows them yet,
//! so the listener itself decides which to shed when it has no room for another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_mqtt::time::MonotonicTime;

use crate::addresses::network;

/// A connection has this long to open a stream before it is shed for an address that is no smaller.
const GRACE_MS: u64 = 1_000;

/// An address, and a number that increases with each connection.
pub(super) type HandshakeId = (IpAddr, u64);

/// The connections of one address by their number, each with the time at which it arrived.
type Entries<T> = BTreeMap<u64, (MonotonicTime, T)>;

/// The count of an address's connections, the number of its oldest, and the address.
type Rank = (Reverse<usize>, u64, IpAddr);

pub(super) struct Handshakes<T> {
    next_number: u64,
    count: usize,
    /// Has no address without a connection.
    by_address: BTreeMap<IpAddr, Entries<T>>,
    /// The largest address first, and among equals the one that has waited longest.
    ranking: BTreeSet<Rank>,
}

impl<T> Default for Handshakes<T> {
    fn default() -> Self {
        Self {
            next_number: 0,
            count: 0,
            by_address: BTreeMap::new(),
            ranking: BTreeSet::new(),
        }
    }
}

impl<T> Handshakes<T> {
    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, address: IpAddr, now: MonotonicTime, value: T) -> HandshakeId {
        let address = network(address);
        let number = self.next_number;
        self.next_number += 1;
        self.update(address, |entries| entries.insert(number, (now, value)));
        (address, number)
    }

    /// Returns `None` if the connection has been shed.
    pub(super) fn remove(&mut self, (address, number): HandshakeId) -> Option<T> {
        let (_, value) = self.update(address, |entries| entries.remove(&number))?;
        Some(value)
    }

    /// Removes the oldest connection of the largest address, to make room for one from `address`.
    /// During its grace period, it is spared unless its address would remain at least as large.
    pub(super) fn shed_for(&mut self, address: IpAddr, now: MonotonicTime) -> Option<T> {
        let &(Reverse(count), number, largest) = self.ranking.first()?;
        let (since, _) = self.by_address.get(&largest)?.get(&number)?;
        let own = self.by_address.get(&network(address));
        let remains_as_large = count > own.map_or(0, BTreeMap::len) + 1;
        if remains_as_large || now >= since.plus_millis(GRACE_MS) {
            self.remove((largest, number))
        } else {
            None
        }
    }

    fn update<R>(&mut self, address: IpAddr, change: impl FnOnce(&mut Entries<T>) -> R) -> R {
        let mut entries = self.by_address.remove(&address).unwrap_or_default();
        if let Some(old) = rank(address, &entries) {
            self.ranking.remove(&old);
        }
        self.count -= entries.len();
        let result = change(&mut entries);
        self.count += entries.len();
        if let Some(new) = rank(address, &entries) {
            self.ranking.insert(new);
            self.by_address.insert(address, entries);
        }
        result
    }
}

fn rank<T>(address: IpAddr, entries: &Entries<T>) -> Option<Rank> {
    let (oldest, _) = entries.first_key_value()?;
    Some((Reverse(entries.len()), *oldest, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quic_connections_without_a_stream_are_shed_from_the_largest_address() {
        let at = MonotonicTime::from_millis;
        let [slow, flood, other] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        let mut handshakes = Handshakes::default();
        handshakes.insert(slow, at(0), 0);
        let ids = [1, 2, 3].map(|value| handshakes.insert(flood, at(500), value));
        assert_eq!(handshakes.shed_for(flood, at(1_000)), None);
        assert_eq!(handshakes.shed_for(other, at(500)), Some(1));
        assert_eq!(handshakes.remove(ids[0]), None);
        assert_eq!(handshakes.remove(ids[1]), Some(2));
        // Among equals, only the end of the grace period makes room.
        assert_eq!(handshakes.shed_for(other, at(999)), None);
        assert_eq!(handshakes.shed_for(other, at(1_000)), Some(0));
        assert_eq!(handshakes.remove(ids[2]), Some(3));
        assert_eq!(handshakes.count(), 0);
        assert!(handshakes.by_address.is_empty() && handshakes.ranking.is_empty());
    }
}
