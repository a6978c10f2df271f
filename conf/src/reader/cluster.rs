//! Reads the `[cluster]` section of the configuration and its subsections for discovery, which is
//! how a node finds the cores (Raft members). The settings of every discovery strategy are
//! validated, including those that are not selected.
//!
//! A `Reader` method returns `None` for an invalid value, after recording why in `problems`. Each
//! section reads all its keys before it applies `?`, so that all problems are reported together.
//! `required` reads a key that has a default; `optional` yields `Some(None)` for an unset key.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::str::FromStr;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::limits::MAX_CORES;
use quorate_model::timing::TimingProfile;

use super::Reader;
use super::parsers::{
    boolean, duration, file_path, integer_in, one_of, or_off, socket_address, to_problem,
    whole_seconds,
};
use crate::config::{ClusterConfig, Isolation};
use crate::core_address::CoreAddress;
use crate::discovery_config::{
    Discovery, DiscoveryStrategy, DnsConfig, DnsRecord, EtcdConfig, K8sConfig, McastConfig,
    PodAddress,
};
use crate::human_duration::HumanDuration;
use crate::problem::Problem;
use crate::server_url::ServerUrl;

const MAX_DOMAIN_NAME_BYTES: usize = 253;

impl Reader<'_> {
    pub(super) fn cluster(&mut self) -> Option<ClusterConfig> {
        let name = self.required("cluster.name", |text| {
            ClusterName::new(text).map_err(to_problem)
        });
        let discovery = self.discovery();
        // How many cores must discover each other before they form a new cluster.
        let bootstrap_expect =
            self.optional("cluster.bootstrap_expect", integer_in(1..=MAX_CORES as u16));
        // How long a node may be down before it is removed automatically, or `off`.
        // `autoclean_cores` applies to cores and `autoclean` to all other nodes.
        let autoclean = self.required("cluster.autoclean", or_off(duration));
        let autoclean_cores = self.required("cluster.autoclean_cores", or_off(duration));
        // Whether a node that is cut off from the cluster keeps serving its clients.
        let isolation = one_of(Isolation::ALL, Isolation::as_str);
        let isolation = self.required("cluster.isolation", isolation);
        // How long a cut-off node that has stopped serving keeps its clients connected.
        let grace = self.required("cluster.isolation_grace", duration);
        // The default timeouts, or shorter ones for tests and local development.
        let timing = one_of(TimingProfile::ALL, TimingProfile::as_str);
        let timing = self.required("cluster.timing", timing);
        Some(ClusterConfig {
            name: name?,
            discovery: discovery?,
            bootstrap_expect: bootstrap_expect?,
            autoclean: autoclean?,
            autoclean_cores: autoclean_cores?,
            isolation: isolation?,
            isolation_grace: grace?,
            timing: timing?,
        })
    }

    fn discovery(&mut self) -> Option<Discovery> {
        let strategy = one_of(DiscoveryStrategy::ALL, DiscoveryStrategy::as_str);
        let strategy = self.required("cluster.discovery_strategy", strategy);
        let seeds = self.list("cluster.static.seeds", "seed", CoreAddress::from_str);
        let dns = self.dns(strategy);
        let mcast = self.mcast();
        let etcd = self.etcd();
        let k8s = self.k8s();
        let (seeds, dns, mcast, etcd, k8s) = (seeds?, dns?, mcast?, etcd?, k8s?);
        Some(match strategy? {
            DiscoveryStrategy::Manual => Discovery::Manual,
            DiscoveryStrategy::Static => Discovery::Static { seeds },
            DiscoveryStrategy::Dns => Discovery::Dns(dns),
            DiscoveryStrategy::Mcast => Discovery::Mcast(mcast),
            DiscoveryStrategy::Etcd => Discovery::Etcd(etcd),
            DiscoveryStrategy::K8s => Discovery::K8s(k8s),
        })
    }

    fn dns(&mut self, strategy: Option<DiscoveryStrategy>) -> Option<DnsConfig> {
        let name = self.optional("cluster.dns.name", parse_domain_name);
        let record_type = one_of(DnsRecord::ALL, DnsRecord::as_str);
        let record_type = self.required("cluster.dns.record_type", record_type);
        let port = self.required("cluster.dns.port", integer_in(1..=u16::MAX));
        let parse_server =
            |text: &str| socket_address(text).map_err(|problem| problem.message().to_owned());
        let servers = self.list("cluster.dns.servers", "name server", parse_server);
        let name = name?;
        if name.is_none() && strategy == Some(DiscoveryStrategy::Dns) {
            let problem = Problem::new("the `dns` strategy requires a name to resolve")
                .for_key("cluster.dns.name")
                .with_hint("set it to the DNS name of your cores, such as cores.example.com");
            self.problems.push(problem);
            return None;
        }
        Some(DnsConfig {
            name: name.unwrap_or_default(),
            record_type: record_type?,
            port: port?,
            servers: servers?,
        })
    }

    fn mcast(&mut self) -> Option<McastConfig> {
        let group = self.required("cluster.mcast.addr", parse_multicast_group);
        let parse_port = |text: &str| {
            let port = integer_in(1..=u16::MAX)(text);
            port.map_err(|problem| problem.message().to_owned())
        };
        let ports = self.list("cluster.mcast.ports", "port", parse_port);
        let interface = self.required("cluster.mcast.iface", parse_interface);
        let ttl = self.required("cluster.mcast.ttl", integer_in(0..=u8::MAX));
        let loopback = self.required("cluster.mcast.loop", boolean);
        Some(McastConfig {
            group: group?,
            ports: ports?,
            interface: interface?,
            ttl: ttl?,
            loopback: loopback?,
        })
    }

    fn etcd(&mut self) -> Option<EtcdConfig> {
        let servers = self.list("cluster.etcd.server", "server", ServerUrl::from_str);
        let prefix = self.required("cluster.etcd.prefix", parse_etcd_prefix);
        // The TTL of the etcd lease under which a core registers itself.
        let node_ttl = self.required("cluster.etcd.node_ttl", parse_lease_ttl);
        let user = self.optional("cluster.etcd.user", |text| Ok(text.to_owned()));
        let password = self.secret("cluster.etcd.password", "password");
        let ca = self.optional("cluster.etcd.ca", file_path);
        let cert = self.optional("cluster.etcd.cert", file_path);
        let key = self.optional("cluster.etcd.key", file_path);
        Some(EtcdConfig {
            servers: servers?,
            prefix: prefix?,
            node_ttl: node_ttl?,
            user: user?,
            password: password?,
            ca: ca?,
            cert: cert?,
            key: key?,
        })
    }

    fn k8s(&mut self) -> Option<K8sConfig> {
        let apiserver = self.required("cluster.k8s.apiserver", |text| {
            text.parse::<ServerUrl>().map_err(to_problem)
        });
        let service_name = self.required("cluster.k8s.service_name", parse_k8s_name);
        let namespace = self.required("cluster.k8s.namespace", parse_k8s_name);
        // Whether a pod is addressed by its IP, a DNS name derived from that IP, or its host name.
        let address_type = one_of(PodAddress::ALL, PodAddress::as_str);
        let address_type = self.required("cluster.k8s.address_type", address_type);
        let suffix = self.optional("cluster.k8s.suffix", parse_domain_name);
        let ca = self.required("cluster.k8s.ca", file_path);
        let token = self.required("cluster.k8s.token", file_path);
        let address_type = address_type?;
        // The suffixes of a Kubernetes cluster with the default domain, `cluster.local`.
        let default_suffix = || match address_type {
            PodAddress::Hostname => "svc.cluster.local".to_owned(),
            PodAddress::Ip | PodAddress::Dns => "pod.cluster.local".to_owned(),
        };
        Some(K8sConfig {
            apiserver: apiserver?,
            service_name: service_name?,
            namespace: namespace?,
            address_type,
            suffix: suffix?.unwrap_or_else(default_suffix),
            ca: ca?,
            token: token?,
        })
    }

    /// Parses a list, reporting every invalid item. `label` names an item in error messages. An
    /// unset key gives an empty list.
    fn list<T, E: Display>(
        &mut self,
        key: &str,
        label: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<Vec<T>> {
        // `merged` holds the values of all configuration sources, each with its origin.
        let Some((values, origin)) = self.merged.get_list(key) else {
            return Some(Vec::new());
        };
        let problem_count = self.problems.len();
        let mut items = Vec::new();
        for value in values {
            match parse(&value) {
                Ok(item) => items.push(item),
                Err(error) => {
                    // Strip any `user:password@` from a URL before quoting it in the error.
                    let user_and_host = value
                        .split_once("://")
                        .and_then(|(_, rest)| rest.split_once('@'));
                    let value = user_and_host.map_or(value.as_str(), |(_, host)| host);
                    let problem = Problem::new(format!("{label} `{value}`: {error}"));
                    self.problems
                        .push(problem.for_key(key).with_origin(&origin));
                }
            }
        }
        (self.problems.len() == problem_count).then_some(items)
    }
}

