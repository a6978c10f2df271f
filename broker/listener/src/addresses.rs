//! Counts a listener's connections by client address, while it has a limit per address.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct AddressCounts {
    /// 0 for no limit.
    limit: AtomicU32,
    /// Has no count of 0, so there are at most as many entries as connections.
    counts: Mutex<BTreeMap<IpAddr, u32>>,
}

impl AddressCounts {
    pub fn limit(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.limit.load(Ordering::Relaxed))
    }

    pub(crate) fn set_limit(&self, limit: Option<NonZeroU32>) {
        let limit = limit.map_or(0, NonZeroU32::get);
        self.limit.store(limit, Ordering::Relaxed);
    }

    pub fn is_full(&self, address: IpAddr) -> bool {
        self.limit().is_some_and(|limit| {
            let count = self.counts.lock().get(&network(address)).copied();
            count >= Some(limit.get())
        })
    }

    /// Returns false, and counts nothing, if the address has `limit` connections.
    pub fn try_add(&self, address: IpAddr, limit: NonZeroU32) -> bool {
        let mut counts = self.counts.lock();
        let count = counts.entry(network(address)).or_default();
        let has_room = *count < limit.get();
        *count += u32::from(has_room);
        has_room
    }

    pub fn remove(&self, address: IpAddr) {
        if let Entry::Occupied(mut count) = self.counts.lock().entry(network(address)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// One IPv6 host can use a whole /64 network, which therefore counts as one address.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_network_and_mapped_address_count_as_one_address() {
        let counts = AddressCounts::default();
        let try_add = |address: &str| counts.try_add(address.parse().unwrap(), NonZeroU32::MIN);
        assert!(try_add("10.0.0.1") && try_add("10.0.0.2") && !try_add("::ffff:10.0.0.1"));
        assert!(try_add("2001:db8::1") && try_add("2001:db8:0:1::1") && !try_add("2001:db8::2"));
        counts.remove("10.0.0.1".parse().unwrap());
        assert_eq!(counts.counts.lock().len(), 3);
        assert!(try_add("10.0.0.1"));
    }
}
