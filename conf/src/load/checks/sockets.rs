//! Detects port conflicts between the sockets that a node binds: transport, admin API and MQTT
//! listeners.

use std::net::{IpAddr, SocketAddr};

use crate::diagnostics::Problem;
use crate::sections::Config;
use crate::value::listener_id::ListenerKind;

/// A socket that the node will bind.
struct BoundSocket {
    /// The configuration key that set the address, such as `admin.bind`.
    key: String,
    protocol: Protocol,
    address: SocketAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
}

pub(super) fn collisions(config: &Config) -> Vec<Problem> {
    let mut sockets = vec![
        BoundSocket::new("transport.bind", Protocol::Udp, config.transport.bind),
        BoundSocket::new("admin.bind", Protocol::Tcp, config.admin.bind),
    ];
    for listener in &config.listeners.enabled {
        let protocol = match listener.id.kind {
            ListenerKind::Quic => Protocol::Udp,
            _ => Protocol::Tcp,
        };
        let key = format!("{}.bind", listener.id.section());
        sockets.push(BoundSocket::new(&key, protocol, listener.common.bind));
    }
    find_collisions(&sockets)
}

impl BoundSocket {
    fn new(key: &str, protocol: Protocol, address: SocketAddr) -> Self {
        let key = key.to_owned();
        Self {
            key,
            protocol,
            address,
        }
    }

    /// Port 0 never collides: the system picks a free one.
    fn collides_with(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.address.port() != 0
            && self.address.port() == other.address.port()
            && addresses_overlap(self.address.ip(), other.address.ip())
    }
}

/// Whether two bind addresses overlap. `[::]` is dual-stack by default, so it overlaps with
/// everything; `0.0.0.0` overlaps only with IPv4 addresses and `[::]`.
fn addresses_overlap(first: IpAddr, second: IpAddr) -> bool {
    let first = first.to_canonical();
    let second = second.to_canonical();
    let covers = |wildcard: IpAddr, address: IpAddr| {
        wildcard.is_unspecified() && (wildcard.is_ipv6() || address.is_ipv4())
    };
    first == second || covers(first, second) || covers(second, first)
}

/// Returns one problem for each pair of sockets that cannot both be bound.
fn find_collisions(sockets: &[BoundSocket]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, first) in sockets.iter().enumerate() {
        for second in &sockets[index + 1..] {
            if first.collides_with(second) {
                problems.push(collision_problem(first, second));
            }
        }
    }
    problems
}

fn collision_problem(first: &BoundSocket, second: &BoundSocket) -> Problem {
    let protocol = match first.protocol {
        Protocol::Tcp => "TCP",
        Protocol::Udp => "UDP",
    };
    Problem::new(format!(
        "{} and {} both use {protocol} port {} ({} and {})",
        first.key,
        second.key,
        first.address.port(),
        first.address,
        second.address
    ))
    .with_hint("change the port or address of one of them")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(key: &str, protocol: Protocol, address: &str) -> BoundSocket {
        BoundSocket::new(key, protocol, address.parse().unwrap())
    }

    fn collide(first: &str, second: &str) -> bool {
        let collides_over = |protocol| {
            let sockets = [
                socket("one", Protocol::Tcp, first),
                socket("other", protocol, second),
            ];
            !find_collisions(&sockets).is_empty()
        };
        assert!(
            !collides_over(Protocol::Udp),
            "TCP and UDP ports must never collide"
        );
        collides_over(Protocol::Tcp)
    }

    #[test]
    fn overlapping_addresses_collide() {
        for (first, second, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "0.0.0.0:1", true),
            ("0.0.0.0:1", "[::]:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
            ("0.0.0.0:0", "0.0.0.0:0", false),
        ] {
            assert_eq!(collide(first, second), expected, "{first} {second}");
            assert_eq!(collide(second, first), expected, "{second} {first}");
        }
    }

    #[test]
    fn every_colliding_pair_is_reported() {
        let sockets = [
            socket("admin.bind", Protocol::Tcp, "127.0.0.1:1883"),
            socket("listeners.tcp.default.bind", Protocol::Tcp, "0.0.0.0:1883"),
            socket("listeners.ws.default.bind", Protocol::Tcp, "[::]:1883"),
        ];
        let problems = find_collisions(&sockets);
        assert_eq!(problems.len(), 3);
        assert_eq!(
            problems[0].message(),
            "admin.bind and listeners.tcp.default.bind both use TCP port 1883 (127.0.0.1:1883 \
             and 0.0.0.0:1883)"
        );
        assert_eq!(
            problems[0].hint(),
            Some("change the port or address of one of them")
        );
    }
}
