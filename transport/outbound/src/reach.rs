//! Limits the addresses that a client connects to.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use crate::resolver::{LIMITED_RESOLVER, RESOLVER};

/// The addresses that a client may connect to.
#[derive(Clone)]
pub enum Reach {
    /// For a server that the cluster's operator has chosen.
    Any,
    /// Every connection is direct, because a proxy would resolve the name itself.
    Only(Arc<dyn AllowList>),
}

pub trait AllowList: Send + Sync {
    /// Fails with the reason to show. `address` is neither IPv4-mapped nor unspecified.
    fn check(&self, address: IpAddr) -> Result<(), String>;
}

impl Reach {
    /// Returns those of the host's addresses that are allowed, and fails if none is. The caller must
    /// connect to one of these, because a second lookup could have another answer.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let host = host.trim_matches(['[', ']']);
        let resolver = match self {
            Self::Any => &RESOLVER,
            Self::Only(_) => &LIMITED_RESOLVER,
        };
        let mut addresses = match host.parse() {
            Ok(address) => vec![SocketAddr::new(address, port)],
            Err(_) => resolver.resolve(&format!("{host}:0")).await?,
        };
        for address in &mut addresses {
            address.set_port(port);
        }
        match self {
            Self::Any => Ok(addresses),
            Self::Only(list) => select(&**list, addresses),
        }
    }
}

fn select(list: &dyn AllowList, addresses: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    let mut allowed = Vec::new();
    let mut refusal = None;
    for mut address in addresses {
        address.set_ip(destination(address.ip()));
        match list.check(address.ip()) {
            Ok(()) => allowed.push(address),
            Err(reason) => refusal = refusal.or(Some(reason)),
        }
    }
    if allowed.is_empty() {
        let reason = refusal.unwrap_or_else(|| String::from("the name has no address"));
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(allowed)
}

/// Where the kernel takes a connection to `address`.
fn destination(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) if address.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(address) if address.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        address => address,
    }
}
