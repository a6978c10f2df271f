//! Ports for servers whose address must be known before they start, or survive a restart.
//!
//! Binding port 0 and releasing it is a race: the kernel may assign the port to another socket.
//! Instead, a process reserves blocks of non-ephemeral ports by binding one abstract Unix socket
//! per block. Like ports, these names are shared by all users of a network namespace, and the
//! kernel releases them when the process exits.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// Above all default ports of the broker, `quorate dev` and the Jepsen harness.
const FIRST_PORT: u16 = 20_000;
const BLOCK_SIZE: u16 = 64;
const DEFAULT_EPHEMERAL: RangeInclusive<u16> = 32_768..=60_999;

/// Returns a port that no TCP or UDP socket used when its block was reserved. No other call, in
/// any process, returns the same port until this process exits.
///
/// # Panics
///
/// If no port can be reserved.
pub fn free_port() -> u16 {
    static POOL: Mutex<Pool> = Mutex::new(Pool::new());
    let port = POOL.lock().unwrap_or_else(PoisonError::into_inner).take();
    port.unwrap_or_else(|error| panic!("cannot reserve a port: {error}"))
}

struct Pool {
    /// One bound socket per reserved block, kept open to hold the reservation.
    reservations: Vec<UnixDatagram>,
    available: Vec<u16>,
}

impl Pool {
    const fn new() -> Self {
        Self {
            reservations: Vec::new(),
            available: Vec::new(),
        }
    }

    fn take(&mut self) -> io::Result<u16> {
        // Each iteration uses up one of a finite number of blocks.
        loop {
            if let Some(port) = self.available.pop() {
                return Ok(port);
            }
            let block = self.reserve_block()?;
            let used = used_ports()?;
            self.available
                .extend(block.filter(|port| !used.contains(port)));
        }
    }

    fn reserve_block(&mut self) -> io::Result<RangeInclusive<u16>> {
        for block in blocks(&ephemeral_range().unwrap_or(DEFAULT_EPHEMERAL)) {
            let name = format!("quorate-test-ports-{}", block.start());
            match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?) {
                Ok(reservation) => {
                    self.reservations.push(reservation);
                    return Ok(block);
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("all port blocks are reserved"))
    }
}

/// All blocks, in order of preference. Ephemeral ports are the last resort, for hosts that are
/// configured to have no others.
fn blocks(ephemeral: &RangeInclusive<u16>) -> Vec<RangeInclusive<u16>> {
    let mut blocks: Vec<_> = (FIRST_PORT..u16::MAX - BLOCK_SIZE)
        .step_by(usize::from(BLOCK_SIZE))
        .map(|first| first..=first + BLOCK_SIZE - 1)
        .collect();
    blocks
        .sort_by_key(|block| block.start() <= ephemeral.end() && ephemeral.start() <= block.end());
    blocks
}

fn ephemeral_range() -> Option<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut bounds = text.split_whitespace();
    let first = bounds.next()?.parse().ok()?;
    let last = bounds.next()?.parse().ok()?;
    Some(first..=last)
}

/// Reads the kernel's socket tables. Probing with `bind` is not safe: the probe can leak into a
/// child that another thread is forking, and keep the port busy after it has been handed out.
fn used_ports() -> io::Result<BTreeSet<u16>> {
    let mut used = BTreeSet::new();
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        match fs::read_to_string(format!("/proc/net/{table}")) {
            Ok(text) => used.extend(text.lines().filter_map(local_port)),
            // IPv6 may be disabled.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(used)
}

/// Parses a row such as `0: 0100007F:075B 00000000:0000 0A ...`.
fn local_port(row: &str) -> Option<u16> {
    let (_, port) = row.split_whitespace().nth(1)?.split_once(':')?;
    u16::from_str_radix(port, 16).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn pools_never_return_the_same_port() {
        let mut pools = [Pool::new(), Pool::new()];
        let mut seen = BTreeSet::new();
        for _ in 0..3 * BLOCK_SIZE {
            for pool in &mut pools {
                assert!(seen.insert(pool.take().unwrap()));
            }
        }
    }

    #[test]
    fn bound_ports_are_detected() {
        let tcp = free_port();
        let udp = free_port();
        let _listener = TcpListener::bind(("127.0.0.1", tcp)).unwrap();
        let _socket = UdpSocket::bind(("127.0.0.1", udp)).unwrap();
        let used = used_ports().unwrap();
        assert!(used.contains(&tcp) && used.contains(&udp));
    }

    #[test]
    fn ephemeral_ports_come_last() {
        assert_eq!(*blocks(&DEFAULT_EPHEMERAL)[0].start(), FIRST_PORT);
        assert!(*blocks(&(10_000..=50_000))[0].start() > 50_000);
    }
}
