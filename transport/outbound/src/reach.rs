//! Limits the addresses that a client connects to.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use crate::resolver::{LIMITED_RESOLVER, RESOLVER, Resolver};

/// The addresses that a client may connect to.
#[derive(Clone)]
pub enum Reach {
    /// For a server that the cluster's operator has chosen.
    Any,
    /// Every connection is direct, because a proxy would resolve the name itself.
    Only(Arc<dyn AllowList>),
}

pub trait AllowList: Send + Sync {
    /// The clients of one owner share a limit on running name lookups.
    fn owner(&self) -> u32;

    /// `address` is neither IPv4-mapped nor unspecified.
    fn allows(&self, address: IpAddr) -> bool;

    /// The reason to show. `host` is an address only if the caller gave one, because what a name
    /// resolves to can reveal the node's network. A name may also have failed to resolve.
    fn refusal(&self, host: &str) -> String;
}

impl Reach {
    /// Returns those of the host's addresses that are allowed, and fails if none is. The caller must
    /// connect to one of these, because a second lookup could have another answer.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let host = host.trim_matches(['[', ']']);
        match self {
            Self::Any => look_up(&RESOLVER, None, host, port).await,
            Self::Only(list) => {
                let owner = Some(list.owner());
                let addresses = match look_up(&LIMITED_RESOLVER, owner, host, port).await {
                    Ok(addresses) => addresses,
                    Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => {
                        return Err(error);
                    }
                    // An error of its own would tell which names exist in the node's network.
                    Err(_) => Vec::new(),
                };
                select(&**list, host, addresses)
            }
        }
    }
}

async fn look_up(
    resolver: &'static Resolver,
    owner: Option<u32>,
    host: &str,
    port: u16,
) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = match host.parse() {
        Ok(address) => vec![SocketAddr::new(address, port)],
        Err(_) => resolver.resolve(&format!("{host}:0"), owner).await?,
    };
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

fn select(
    list: &dyn AllowList,
    host: &str,
    mut addresses: Vec<SocketAddr>,
) -> io::Result<Vec<SocketAddr>> {
    for address in &mut addresses {
        address.set_ip(destination(address.ip()));
    }
    addresses.retain(|address| list.allows(address.ip()));
    if addresses.is_empty() {
        let reason = match host.parse() {
            Ok(address) => list.refusal(&destination(address).to_string()),
            Err(_) => list.refusal(host),
        };
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(addresses)
}

/// Where the kernel takes a connection to `address`.
fn destination(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) if address.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(address) if address.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        address => address,
    }
}
