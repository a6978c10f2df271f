//! The `dns` discovery strategy: resolves a name's A, AAAA or SRV records.
//!
//! A name without records is a successful, empty result. A failing name server is an error, so the
//! caller keeps its previous addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{self, RData};
use quorate_conf::{DnsConfig, DnsRecord};
use tokio::sync::Mutex;

use crate::error::DiscoveryError;
use crate::strategy::{LookupResult, Strategy};

/// Caps the TTL of cached records so that newly started cores are found promptly.
const MAX_POSITIVE_TTL: Duration = Duration::from_secs(5);
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Dns {
    config: DnsConfig,
    /// Created on first use and dropped after a failure, to pick up changes to the system's name
    /// servers.
    resolver: Mutex<Option<TokioResolver>>,
}

impl Dns {
    pub fn new(config: DnsConfig) -> Self {
        Self {
            config,
            resolver: Mutex::default(),
        }
    }

    async fn resolve(&self) -> Result<LookupResult, DiscoveryError> {
        let mut cached_resolver = self.resolver.lock().await;
        let resolver = match cached_resolver.take() {
            Some(resolver) => resolver,
            None => self.build_resolver().map_err(|error| {
                DiscoveryError::new(format!("cannot create a DNS resolver: {error}"))
                    .with_hint("set cluster.dns.servers, or the servers in /etc/resolv.conf")
            })?,
        };
        let result = resolver.lookup(self.query_name(), self.query_type()).await;
        let discovered = match result {
            Ok(lookup) => {
                let records = lookup.answers().iter().map(|record| record.data.clone());
                self.records_to_addresses(&resolver, records.collect())
                    .await
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(no_records))) => LookupResult {
                addresses: Vec::new(),
                warning: Some(self.no_records_warning(no_records.response_code)),
            },
            Err(error) => return Err(self.lookup_error(&error)),
        };
        *cached_resolver = Some(resolver);
        Ok(discovered)
    }

    fn build_resolver(&self) -> Result<TokioResolver, NetError> {
        let mut builder = match self.config.servers.as_slice() {
            [] => TokioResolver::builder_tokio()?,
            servers => {
                let servers = servers.iter().map(name_server);
                let config = ResolverConfig::from_name_servers(servers.collect());
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            }
        };
        let options: &mut ResolverOpts = builder.options_mut();
        options.timeout = QUERY_TIMEOUT;
        options.attempts = 1;
        options.try_tcp_on_error = true;
        options.positive_max_ttl = Some(MAX_POSITIVE_TTL);
        options.negative_max_ttl = Some(MAX_NEGATIVE_TTL);
        builder.build()
    }

    /// Makes a name that contains a dot fully qualified; only single-label names use the system's
    /// search domains. Otherwise, when the right server fails, a negative response for a search
    /// domain would be mistaken for "no cores".
    fn query_name(&self) -> String {
        let name = &self.config.name;
        let is_used_verbatim = !name.contains('.') || name.ends_with('.');
        if is_used_verbatim {
            name.clone()
        } else {
            format!("{name}.")
        }
    }

    const fn query_type(&self) -> rr::RecordType {
        match self.config.record_type {
            DnsRecord::A => rr::RecordType::A,
            DnsRecord::Aaaa => rr::RecordType::AAAA,
            DnsRecord::Srv => rr::RecordType::SRV,
        }
    }

    async fn records_to_addresses(
        &self,
        resolver: &TokioResolver,
        records: Vec<RData>,
    ) -> LookupResult {
        let with_port = |ip: IpAddr| SocketAddr::new(ip, self.config.port).to_string();
        let mut discovered = LookupResult::default();
        // The host name and port of each SRV record. The names need a second lookup.
        let mut targets = Vec::new();
        for record in records {
            match record {
                RData::A(address) => discovered.addresses.push(with_port(address.0.into())),
                RData::AAAA(address) => discovered.addresses.push(with_port(address.0.into())),
                RData::SRV(service) => targets.push((service.target, service.port)),
                _ => {}
            }
        }
        let lookups = targets.into_iter().map(|(target, port)| async move {
            let result = resolver.lookup_ip(target.clone()).await;
            (target, port, result)
        });
        for (target, port, result) in join_all(lookups).await {
            match result {
                Ok(ips) => discovered
                    .addresses
                    .extend(ips.iter().map(|ip| SocketAddr::new(ip, port).to_string())),
                Err(error) => {
                    // Keep the unresolved target as a candidate. It may be a core that already
                    // belongs to a cluster, and an unreachable candidate makes new cores wait
                    // instead of forming a second cluster.
                    let target = target.to_utf8();
                    let target = target.trim_end_matches('.');
                    discovered.addresses.push(format!("{target}:{port}"));
                    let reason = match error {
                        NetError::Dns(DnsError::NoRecordsFound(_)) => {
                            "no address records".to_owned()
                        }
                        error => error.to_string(),
                    };
                    let message = format!(
                        "cannot resolve {target}, an SRV target of {}: {reason}",
                        self.config.name
                    );
                    let hint = "correct the SRV record, or give its target an address";
                    discovered.warning = Some(DiscoveryError::new(message).with_hint(hint));
                }
            }
        }
        discovered
    }

    fn no_records_warning(&self, code: ResponseCode) -> DiscoveryError {
        let name = &self.config.name;
        let record_type = self.query_type();
        if code == ResponseCode::NXDomain {
            return DiscoveryError::new(format!("the name {name} does not exist (NXDOMAIN)"))
                .with_hint(match self.config.record_type {
                    DnsRecord::Srv => {
                        "check cluster.dns.name; SRV names look like _quorate._udp.DOMAIN, and \
                         Kubernetes creates them only for named ports"
                    }
                    DnsRecord::A | DnsRecord::Aaaa => {
                        "check cluster.dns.name; a Service in Kubernetes needs clusterIP: None and \
                         publishNotReadyAddresses: true"
                    }
                });
        }
        DiscoveryError::new(format!(
            "the name {name} exists but has no {record_type} records"
        ))
        .with_hint("check cluster.dns.record_type")
    }

    fn lookup_error(&self, error: &NetError) -> DiscoveryError {
        let name = &self.config.name;
        match error {
            NetError::Dns(DnsError::ResponseCode(code)) => {
                DiscoveryError::new(format!("the name server failed to resolve {name}: {code}"))
                    .with_hint(
                        "previously discovered addresses stay in use; check the name server's log",
                    )
            }
            other => DiscoveryError::new(format!("no name server responded for {name}: {other}"))
                .with_hint("check cluster.dns.servers, or /etc/resolv.conf of this machine"),
        }
    }
}

/// Configures TCP as well as UDP, for responses that do not fit in a datagram.
fn name_server(address: &SocketAddr) -> NameServerConfig {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
    let connections = connections.map(|mut connection| {
        connection.port = address.port();
        connection
    });
    // `true` trusts this server's negative responses, instead of retrying on another server.
    NameServerConfig::new(address.ip(), true, connections.to_vec())
}

impl Strategy for Dns {
    fn name(&self) -> &'static str {
        "dns"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        self.resolve().boxed()
    }
}
