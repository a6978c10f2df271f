//! The `[cluster.STRATEGY]` sections. Each is validated, even if it is not selected.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use quorate_model::cluster::node_name::NodeName;

use super::declare::section;
use crate::diagnostics::Problem;
use crate::value::core_address::CoreAddress;
use crate::value::human_duration::HumanDuration;
use crate::value::secret::Secret;
use crate::value::server_url::ServerUrl;
use crate::value::syntax::{
    boolean, integer, keywords, list, one_of, parsed, path, secret, socket_address, string,
    whole_seconds,
};

const MAX_DOMAIN_NAME_BYTES: usize = 253;

/// The selected discovery strategy with its settings.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// No discovery: an operator joins each core with `quorate node join`.
    Manual,
    Static(StaticConfig),
    Dns(DnsConfig),
    Mcast(McastConfig),
    Etcd(EtcdConfig),
    K8s(K8sConfig),
}

section! {
    /// Settings for the "static" discovery strategy: a fixed list of cores.
    pub struct StaticConfig {
        /// Cores to contact with the "static" strategy, as NAME@HOST or NAME@HOST:PORT. The port
        /// defaults to 4370. To join an existing cluster, a few cores are enough; to form a new
        /// one, list all of them. Required with this strategy.
        #[key(list("seed", parsed()), example = ["core1@10.0.0.1", "core2@10.0.0.2:4370"])]
        pub seeds: Vec<CoreAddress>,
    }
}

section! {
    /// Settings for the "dns" discovery strategy: cores are found by resolving a DNS name.
    pub struct DnsConfig {
        /// DNS name that resolves to the cores. Required with the "dns" strategy.
        #[key(string(domain_name), example = "quorate-cores.default.svc.cluster.local")]
        pub name: String,

        /// DNS record type to query: "a", "aaaa" or "srv". SRV records also supply the port.
        #[key(one_of(DnsRecord::ALL, DnsRecord::as_str), default = "a")]
        pub record_type: DnsRecord,

        /// Transport port of the cores, used with A and AAAA records.
        #[key(integer(1..=65535), default = 4370)]
        pub port: u16,

        /// Name servers to query, as IP:PORT. By default, the system's name servers are used.
        #[key(list("name server", socket_address()), example = ["10.0.0.53:53"])]
        pub servers: Vec<SocketAddr>,
    }
}

section! {
    /// Settings for the "mcast" discovery strategy: cores respond to multicast queries.
    pub struct McastConfig {
        /// IPv4 multicast group to which discovery queries are sent.
        #[key(string(multicast_group), default = "239.192.0.1", name = "addr")]
        pub group: Ipv4Addr,

        /// UDP ports for multicast discovery. A core listens on the first free one; queries are
        /// sent to all of them.
        #[key(list("port", integer(1..=65535)), default = [4369, 4370])]
        pub ports: Vec<u16>,

        /// IPv4 address of the local interface to use for multicast. With "0.0.0.0", the system
        /// chooses.
        #[key(string(interface), default = "0.0.0.0", name = "iface")]
        pub interface: Ipv4Addr,

        /// IP time-to-live of multicast queries. 1 keeps them on the local network; each increment
        /// allows one more router hop.
        #[key(integer(0..=255), default = 1)]
        pub ttl: u32,

        /// Whether multicast queries also reach nodes on the same machine.
        #[key(boolean(), default = true, name = "loop")]
        pub loopback: bool,
    }
}

section! {
    /// Settings for the "etcd" discovery strategy: each core registers its address in etcd.
    pub struct EtcdConfig {
        /// URLs of the etcd servers (version 3.4 or later), as `http://HOST:PORT` or
        /// `https://HOST:PORT`. They are tried in turn until one responds.
        #[key(list("server", parsed()), default = ["http://127.0.0.1:2379"], name = "server")]
        pub servers: Vec<ServerUrl>,

        /// Prefix of the etcd keys. Each core registers as PREFIX/CLUSTER/cores/NODE.
        #[key(string(etcd_prefix), default = "quorate")]
        pub prefix: String,

        /// TTL of a core's etcd lease, and so how long a crashed core stays listed. Whole seconds,
        /// at least 5s.
        #[key(string(lease_ttl), default = "1m")]
        pub node_ttl: HumanDuration,

        /// User name for etcd authentication. Requires cluster.etcd.password. Unset by default.
        #[key(parsed().optional(), example = "quorate")]
        pub user: Option<String>,

        /// Password of cluster.etcd.user, given inline or as file:///PATH. Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/etcd-password")]
        pub password: Option<Secret>,

        /// PEM file with the CA certificate that verifies the etcd servers. By default, the
        /// system's root certificates are used.
        #[key(path().optional(), example = "/etc/quorate/etcd-ca.pem")]
        pub ca: Option<PathBuf>,

        /// PEM file with the client certificate to present to etcd. Requires cluster.etcd.key.
        /// Unset by default.
        #[key(path().optional(), example = "/etc/quorate/etcd.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of cluster.etcd.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/etcd.key")]
        pub key: Option<PathBuf>,
    }
}

