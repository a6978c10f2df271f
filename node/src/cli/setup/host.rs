//! A host as the command line names it, and the configuration of its node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, ToSocketAddrs, UdpSocket};
use std::str::FromStr;

use quorate_admin::api::{Code, Problem};
use quorate_conf::CoreAddress;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::zone::Zone;
use toml::Value;

use crate::config::CREDENTIALS;

pub(super) const MQTT_PORT: u16 = 8883;
const ADMIN_PORT: u16 = 18083;

/// `NAME@HOST[,ZONE]`
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) name: NodeName,
    pub(super) zone: Option<Zone>,
    /// Set if the host is no longer at the address in its name, which cannot change.
    pub(super) moved_to: Option<String>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, zone) = match text.split_once(',') {
            Some((name, zone)) => (name, Some(zone.to_ascii_lowercase())),
            None => (text, None),
        };
        let name = NodeName::new(name).map_err(|error| error.to_string())?;
        let is_local = match name.host().parse::<IpAddr>() {
            Ok(address) => address.is_loopback() || address.is_unspecified(),
            Err(_) => name.host().eq_ignore_ascii_case("localhost"),
        };
        if is_local {
            return Err(format!("other hosts cannot connect to {}", name.host()));
        }
        let zone = zone.map(Zone::new).transpose();
        let zone = zone.map_err(|error| error.to_string())?;
        Ok(Self {
            name,
            zone,
            moved_to: None,
        })
    }
}

impl std::fmt::Display for Host {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.zone {
            Some(zone) => write!(formatter, "{},{}", self.name, zone.as_str()),
            None => write!(formatter, "{}", self.name),
        }
    }
}

impl Host {
    pub(super) fn address(&self) -> &str {
        self.moved_to.as_deref().unwrap_or(self.name.host())
    }

    /// Returns the address on which the node listens. Fails unless this machine is the host, or has
    /// the address that its configuration advertises.
    pub(super) fn wildcard_address(&self, advertised: Option<&str>) -> Result<IpAddr, Problem> {
        let wildcard = advertised.and_then(|host| self.wildcard_for(host).ok());
        wildcard.map_or_else(|| self.wildcard_for(self.address()), Ok)
    }

    fn wildcard_for(&self, host: &str) -> Result<IpAddr, Problem> {
        let refuse = |reason: String| {
            Problem::usage(format!("cannot set up {} here: {reason}", self.name)).with_hint(
                "run the command on that host, or name a new node after an address of this one; if \
                 the node has moved here, set transport.advertise, or invite it with --address",
            )
        };
        let addresses = (host, 0).to_socket_addrs();
        let addresses = addresses.map_err(|error| refuse(error.to_string()))?;
        let own: Vec<_> = addresses
            .filter(|address| UdpSocket::bind(address).is_ok())
            .collect();
        if own.is_empty() {
            return Err(refuse(format!("{host} is not an address of this machine")));
        }
        if own.iter().any(|address| address.is_ipv6()) {
            return Ok(Ipv6Addr::UNSPECIFIED.into());
        }
        Ok(Ipv4Addr::UNSPECIFIED.into())
    }

    pub(super) fn console_url(&self) -> String {
        format!("https://{}", with_port(self.address(), ADMIN_PORT))
    }
}

fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') {
        return format!("[{host}]:{port}");
    }
    format!("{host}:{port}")
}

pub(super) struct NodeSettings {
    pub(super) host: Host,
    pub(super) roles: Roles,
    pub(super) cluster_name: String,
    /// The cores that a replicant contacts.
    pub(super) seeds: Vec<String>,
    pub(super) wildcard: IpAddr,
}

impl NodeSettings {
    pub(super) fn check_ports(&self) -> Result<(), Problem> {
        let in_use = |port: u16, error: io::Error| {
            let error = format!("cannot listen on port {port}: {error}");
            Problem::new(Code::Unavailable, error).with_hint("stop the program that uses it")
        };
        let transport = CoreAddress::DEFAULT_PORT;
        UdpSocket::bind((self.wildcard, transport)).map_err(|error| in_use(transport, error))?;
        let mut ports = vec![ADMIN_PORT];
        ports.extend(self.roles.is_replicant().then_some(MQTT_PORT));
        for port in ports {
            TcpListener::bind((self.wildcard, port)).map_err(|error| in_use(port, error))?;
        }
        Ok(())
    }

    pub(super) fn to_toml(&self) -> String {
        let any = if self.wildcard.is_ipv6() {
            "[::]"
        } else {
            "0.0.0.0"
        };
        let name = Value::from(self.host.name.as_str());
        let roles = Value::from(match self.roles {
            Roles::Core => vec!["core"],
            Roles::Replicant => vec!["replicant"],
            Roles::Both => vec!["core", "replicant"],
        });
        let zone = match &self.host.zone {
            Some(zone) => format!("zone = {}", Value::from(zone.as_str())),
            None => String::from("# zone = \"eu-west-1a\""),
        };
        let cluster_name = Value::from(self.cluster_name.as_str());
        let mut text = format!(
            r#"# Written by `quorate setup`, which never changes it again. `quorate config example` lists all keys.
# systemd copies the files in {CREDENTIALS} from /etc/quorate at each start.

[node]
# The name cannot change once the node has data.
name = {name}
# Cores store the data, and replicants serve clients.
roles = {roles}
{zone}
# Admits replicants. Cores join with a token.
replicant_secret = "file://{CREDENTIALS}/replicant-secret"

[cluster]
name = {cluster_name}
"#
        );
        if self.roles == Roles::Replicant {
            let seeds = Value::from(self.seeds.clone());
            text.push_str(&format!(
                r#"# One of these cores must be running when the node joins. It then learns of the others.
discovery_strategy = "static"
static.seeds = {seeds}
"#
            ));
        }
        let transport_port = CoreAddress::DEFAULT_PORT;
        let advertise = match &self.host.moved_to {
            Some(host) => format!(
                "advertise = {}\n",
                Value::from(with_port(host, transport_port))
            ),
            None => String::new(),
        };
        let certificate =
            format!("cert = \"{CREDENTIALS}/server.pem\"\nkey = \"{CREDENTIALS}/server.key\"");
        text.push_str(&format!(
            r#"
# UDP between the nodes, which is always encrypted.
[transport]
bind = "{any}:{transport_port}"
{advertise}
# The console and the admin API.
[admin]
bind = "{any}:{ADMIN_PORT}"
{certificate}

# Clients must log in: see `quorate user add`.
[auth]
allow_anonymous = false
"#
        ));
        if self.roles.is_replicant() {
            text.push_str(&format!(
                r#"
# MQTT is served only over TLS.
[listeners.tcp.default]
enabled = false

[listeners.tls.default]
bind = "{any}:{MQTT_PORT}"
{certificate}
"#
            ));
        }
        text
    }
}
