//! `[cluster]` and how its nodes find each other. Also what is not in use has to be right.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::str::FromStr;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::limits::MAX_CORES;
use quorate_model::timing::TimingProfile;

use super::Reader;
use super::text::{
    count, duration, file_path, said, socket_address, switch, unless_off, whole_seconds, word,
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

const MAX_NAME_BYTES: usize = 253;

impl Reader<'_> {
    pub(super) fn cluster(&mut self) -> Option<ClusterConfig> {
        let name = self.required("cluster.name", |text| ClusterName::new(text).map_err(said));
        let discovery = self.discovery();
        let expect = self.optional("cluster.bootstrap_expect", count(1..=MAX_CORES as u16));
        let autoclean = self.required("cluster.autoclean", unless_off(duration));
        let autoclean_cores = self.required("cluster.autoclean_cores", unless_off(duration));
        let isolation = word(Isolation::ALL, Isolation::as_str);
        let isolation = self.required("cluster.isolation", isolation);
        let grace = self.required("cluster.isolation_grace", duration);
        let timing = word(TimingProfile::ALL, TimingProfile::as_str);
        let timing = self.required("cluster.timing", timing);
        Some(ClusterConfig {
            name: name?,
            discovery: discovery?,
            bootstrap_expect: expect?,
            autoclean: autoclean?,
            autoclean_cores: autoclean_cores?,
            isolation: isolation?,
            isolation_grace: grace?,
            timing: timing?,
        })
    }

    fn discovery(&mut self) -> Option<Discovery> {
        let strategy = word(DiscoveryStrategy::ALL, DiscoveryStrategy::as_str);
        let strategy = self.required("cluster.discovery_strategy", strategy);
        let seeds = self.items("cluster.static.seeds", "the core", CoreAddress::from_str);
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
        let name = self.optional("cluster.dns.name", domain_name);
        let record_type = word(DnsRecord::ALL, DnsRecord::as_str);
        let record_type = self.required("cluster.dns.record_type", record_type);
        let port = self.required("cluster.dns.port", count(1..=u16::MAX));
        let address =
            |text: &str| socket_address(text).map_err(|problem| problem.what().to_owned());
        let servers = self.items("cluster.dns.servers", "the name server", address);
        let name = name?;
        if name.is_none() && strategy == Some(DiscoveryStrategy::Dns) {
            let problem = Problem::new("`dns` needs a name to look up")
                .about("cluster.dns.name")
                .with_hint("set it to what stands for your cores, like cores.example.com");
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
        let group = self.required("cluster.mcast.addr", multicast_group);
        let port = |text: &str| {
            let port = count(1..=u16::MAX)(text);
            port.map_err(|problem| problem.what().to_owned())
        };
        let ports = self.items("cluster.mcast.ports", "the port", port);
        let interface = self.required("cluster.mcast.iface", own_address);
        let ttl = self.required("cluster.mcast.ttl", count(0..=u8::MAX));
        let loops = self.required("cluster.mcast.loop", switch);
        Some(McastConfig {
            group: group?,
            ports: ports?,
            interface: interface?,
            ttl: ttl?,
            loops: loops?,
        })
    }

    fn etcd(&mut self) -> Option<EtcdConfig> {
        let servers = self.items("cluster.etcd.server", "the server", ServerUrl::from_str);
        let prefix = self.required("cluster.etcd.prefix", key_prefix);
        let node_ttl = self.required("cluster.etcd.node_ttl", lease_time);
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
            text.parse::<ServerUrl>().map_err(said)
        });
        let service_name = self.required("cluster.k8s.service_name", object_name);
        let namespace = self.required("cluster.k8s.namespace", object_name);
        let address_type = word(PodAddress::ALL, PodAddress::as_str);
        let address_type = self.required("cluster.k8s.address_type", address_type);
        let suffix = self.optional("cluster.k8s.suffix", domain_name);
        let ca = self.required("cluster.k8s.ca", file_path);
        let token = self.required("cluster.k8s.token", file_path);
        let address_type = address_type?;
        // As Kubernetes has them, unless its domain is another one.
        let usual = || match address_type {
            PodAddress::Hostname => "svc.cluster.local".to_owned(),
            PodAddress::Ip | PodAddress::Dns => "pod.cluster.local".to_owned(),
        };
        Some(K8sConfig {
            apiserver: apiserver?,
            service_name: service_name?,
            namespace: namespace?,
            address_type,
            suffix: suffix?.unwrap_or_else(usual),
            ca: ca?,
            token: token?,
        })
    }

    /// Goes on after one that is wrong.
    fn items<T, E: Display>(
        &mut self,
        key: &str,
        what: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<Vec<T>> {
        let Some((words, origin)) = self.merged.list(key) else {
            return Some(Vec::new());
        };
        let before = self.problems.len();
        let mut items = Vec::new();
        for word in words {
            match parse(&word) {
                Ok(item) => items.push(item),
                Err(error) => {
                    // Somebody may have written a password there.
                    let place = word
                        .split_once("://")
                        .and_then(|(_, it)| it.split_once('@'));
                    let word = place.map_or(word.as_str(), |(_, place)| place);
                    let problem = Problem::new(format!("{what} `{word}`: {error}"));
                    self.problems.push(problem.about(key).from(&origin));
                }
            }
        }
        (self.problems.len() == before).then_some(items)
    }
}

/// Also one with underscores, as the names of services have.
fn domain_name(text: &str) -> Result<String, Problem> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_part = |part: &str| (1..=63).contains(&part.len()) && part.bytes().all(is_letter);
    if name.len() <= MAX_NAME_BYTES && name.split('.').all(is_part) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!("`{text}` is no domain name"))
        .with_hint("write a name like cores.example.com, without a port"))
}

/// Of an object in Kubernetes; it becomes a part of a path.
fn object_name(text: &str) -> Result<String, Problem> {
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=63).contains(&text.len()) && text.bytes().all(is_letter) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!(
        "`{text}` is no name in Kubernetes: it has 1 to 63 small letters, digits and `-`"
    )))
}

fn key_prefix(text: &str) -> Result<String, Problem> {
    let prefix = text.trim_end_matches('/');
    if !prefix.is_empty() && NodeName::new(format!("{}@h", prefix.replace('/', "."))).is_ok() {
        return Ok(prefix.to_owned());
    }
    Err(Problem::new(format!(
        "`{text}` is no prefix: it has letters, digits, `/`, `_`, `-` and `.`"
    )))
}

fn lease_time(text: &str) -> Result<HumanDuration, Problem> {
    let time = whole_seconds(text)?;
    if time.get().as_secs() >= 5 {
        return Ok(time);
    }
    Err(Problem::new(format!(
        "{time} is shorter than 5s; a core that is busy would be taken for gone"
    )))
}

fn own_address(text: &str) -> Result<Ipv4Addr, Problem> {
    let address = text.parse();
    address.map_err(|_| {
        Problem::new(format!("`{text}` is no IPv4 address"))
            .with_hint("write that of this machine on the network to use, or 0.0.0.0")
    })
}

fn multicast_group(text: &str) -> Result<Ipv4Addr, Problem> {
    let group = text.parse().ok().filter(Ipv4Addr::is_multicast);
    group.ok_or_else(|| {
        Problem::new(format!("`{text}` is no multicast group of IPv4"))
            .with_hint("groups go from 224.0.0.0 to 239.255.255.255; 239.192.0.1 is a good one")
    })
}