section! {
    /// Settings for the "k8s" discovery strategy: cores are the pods behind a Kubernetes Service.
    pub struct K8sConfig {
        /// URL of the Kubernetes API server.
        #[key(parsed(), default = "https://kubernetes.default.svc:443")]
        pub apiserver: ServerUrl,

        /// Name of the Kubernetes Service that selects the core pods.
        #[key(string(k8s_name), default = "quorate-cores")]
        pub service_name: String,

        /// Kubernetes namespace of the Service that selects the core pods.
        #[key(string(k8s_name), default = "default")]
        pub namespace: String,

        /// How pods are addressed: "ip" for the pod's IP address, "dns" for
        /// 10-0-0-1.NAMESPACE.SUFFIX, or "hostname" for POD.SERVICE.NAMESPACE.SUFFIX
        /// (StatefulSets). SUFFIX is cluster.k8s.suffix.
        #[key(one_of(PodAddress::ALL, PodAddress::as_str), default = "ip")]
        pub address_type: PodAddress,

        /// Domain suffix of pod DNS names. The default is "pod.cluster.local" if
        /// cluster.k8s.address_type is "dns" and "svc.cluster.local" if it is "hostname".
        #[key(string(domain_name), default = "pod.cluster.local", example = "pod.example")]
        pub suffix: String,

        /// PEM file with the CA certificate that verifies the Kubernetes API server. The default is
        /// the file that Kubernetes mounts in each pod; change it for nodes outside Kubernetes.
        #[key(path(), default = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt")]
        pub ca: PathBuf,

        /// File with the service account token for the Kubernetes API. The default is the file that
        /// Kubernetes mounts in each pod; change it for nodes outside Kubernetes.
        #[key(path(), default = "/var/run/secrets/kubernetes.io/serviceaccount/token")]
        pub token: PathBuf,
    }
}

keywords! {
    pub enum DnsRecord {
        A = "a",
        Aaaa = "aaaa",
        Srv = "srv",
    }
}

keywords! {
    /// How a Kubernetes pod is addressed.
    pub enum PodAddress {
        Ip = "ip",
        /// `10-0-0-1.NAMESPACE.SUFFIX`.
        Dns = "dns",
        /// `HOSTNAME.SERVICE.NAMESPACE.SUFFIX`, for pods of a StatefulSet.
        Hostname = "hostname",
    }
}

/// Underscores are allowed because SRV names contain them.
fn domain_name(text: &str) -> Result<String, Problem> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    if name.len() <= MAX_DOMAIN_NAME_BYTES && name.split('.').all(is_label) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!("`{text}` is not a valid domain name"))
        .with_hint("use a name such as cores.example.com, without a port"))
}

fn multicast_group(text: &str) -> Result<Ipv4Addr, Problem> {
    let group = text.parse().ok().filter(Ipv4Addr::is_multicast);
    group.ok_or_else(|| {
        Problem::new(format!("`{text}` is not an IPv4 multicast address"))
            .with_hint("use an address from 224.0.0.0 to 239.255.255.255, such as 239.192.0.1")
    })
}

fn interface(text: &str) -> Result<Ipv4Addr, Problem> {
    let address = text.parse();
    address.map_err(|_| {
        Problem::new(format!("`{text}` is not an IPv4 address"))
            .with_hint("use the address of a local interface, or 0.0.0.0")
    })
}

fn etcd_prefix(text: &str) -> Result<String, Problem> {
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

fn lease_ttl(text: &str) -> Result<HumanDuration, Problem> {
    let ttl = whole_seconds(text)?;
    if ttl.get().as_secs() >= 5 {
        return Ok(ttl);
    }
    Err(Problem::new(format!(
        "{ttl} is less than 5s; the registration of a busy core could expire"
    )))
}

/// Validates the name of a Kubernetes object, which is later inserted into URL paths.
fn k8s_name(text: &str) -> Result<String, Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(format!(
        "`{text}` is not a valid Kubernetes name: use 1 to 63 lower-case letters, digits and `-`"
    )))
}
