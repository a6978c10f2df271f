//! Finds free loopback ports for the nodes of `quorate dev`.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// Briefly binds a port (0 for any) to check that it is free, and returns the bound port.
pub(super) type Probe = fn(u16) -> io::Result<u16>;

/// Adds a free port to `assigned` and returns it: `preferred`, or else one of up to 100 ephemeral
/// ports. Another process can still take it before the node binds it; the node then fails to start.
pub(super) fn allocate(
    assigned: &mut BTreeSet<u16>,
    preferred: u16,
    probe: Probe,
) -> io::Result<u16> {
    let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
    for candidate in [preferred].into_iter().chain([0; 100]) {
        match probe(candidate) {
            Ok(port) if assigned.insert(port) => return Ok(port),
            Ok(_) => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

pub(super) fn probe_udp(port: u16) -> io::Result<u16> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    Ok(socket.local_addr()?.port())
}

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
        let mut assigned = BTreeSet::new();
        for (busy, probe) in [
            (udp.local_addr().unwrap().port(), probe_udp as Probe),
            (tcp.local_addr().unwrap().port(), probe_tcp as Probe),
        ] {
            let port = allocate(&mut assigned, busy, probe).unwrap();
            assert_ne!(port, busy);
            assert_ne!(allocate(&mut assigned, port, probe).unwrap(), port);
        }
        assert_eq!(assigned.len(), 4);
    }
}
