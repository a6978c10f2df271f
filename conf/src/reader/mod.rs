//! Parses untyped configuration values, already merged from all their sources, into a [`Config`].
//!
//! This file reads the smaller sections. `cluster`, `listeners` and `mqtt` read the sections of
//! those names, and `parsers` holds the parsers for single values.

mod cluster;
mod listeners;
mod mqtt;
mod parsers;

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::str::FromStr;

use parsers::{
    boolean, duration, file_path, integer_in, one_of, or_off, size_in, socket_address, to_problem,
    unknown_value,
};
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;

use crate::config::{
    AdminConfig, AuthConfig, BrokerConfig, Config, LogConfig, LogFormat, NodeConfig,
    SessionsConfig, SubscribeConfig, TransportConfig,
};
use crate::cookie::read_secret;
use crate::host_port::HostPort;
use crate::log_filter::LogFilter;
use crate::merged::MergedLayers;
use crate::pki::Pki;
use crate::problem::Problem;
use crate::secret::Secret;
use crate::setting::entry_path;

/// Reads the configuration one section at a time, and continues after an invalid value so that all
/// problems are reported together. Its methods return `None` for an invalid value or section after
/// recording the reason in `problems`. That is why they read every key before they apply `?` to any
/// result.
pub(crate) struct Reader<'a> {
    merged: &'a MergedLayers,
    /// Errors that prevent the configuration from loading.
    pub(crate) problems: Vec<Problem>,
    /// Findings that are reported but do not prevent loading.
    pub(crate) warnings: Vec<Problem>,
}

/// Lower bound for `sessions.max_log_bytes`. The log of messages for persistent sessions is split
/// into shards; this size leaves room for a few maximum-size entries in each.
const MIN_LOG_BYTES: u64 = 64_000_000;

const AUTO_THREADS: &str = "auto";
const MAX_THREADS: u16 = 64;