/// Underscores are allowed because SRV names contain them.
fn parse_domain_name(text: &str) -> Result<String, Problem> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    if name.len() <= MAX_DOMAIN_NAME_BYTES && name.split('.').all(is_label) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!("`{text}` is not a valid domain name"))
        .with_hint("use a name such as cores.example.com, without a port"))
}

/// Validates the name of a Kubernetes object, which is later inserted into URL paths.
fn parse_k8s_name(text: &str) -> Result<String, Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!(
        "`{text}` is not a valid Kubernetes name: use 1 to 63 lower-case letters, digits and `-`"
    )))
}

fn parse_etcd_prefix(text: &str) -> Result<String, Problem> {
    let prefix = text.trim_end_matches('/');
    // Apart from `/`, a prefix allows the same characters as a node name, so reuse that check. A
    // node name has the form `NAME@HOST`; `@h` supplies a dummy host.
    if !prefix.is_empty() && NodeName::new(format!("{}@h", prefix.replace('/', "."))).is_ok() {
        return Ok(prefix.to_owned());
    }
    Err(Problem::new(format!(
        "`{text}` is not a valid prefix: use letters, digits, `/`, `_`, `-` and `.`"
    )))
}

fn parse_lease_ttl(text: &str) -> Result<HumanDuration, Problem> {
    let ttl = whole_seconds(text)?;
    if ttl.get().as_secs() >= 5 {
        return Ok(ttl);
    }
    Err(Problem::new(format!(
        "{ttl} is less than 5s; the registration of a busy core could expire"
    )))
}

fn parse_interface(text: &str) -> Result<Ipv4Addr, Problem> {
    let address = text.parse();
    address.map_err(|_| {
        Problem::new(format!("`{text}` is not an IPv4 address"))
            .with_hint("use the address of a local interface, or 0.0.0.0")
    })
}

fn parse_multicast_group(text: &str) -> Result<Ipv4Addr, Problem> {
    let group = text.parse().ok().filter(Ipv4Addr::is_multicast);
    group.ok_or_else(|| {
        Problem::new(format!("`{text}` is not an IPv4 multicast address"))
            .with_hint("use an address from 224.0.0.0 to 239.255.255.255, such as 239.192.0.1")
    })
}
