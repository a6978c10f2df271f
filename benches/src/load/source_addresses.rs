//! Chooses source IP addresses so that the load generator does not run out of ephemeral ports.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Well below the size of the kernel's ephemeral port range.
const CONNECTIONS_PER_ADDRESS: usize = 10_000;
const MAX_ADDRESSES: usize = 250;

/// One source address has about 28,000 ports for connecting to one server. For an IPv4 loopback
/// target, connections are therefore spread over `127.0.0.x`. For other targets, the kernel
/// chooses.
#[derive(Clone, Debug)]
pub struct SourceAddresses {
    is_loopback: bool,
    connections_opened: usize,
}

impl SourceAddresses {
    pub fn for_target(target: SocketAddr) -> Self {
        Self {
            is_loopback: target.is_ipv4() && target.ip().is_loopback(),
            connections_opened: 0,
        }
    }

    /// Returns the address to bind the next connection to, or `None` to let the kernel choose.
    pub fn next_address(&mut self) -> Option<IpAddr> {
        let address_index = self.connections_opened / CONNECTIONS_PER_ADDRESS % MAX_ADDRESSES;
        self.connections_opened += 1;
        // Index 0 is `127.0.0.1`, which the kernel chooses anyway.
        let needs_bind = self.is_loopback && address_index > 0;
        needs_bind.then(|| Ipv4Addr::new(127, 0, 0, 1 + address_index as u8).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_switches_address_before_ports_run_out() {
        let mut sources = SourceAddresses::for_target("127.0.0.1:1883".parse().unwrap());
        let addresses: Vec<_> = (0..25_000).map(|_| sources.next_address()).collect();
        assert_eq!((addresses[0], addresses[9_999]), (None, None));
        assert_eq!(addresses[10_000], Some(Ipv4Addr::new(127, 0, 0, 2).into()));
        assert_eq!(addresses[24_999], Some(Ipv4Addr::new(127, 0, 0, 3).into()));
    }

    #[test]
    fn kernel_chooses_address_for_remote_target() {
        let mut sources = SourceAddresses::for_target("192.0.2.1:1883".parse().unwrap());
        assert!((0..25_000).all(|_| sources.next_address().is_none()));
    }
}