impl<'a> Reader<'a> {
    pub(crate) fn new(merged: &'a MergedLayers) -> Self {
        Self {
            merged,
            problems: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn config(&mut self) -> Option<Config> {
        let node = self.node();
        let cluster = self.cluster();
        let name = node.as_ref().map(|node| &node.name);
        let transport = self.transport(name);
        let broker = self.broker();
        let mqtt = self.mqtt();
        let roles = node.as_ref().map(|node| node.roles);
        let listeners = self.listeners(roles, mqtt.as_ref());
        // How long a SUBACK may be delayed while the subscription propagates to all nodes.
        let visibility_wait = self.required("subscribe.visibility_wait", duration);
        let sessions = self.sessions();
        let auth = self.auth();
        let admin_bind = self.required("admin.bind", socket_address);
        let log = self.log();
        Some(Config {
            node: node?,
            cluster: cluster?,
            transport: transport?,
            broker: broker?,
            listeners: listeners?,
            mqtt: mqtt?,
            subscribe: SubscribeConfig {
                visibility_wait: visibility_wait?,
            },
            sessions: sessions?,
            auth: auth?,
            admin: AdminConfig { bind: admin_bind? },
            log: log?,
        })
    }

    fn node(&mut self) -> Option<NodeConfig> {
        let name = self.required("node.name", parse_node_name);
        let roles = self.roles();
        let data_dir = self.required("node.data_dir", file_path);
        // Credentials for joining a cluster: a secret shared by all nodes, and a join token.
        let cookie = self.secret("node.cookie", "cookie");
        let token = self.secret("node.token", "token");
        Some(NodeConfig {
            name: name?,
            roles: roles?,
            data_dir: data_dir?,
            cookie: cookie?,
            token: token?,
        })
    }

    /// Reads the limits of the log of messages for persistent sessions. A *backlog* is the messages
    /// stored for one offline client. `or_off` also accepts `off`, meaning no limit.
    fn sessions(&mut self) -> Option<SessionsConfig> {
        let max_log_bytes = size_in(MIN_LOG_BYTES..=u64::MAX);
        let max_log_bytes = self.required("sessions.max_log_bytes", max_log_bytes);
        let max_message_age = self.required("sessions.max_message_age", or_off(duration));
        let positive = 1..=u32::MAX;
        let max_backlog_messages = self.required(
            "sessions.max_backlog_messages",
            or_off(integer_in(positive)),
        );
        let max_backlog_bytes = or_off(size_in(1..=u64::MAX));
        let max_backlog_bytes = self.required("sessions.max_backlog_bytes", max_backlog_bytes);
        let min_free_disk = self.required("sessions.min_free_disk", size_in(0..=u64::MAX));
        Some(SessionsConfig {
            max_log_bytes: max_log_bytes?,
            max_message_age: max_message_age?,
            max_backlog_messages: max_backlog_messages?,
            max_backlog_bytes: max_backlog_bytes?,
            min_free_disk: min_free_disk?,
        })
    }

    /// Reads an optional secret, given inline or as a file. `label` names it in error messages.
    fn secret(&mut self, key: &str, label: &str) -> Option<Option<Secret>> {
        let secret = self.optional(key, |text| read_secret(label, text));
        secret.map(|secret| {
            secret.map(|(secret, warning)| {
                self.warnings.extend(warning);
                secret
            })
        })
    }

    fn roles(&mut self) -> Option<Roles> {
        let key = "node.roles";
        let (names, origin) = self.merged.get_list(key)?;
        match parse_roles(&names) {
            Ok(roles) => Some(roles),
            Err(problem) => {
                self.problems
                    .push(problem.for_key(key).with_origin(&origin));
                None
            }
        }
    }

    /// Reads the settings for connections between nodes. `name` is this node's name, or `None` if
    /// the `[node]` section is invalid.
    fn transport(&mut self, name: Option<&NodeName>) -> Option<TransportConfig> {
        let bind = self.required("transport.bind", socket_address);
        let advertise = self.optional("transport.advertise", parse_host_port);
        let pki = self.pki();
        let dial = self.dial();
        let bind = bind?;
        let advertise = match advertise? {
            Some(advertise) => advertise,
            // By default, advertise the host part of the node's `NAME@HOST` name.
            None => HostPort::for_node(name?, bind.port()),
        };
        Some(TransportConfig {
            bind,
            advertise,
            pki: pki?,
            dial: dial?,
        })
    }

    /// Reads the transport's CA, certificate and key, which must be set together. A partial set is
    /// recorded as a problem but read as unset, so that the other checks still run.
    fn pki(&mut self) -> Option<Option<Pki>> {
        let keys = ["transport.ca", "transport.cert", "transport.key"];
        let [ca, cert, key] = keys.map(|key| self.optional(key, file_path));
        let (ca, cert, key) = (ca?, cert?, key?);
        let is_set = [&ca, &cert, &key].map(Option::is_some);
        let (missing, present): (Vec<_>, Vec<_>) = keys
            .into_iter()
            .zip(is_set)
            .partition(|(_, is_set)| !is_set);
        if let (Some((first, _)), false) = (present.first(), missing.is_empty()) {
            let missing: Vec<&str> = missing.into_iter().map(|(key, _)| key).collect();
            let origin = self.merged.get_string(first).map(|(_, origin)| origin);
            let problem = Problem::new(format!("also requires {}", missing.join(" and ")))
                .for_key(first)
                .with_hint(
                    "set all of ca, cert and key, or none of them to use the cluster's built-in \
                     CA",
                );
            self.problems.push(match origin {
                Some(origin) => problem.with_origin(&origin),
                None => problem,
            });
        }
        Some(match (ca, cert, key) {
            (Some(ca), Some(cert), Some(key)) => Some(Pki { ca, cert, key }),
            _ => None,
        })
    }

    /// Reads `transport.dial`, which overrides the addresses at which this node reaches its peers.
    fn dial(&mut self) -> Option<BTreeMap<NodeName, HostPort>> {
        let mut dial = BTreeMap::new();
        let problem_count = self.problems.len();
        for (entry, (text, origin)) in self.merged.get_table("transport.dial") {
            let target =
                parse_node_name(&entry).and_then(|name| Ok((name, parse_host_port(&text)?)));
            match target {
                Ok((name, target)) => {
                    dial.insert(name, target);
                }
                Err(problem) => {
                    let path = entry_path("transport.dial", &entry);
                    self.problems
                        .push(problem.for_key(&path).with_origin(&origin));
                }
            }
        }
        (self.problems.len() == problem_count).then_some(dial)
    }

    fn broker(&mut self) -> Option<BrokerConfig> {
        let threads = self.required("broker.threads", parse_threads)?;
        Some(BrokerConfig { threads })
    }

    fn auth(&mut self) -> Option<AuthConfig> {
        let allow_anonymous = self.required("auth.allow_anonymous", boolean);
        let scram_users = self.optional("auth.scram_users", file_path);
        Some(AuthConfig {
            allow_anonymous: allow_anonymous?,
            scram_users: scram_users?,
        })
    }

    fn log(&mut self) -> Option<LogConfig> {
        let level = self.required("log.level", |text| {
            LogFilter::new(text).map_err(|error| to_problem(&error).with_hint(error.hint()))
        });
        let format = self.required(
            "log.format",
            one_of([LogFormat::Text, LogFormat::Json], LogFormat::as_str),
        );
        Some(LogConfig {
            level: level?,
            format: format?,
        })
    }

    /// Returns `None` if the value is invalid, and `Some(None)` if the key is unset.
    fn optional<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, Problem>,
    ) -> Option<Option<T>> {
        let Some((text, origin)) = self.merged.get_string(key) else {
            return Some(None);
        };
        match parse(&text) {
            Ok(value) => Some(Some(value)),
            Err(problem) => {
                self.problems
                    .push(problem.for_key(key).with_origin(&origin));
                None
            }
        }
    }

    /// Reads a key that has a default in the schema. Returns `None` if the value is invalid.
    fn required<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, Problem>,
    ) -> Option<T> {
        let value = self.optional(key, parse)?;
        assert!(value.is_some(), "{key} has no default");
        value
    }
}

fn parse_node_name(text: &str) -> Result<NodeName, Problem> {
    NodeName::new(text).map_err(to_problem)
}

fn parse_host_port(text: &str) -> Result<HostPort, Problem> {
    HostPort::from_str(text).map_err(to_problem)
}

/// Returns `None`, meaning one thread per CPU, for `auto` and 0.
fn parse_threads(text: &str) -> Result<Option<NonZeroU16>, Problem> {
    if text == AUTO_THREADS {
        return Ok(None);
    }
    let number = integer_in(0..=MAX_THREADS)(text);
    let number = number.map_err(|problem| problem.with_hint("`auto` uses one thread per CPU"))?;
    Ok(NonZeroU16::new(number))
}

/// Parses `node.roles`. A core is a Raft member, a replicant serves MQTT clients, and a node can be
/// both.
fn parse_roles(names: &[String]) -> Result<Roles, Problem> {
    let (mut core, mut replicant) = (false, false);
    for name in names {
        match name.as_str() {
            "core" => core = true,
            "replicant" => replicant = true,
            other => return Err(unknown_value(other, &["core", "replicant"])),
        }
    }
    match (core, replicant) {
        (true, true) => Ok(Roles::Both),
        (true, false) => Ok(Roles::Core),
        (false, true) => Ok(Roles::Replicant),
        (false, false) => Err(Problem::new("at least one role is required")
            .with_hint("set node.roles to [\"core\"], or remove it to use both roles")),
    }
}
