//! The `mcast` discovery strategy: a node sends a query to an IPv4 multicast group, and each core
//! replies by unicast with its address. The `message` submodule defines the authenticated format.
//!
//! Cores and replicants query with different keys, and a core responds with the key of the query.
//! So a holder of the replicants' key cannot add an address to the results of a core.

mod message;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_conf::McastConfig;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout_at};

use self::message::{MESSAGE_BYTES, Message, NONCE_BYTES, Nonce};
use crate::error::DiscoveryError;
use crate::strategy::{LocalCore, LookupResult, Strategy};

/// How long one lookup waits for responses.
const LOOKUP_DURATION: Duration = Duration::from_millis(600);
/// The query is repeated because it or a response may be lost.
const QUERIES_PER_LOOKUP: u32 = 2;
/// A core that has not responded for this long is dropped from the results.
const RESPONSE_TTL: Duration = Duration::from_secs(10);
/// How often a core rejoins the group: the interface may have changed, and switches expire group
/// memberships.
const REJOIN_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before reopening the listening socket after an error.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub struct Mcast {
    config: McastConfig,
    /// Authenticates this node's queries and the responses to them.
    key: hmac::Key,
    /// A second key with which the local core accepts queries.
    replicant_key: Option<hmac::Key>,
    local_core: Option<LocalCore>,
    /// Time of the latest response from each core address.
    last_seen: Mutex<BTreeMap<String, Instant>>,
    /// Why the local core cannot currently respond to queries.
    responder_error: Mutex<Option<DiscoveryError>>,
}

