//! Assigns names and addresses to the nodes of the test cluster, which are identified by index.
//! Each node has its own IP address, so fixed ports never collide.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

const TRANSPORT_PORT: u16 = 14_370;
const ADMIN_PORT: u16 = 18_083;
const MQTT_PORT: u16 = 11_883;
const TLS_PORT: u16 = 18_883;
/// In loopback mode, a node reaches the node with index `i` through a relay on this port plus `i`.
const RELAY_BASE_PORT: u16 = 15_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Core,
    Replicant,
}

#[derive(Debug)]
pub(crate) struct Layout {
    pub(super) network_mode: NetworkMode,
    pub(super) roles: Vec<Role>,
}

/// How the nodes are connected.
#[derive(Debug)]
pub(super) enum NetworkMode {
    /// UDP relays on the loopback interface. The first node is at `127.77.SUBNET.1` and reaches the
    /// second through port 15001 of that address.
    Loopback {
        subnet: u8,
        /// Bound for the whole run, so that no concurrent run picks the same subnet.
        _reservation: UdpSocket,
    },
    /// A network namespace for each node. The first node is at `10.77.1.2`.
    Namespaces,
}

impl NetworkMode {
    /// Reserves a loopback subnet that no other run is using.
    pub(super) fn loopback() -> io::Result<Self> {
        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for subnet in 0..=u8::MAX {
            match UdpSocket::bind((Ipv4Addr::new(127, 77, subnet, u8::MAX), TRANSPORT_PORT)) {
                Ok(socket) => {
                    return Ok(Self::Loopback {
                        subnet,
                        _reservation: socket,
                    });
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

impl Layout {
    /// Orders the nodes as cores, replicants, then spares (cores that may join later).
    pub(super) fn new(network_mode: NetworkMode, cores: u32, replicants: u32, spares: u32) -> Self {
        let roles = [
            (Role::Core, cores),
            (Role::Replicant, replicants),
            (Role::Core, spares),
        ];
        let roles = roles.into_iter();
        let roles = roles.flat_map(|(role, count)| (0..count).map(move |_| role));
        Self {
            network_mode,
            roles: roles.collect(),
        }
    }

    pub(super) const fn node_count(&self) -> usize {
        self.roles.len()
    }

    /// The node's short name: `core1`, `rep1` and so on.
    pub(super) fn name(&self, node: usize) -> String {
        let role = self.roles[node];
        let number = self.roles[..=node]
            .iter()
            .filter(|other| **other == role)
            .count();
        match role {
            Role::Core => format!("core{number}"),
            Role::Replicant => format!("rep{number}"),
        }
    }

    /// The name that the cluster uses, such as `core1@127.77.0.1`.
    pub(super) fn full_name(&self, node: usize) -> String {
        format!("{}@{}", self.name(node), self.ip(node))
    }

    pub(super) const fn ip(&self, node: usize) -> Ipv4Addr {
        let number = node as u8 + 1;
        match self.network_mode {
            NetworkMode::Loopback { subnet, .. } => Ipv4Addr::new(127, 77, subnet, number),
            NetworkMode::Namespaces => Ipv4Addr::new(10, 77, number, 2),
        }
    }

    /// The harness's end of the node's veth pair. Used only with namespaces.
    pub(super) const fn gateway_ip(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, node as u8 + 1, 1)
    }

    /// The address on which the node listens for other nodes.
    pub(super) fn transport_address(&self, node: usize) -> SocketAddr {
        (self.ip(node), TRANSPORT_PORT).into()
    }

    /// The admin API's address, which is always on a loopback interface: with namespaces, the one
    /// inside the node's own namespace.
    pub(super) fn admin_address(&self, node: usize) -> SocketAddr {
        let ip = match self.network_mode {
            NetworkMode::Loopback { .. } => self.ip(node),
            NetworkMode::Namespaces => Ipv4Addr::LOCALHOST,
        };
        (ip, ADMIN_PORT).into()
    }

    pub(super) fn mqtt_address(&self, node: usize) -> SocketAddr {
        (self.ip(node), MQTT_PORT).into()
    }

    pub(super) fn tls_address(&self, node: usize) -> SocketAddr {
        (self.ip(node), TLS_PORT).into()
    }

    /// The address at which node `from` reaches node `to`.
    pub(super) fn dial_address(&self, from: usize, to: usize) -> SocketAddr {
        match self.network_mode {
            NetworkMode::Loopback { .. } => (self.ip(from), RELAY_BASE_PORT + to as u16).into(),
            NetworkMode::Namespaces => self.transport_address(to),
        }
    }

    /// The path of the node's network namespace, if it has one.
    pub(super) fn namespace(&self, node: usize) -> Option<String> {
        let has_namespace = matches!(self.network_mode, NetworkMode::Namespaces);
        has_namespace.then(|| format!("/run/netns/{}", self.name(node)))
    }
}
