//! Allocates free loopback ports for the nodes of `quorate dev`, the command that runs a local
//! cluster. Each node needs a UDP port for the transport between nodes and a TCP port for its admin
//! API. A node that serves MQTT clients also needs a TCP port for its MQTT listener.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

const BASE_TRANSPORT_PORT: u16 = 4370;
const BASE_ADMIN_PORT: u16 = 18083;

/// The ports to try first for a node. They depend only on its index, so that the addresses in a
/// user's commands and scripts stay valid from one run to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PreferredPorts {
    pub(super) transport: u16,
    pub(super) admin: u16,
}

impl PreferredPorts {
    pub(super) fn for_index(index: u16) -> Self {
        Self {
            transport: BASE_TRANSPORT_PORT + index,
            admin: BASE_ADMIN_PORT + index,
        }
    }
}

pub(super) struct PortAllocator {
    /// Ports already assigned to a node, which might not have bound them yet.
    assigned: BTreeSet<u16>,
}

impl PortAllocator {
    pub(super) fn new(assigned: BTreeSet<u16>) -> Self {
        Self { assigned }
    }

    /// Allocates a transport port and an admin port, falling back to ephemeral ports if the
    /// preferred ones are taken. Another process can still take a port before the node binds it;
    /// the node then fails to start.
    pub(super) fn allocate_pair(&mut self, preferred: PreferredPorts) -> io::Result<(u16, u16)> {
        let transport = self.allocate(preferred.transport, probe_udp)?;
        let admin = self.allocate(preferred.admin, probe_tcp)?;
        Ok((transport, admin))
    }

    /// Allocates a single TCP port, for an MQTT listener.
    pub(super) fn allocate_tcp(&mut self, preferred: u16) -> io::Result<u16> {
        self.allocate(preferred, probe_tcp)
    }

    /// Returns the first port that `probe` can bind and that is not assigned yet: `preferred`, or
    /// else one of up to 100 ephemeral ports.
    fn allocate(&mut self, preferred: u16, probe: fn(u16) -> io::Result<u16>) -> io::Result<u16> {
        let ephemeral = std::iter::repeat_with(|| probe(0)).take(100);
        let mut candidates = std::iter::once(probe(preferred)).chain(ephemeral);
        let mut last_error = None;
        let port = candidates.find_map(|port| match port {
            Ok(port) => self.assigned.insert(port).then_some(port),
            Err(error) => {
                last_error = Some(error);
                None
            }
        });
        port.ok_or_else(|| last_error.unwrap_or_else(|| io::ErrorKind::AddrInUse.into()))
    }
}

/// Briefly binds UDP `port` (0 for any) to check that it is free, and returns the bound port.
pub(super) fn probe_udp(port: u16) -> io::Result<u16> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    Ok(socket.local_addr()?.port())
}

/// Like `probe_udp`, for TCP.
pub(super) fn probe_tcp(port: u16) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    Ok(listener.local_addr()?.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_bound_and_assigned_ports() {
        let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let busy = PreferredPorts {
            transport: udp.local_addr().unwrap().port(),
            admin: tcp.local_addr().unwrap().port(),
        };
        let mut ports = PortAllocator::new(BTreeSet::new());
        let (transport, admin) = ports.allocate_pair(busy).unwrap();
        assert_ne!(transport, busy.transport);
        assert_ne!(admin, busy.admin);
        let assigned = PreferredPorts { transport, admin };
        let (other_transport, other_admin) = ports.allocate_pair(assigned).unwrap();
        let all = BTreeSet::from([transport, admin, other_transport, other_admin]);
        assert_eq!(all.len(), 4);
    }
}