impl Mcast {
    /// `secret` is the HMAC key of this node's queries. `local_core` is the core to
    /// respond for, or `None` on a node that only sends queries.
    pub fn new(config: McastConfig, secret: &[u8; 32], local_core: Option<LocalCore>) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret),
            replicant_key: None,
            config,
            local_core,
            last_seen: Mutex::default(),
            responder_error: Mutex::default(),
        }
    }

    /// Makes the local core also respond to queries that are authenticated with `secret`.
    pub fn accept_replicants(&mut self, secret: &[u8; 32]) {
        self.replicant_key = Some(hmac::Key::new(hmac::HMAC_SHA256, secret));
    }

    /// Queries the group and returns the cores that have responded within `RESPONSE_TTL`. Adds a
    /// warning if the local core cannot respond to queries, or if no other core was found.
    async fn lookup(&self) -> Result<LookupResult, DiscoveryError> {
        let result = self.send_queries().await;
        result.map_err(|error| self.to_discovery_error("query", &error))?;
        let mut last_seen = self.last_seen.lock();
        let now = Instant::now();
        last_seen.retain(|_, seen_at| now.duration_since(*seen_at) < RESPONSE_TTL);
        let addresses: Vec<String> = last_seen.keys().cloned().collect();
        let responder_error = self.responder_error.lock().clone();
        let local_address = self.local_core.as_ref().map(|core| &core.address);
        let is_alone = addresses
            .iter()
            .all(|address| Some(address) == local_address);
        let warning = responder_error.or_else(|| is_alone.then(|| self.no_cores_warning()));
        Ok(LookupResult { addresses, warning })
    }

    async fn send_queries(&self) -> io::Result<()> {
        let socket = self.bind_socket(SocketAddrV4::new(self.config.interface, 0))?;
        let mut nonce: Nonce = [0; NONCE_BYTES];
        let result = SystemRandom::new().fill(&mut nonce);
        result.map_err(|_| io::Error::other("cannot generate a random nonce"))?;
        let query = Message::Query(nonce).encode(&self.key);
        let query = query.ok_or_else(|| io::Error::other("query is too long"))?;
        for _ in 0..QUERIES_PER_LOOKUP {
            for port in &self.config.ports {
                let group = SocketAddrV4::new(self.config.group, *port);
                socket.send_to(&query, group).await?;
            }
            let deadline = Instant::now() + LOOKUP_DURATION / QUERIES_PER_LOOKUP;
            self.collect_responses(&socket, nonce, deadline).await;
        }
        Ok(())
    }

    /// Records responses in `last_seen` until `deadline`. A response must echo `query_nonce`, so
    /// that one recorded from an earlier lookup cannot be replayed.
    async fn collect_responses(&self, socket: &UdpSocket, query_nonce: Nonce, deadline: Instant) {
        // One extra byte, so that an oversized datagram is rejected rather than truncated to fit.
        let mut bytes = [0; MESSAGE_BYTES + 1];
        while let Ok(received) = timeout_at(deadline, socket.recv_from(&mut bytes)).await {
            let Ok((length, _)) = received else {
                continue;
            };
            if let Some(Message::Response(nonce, address)) =
                Message::decode(&bytes[..length], &self.key)
                && nonce == query_nonce
            {
                self.last_seen.lock().insert(address, Instant::now());
            }
        }
    }

    async fn run_responder(&self, local_core: &LocalCore) {
        loop {
            let result = match self.bind_responder() {
                Ok(socket) => {
                    *self.responder_error.lock() = None;
                    self.respond_until_rejoin(&socket, local_core).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                *self.responder_error.lock() = Some(self.to_discovery_error("respond", &error));
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Responds to queries for `REJOIN_INTERVAL`, after which the caller opens a new socket.
    async fn respond_until_rejoin(
        &self,
        socket: &UdpSocket,
        local_core: &LocalCore,
    ) -> io::Result<()> {
        let mut bytes = [0; MESSAGE_BYTES + 1];
        let deadline = Instant::now() + REJOIN_INTERVAL;
        loop {
            let Ok(received) = timeout_at(deadline, socket.recv_from(&mut bytes)).await else {
                return Ok(());
            };
            let (length, sender) = received?;
            let message = std::iter::once(&self.key)
                .chain(&self.replicant_key)
                .find_map(|key| Some((Message::decode(&bytes[..length], key)?, key)));
            let Some((Message::Query(nonce), key)) = message else {
                continue;
            };
            let response = Message::Response(nonce, local_core.address.clone());
            if let Some(response) = response.encode(key) {
                // Ignore send errors: the querying node retries.
                let _ = socket.send_to(&response, sender).await;
            }
        }
    }

    /// Binds the first available port and joins the group. Nodes on one machine can share a port,
    /// and each receives every query.
    fn bind_responder(&self) -> io::Result<UdpSocket> {
        let mut last_error = io::Error::other("cluster.mcast.ports is empty");
        for port in &self.config.ports {
            let group = SocketAddrV4::new(self.config.group, *port);
            match self.bind_socket(group) {
                Ok(socket) => {
                    socket.join_multicast_v4(self.config.group, self.config.interface)?;
                    return Ok(socket);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn bind_socket(&self, address: SocketAddrV4) -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_reuse_address(address.port() != 0)?;
        socket.set_nonblocking(true)?;
        socket.set_multicast_if_v4(&self.config.interface)?;
        socket.set_multicast_ttl_v4(self.config.ttl)?;
        socket.set_multicast_loop_v4(self.config.loopback)?;
        let address = SocketAddr::V4(address);
        let add_address =
            |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
        socket.bind(&address.into()).map_err(add_address)?;
        UdpSocket::from_std(socket.into())
    }

    fn to_discovery_error(&self, action: &str, error: &io::Error) -> DiscoveryError {
        let interface = self.config.interface;
        DiscoveryError::new(format!(
            "cannot {action} by multicast on {interface}: {error}"
        ))
        .with_hint(match error.kind() {
            io::ErrorKind::AddrInUse => {
                "all of cluster.mcast.ports are in use: add a free port on all nodes"
            }
            _ => "set cluster.mcast.iface to the address of this machine on that network",
        })
    }

    fn no_cores_warning(&self) -> DiscoveryError {
        let McastConfig {
            group, interface, ..
        } = &self.config;
        DiscoveryError::new(format!(
            "no other core responded to multicast group {group} on {interface}"
        ))
        .with_hint(
            "check cluster.mcast.iface and ttl, that cluster.name and node.cookie (on a replicant, \
             node.replicant_secret) match those of the cores, and that the network carries \
             multicast; most clouds do not",
        )
    }
}

impl Strategy for Mcast {
    fn name(&self) -> &'static str {
        "mcast"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        self.lookup().boxed()
    }

    /// Responds to queries on behalf of the local core, if there is one. Never completes.
    fn register(&self) -> BoxFuture<'_, ()> {
        match &self.local_core {
            Some(local_core) => self.run_responder(local_core).boxed(),
            None => std::future::pending().boxed(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn socket_uses_configured_ttl_and_loopback() {
        // Check the socket options directly: they have no observable effect on the loopback
        // interface.
        for (ttl, loopback) in [(1, true), (4, false)] {
            let config = McastConfig {
                interface: Ipv4Addr::LOCALHOST,
                ttl,
                loopback,
                ..McastConfig::default()
            };
            let mcast = Mcast::new(config, &[0; 32], None);
            let socket = mcast.bind_socket(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
            let socket = socket.unwrap();
            assert_eq!(socket.multicast_ttl_v4().unwrap(), ttl);
            assert_eq!(socket.multicast_loop_v4().unwrap(), loopback);
        }
    }
}
