//! The `[transport]` section.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_model::cluster::node_name::NodeName;
use toml::{Table, Value};

use super::declare::section;
use crate::diagnostics::ConfigError;
use crate::value::host_port::HostPort;
use crate::value::syntax::{
    Syntax, ValueType, node_name, parsed, path, socket_address, to_problem,
};

section! {
    /// Communication between nodes, over QUIC.
    pub struct TransportConfig {
        /// UDP address on which this node accepts QUIC connections from other nodes. Use
        /// `[::]:4370` for both IPv6 and IPv4.
        #[key(socket_address(), default = "0.0.0.0:4370")]
        pub bind: SocketAddr,

        /// Address (HOST:PORT) that other nodes use to connect to this one. The default is the host
        /// of node.name with the port of transport.bind.
        #[key(parsed(), default = "127.0.0.1:4370", example = "10.0.0.1:4370")]
        pub advertise: HostPort,

        /// PEM file with the CA certificate that verifies other nodes. Set all or none of
        /// transport.ca, transport.cert and transport.key. By default, the cluster's built-in CA
        /// issues node certificates.
        #[key(path().optional(), example = "/etc/quorate/ca.pem")]
        pub ca: Option<PathBuf>,

        /// PEM file with this node's certificate, signed by transport.ca. Requires transport.ca and
        /// transport.key. By default, the cluster's built-in CA issues it.
        #[key(path().optional(), example = "/etc/quorate/node.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of transport.cert. Requires transport.ca and
        /// transport.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/node.key")]
        pub key: Option<PathBuf>,

        /// Addresses to use for particular nodes instead of the ones they advertise, for example to
        /// go through a proxy. Maps node names to HOST:PORT. Empty by default.
        #[key(
            Syntax::new(ValueType::Table, dial),
            example = { "core2@127.0.0.1" = "127.0.0.1:9999" }
        )]
        pub dial: BTreeMap<NodeName, HostPort>,
    }
}

/// Paths of PEM files. Loading checks only that they are readable; the transport parses them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pki {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl TransportConfig {
    /// The operator's certificates, if they replace those issued by the cluster's CA.
    pub fn pki(&self) -> Option<Pki> {
        Some(Pki {
            ca: self.ca.clone()?,
            cert: self.cert.clone()?,
            key: self.key.clone()?,
        })
    }
}

fn dial(value: &Value) -> Result<(BTreeMap<NodeName, HostPort>, Value), ConfigError> {
    let entries = value
        .as_table()
        .ok_or_else(|| to_problem("expected a table"))?;
    let mut targets = BTreeMap::new();
    let mut canonical = Table::new();
    for (entry, target) in entries {
        let name = node_name(entry)?;
        let target = parsed::<HostPort>().parse(target)?;
        canonical.insert(entry.clone(), Value::from(target.to_string()));
        targets.insert(name, target);
    }
    Ok((targets, Value::Table(canonical)))
}
