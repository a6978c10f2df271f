//! Converts each bridge into MQTT connectors: one for each direction and pair of prefixes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_admin::api::Problem;
use quorate_model::access::{
    Action, NameMatcher, Permission, Rule, RuleError, RuleTopic, UserName,
};
use quorate_model::topic::filter::TopicFilter;

use super::Host;
use super::section::{Line, Rejection, Section, Warnings};
use super::settings::push_entry;
use crate::admin::DeclaredObjects;

/// Where systems keep the CAs that a connector trusts by default. These would not fit into its
/// settings.
const SYSTEM_CA_PATHS: [&str; 4] = [
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/ssl/cert.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

#[derive(Default)]
pub(super) struct Connectors {
    pub(super) declarations: String,
    /// The rules that let the sources publish.
    pub(super) grants: Vec<Rule>,
    names: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Out,
    In,
}

/// What the `topic` lines of one connector have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Mapping {
    direction: Direction,
    local_prefix: String,
    remote_prefix: String,
}

/// The topic filters of each connector, without their prefix.
type Topics = BTreeMap<Mapping, Vec<String>>;

struct Bridge {
    topics: Topics,
    url: String,
    /// The options that all of its connectors have, in TOML.
    options: String,
    client_id: Option<String>,
    sends_retain: bool,
}

pub(super) fn convert(
    bridges: Vec<(Line, Section)>,
    host: &dyn Host,
    warnings: &mut Warnings,
) -> Result<Connectors, Problem> {
    let mut connectors = Connectors::default();
    for (connection, section) in bridges {
        let bridge = Bridge::new(&connection, section, host, warnings);
        let added = bridge.and_then(|bridge| connectors.add(&connection, &bridge));
        if let Err(rejection) = added {
            let subject = format!("the bridge {}", connection.first_word());
            warnings.reject(&subject, rejection)?;
        }
    }
    Ok(connectors)
}

impl Connectors {
    fn add(&mut self, connection: &Line, bridge: &Bridge) -> Result<(), Rejection> {
        let mut text = String::new();
        let mut grants = Vec::new();
        for (index, (mapping, patterns)) in bridge.topics.iter().enumerate() {
            let name = self.reserve_name(connection.first_word(), mapping.direction);
            text.push_str(&bridge.declare(&name, mapping, patterns));
            if let Some(id) = bridge.client_id_of(index, mapping.direction) {
                push_entry(&mut text, "options.client_id", id);
            }
            if mapping.direction == Direction::In {
                for filter in with_prefix(&mapping.local_prefix, patterns) {
                    let rule = grant(&name, &filter).map_err(|error| connection.error(error))?;
                    grants.push(rule);
                }
            }
        }
        // An invalid declaration would keep the node from starting.
        if let Err(problem) = DeclaredObjects::parse(&text) {
            // The error starts with a line number in text that the user never sees.
            let error = problem.error.as_str();
            let reason = error.split_once(": ").map_or(error, |(_, reason)| reason);
            return Err(connection.unsupported(reason));
        }
        self.declarations.push_str(&text);
        self.grants.extend(grants);
        Ok(())
    }

    fn reserve_name(&mut self, bridge: &str, direction: Direction) -> String {
        let stem = bridge.replace(|ch: char| !ch.is_ascii_alphanumeric() && ch != '_', "-");
        let suffix = match direction {
            Direction::Out => "out",
            Direction::In => "in",
        };
        let mut name = format!("{stem}-{suffix}");
        let mut number = 1;
        while !self.names.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{suffix}-{number}");
        }
        name
    }
}

fn with_prefix(prefix: &str, patterns: &[String]) -> Vec<String> {
    let filters = patterns.iter().map(|pattern| format!("{prefix}{pattern}"));
    filters.collect()
}

fn grant(source: &str, filter: &str) -> Result<Rule, RuleError> {
    let topic = RuleTopic::filter(&filter.replace("${", "${$}{"))?;
    let mut rule = Rule::new(Permission::Allow, Action::Publish, topic);
    rule.user = NameMatcher::exact(&format!("{}{source}", UserName::SOURCE_PREFIX))?;
    Ok(rule)
}

impl Bridge {
    fn new(
        connection: &Line,
        mut section: Section,
        host: &dyn Host,
        warnings: &mut Warnings,
    ) -> Result<Self, Rejection> {
        let Some(address) = section.take("address") else {
            return Err(connection.error("the bridge has no `address`").into());
        };
        if !section.has("topic") {
            return Err(connection.error("the bridge has no `topic`").into());
        }
        section.check_rest()?;
        let mut options = String::new();
        let has_tls = take_tls(&mut section, host, &mut options)?;
        let url = url(&address, has_tls)?;
        if address.further_words().next().is_some() {
            warnings.add(&address, "only the first address is used");
        }

        let mut topics = Topics::new();
        for line in section.take_all("topic") {
            add_topic(&line, &mut topics, warnings)?;
        }
        match section.take("bridge_protocol_version") {
            Some(line) => push_entry(&mut options, "options.protocol", protocol(&line, warnings)?),
            // mosquitto extends 3.1.1 to keep RETAIN and stop loops. A connector needs 5 for that.
            None => warnings.add(
                connection,
                "uses MQTT 5, unless you set `bridge_protocol_version`",
            ),
        }
        for name in ["username", "password"] {
            if let Some(line) = section.take(&format!("remote_{name}")) {
                push_entry(&mut options, &format!("options.{name}"), line.value);
            }
        }
        let client_id = section.take("remote_clientid");
        if let Some(line) = &client_id
            && topics.len() > 1
        {
            warnings.add(
                line,
                "each connector needs its own ID, so some get a suffix such as `-2`",
            );
        }
        let sends_retain = section.take_boolean("bridge_outgoing_retain")?;
        section.report_rest(warnings);
        Ok(Self {
            topics,
            url,
            options,
            client_id: client_id.map(|line| line.value),
            sends_retain: sends_retain.unwrap_or(true),
        })
    }

    fn declare(&self, name: &str, mapping: &Mapping, patterns: &[String]) -> String {
        let (kind, prefix) = match mapping.direction {
            Direction::Out => ("sink", &mapping.local_prefix),
            Direction::In => ("source", &mapping.remote_prefix),
        };
        let mut text = format!("\n[[{kind}]]\n");
        push_entry(&mut text, "name", name);
        push_entry(&mut text, "url", self.url.as_str());
        push_entry(&mut text, "topics", with_prefix(prefix, patterns));
        // A mosquitto bridge drops messages rather than hold up publishers or later messages.
        match mapping.direction {
            Direction::Out => {
                push_entry(&mut text, "overflow", "drop-oldest");
                push_entry(&mut text, "options.pipeline", true);
                push_entry(&mut text, "options.retain", self.sends_retain);
            }
            Direction::In => push_entry(&mut text, "options.skip_rejected", true),
        }
        for (key, prefix) in [
            ("options.local_prefix", &mapping.local_prefix),
            ("options.remote_prefix", &mapping.remote_prefix),
        ] {
            if !prefix.is_empty() {
                push_entry(&mut text, key, prefix.as_str());
            }
        }
        text.push_str(&self.options);
        text
    }

    /// A source that keeps the ID resumes the bridge's session with all of its subscriptions, so
    /// it may do so only if it is the only connector.
    fn client_id_of(&self, index: usize, direction: Direction) -> Option<String> {
        let id = self.client_id.as_ref()?;
        let is_first_sink = index == 0 && direction == Direction::Out;
        if is_first_sink || self.topics.len() == 1 {
            Some(id.clone())
        } else {
            Some(format!("{id}-{}", index + 1))
        }
    }
}

/// Returns whether the bridge uses TLS, which it does if it trusts any CA.
fn take_tls(
    section: &mut Section,
    host: &dyn Host,
    options: &mut String,
) -> Result<bool, Rejection> {
    let mut has_tls = false;
    if let Some(line) = section.take("bridge_cafile") {
        has_tls = true;
        if !is_system_store(&line) {
            let pem = line.read(host)?;
            // An empty option would select the system's CAs.
            if !pem.contains("CERTIFICATE") {
                return Err(line.unsupported("the file holds no PEM certificate"));
            }
            if pem.contains("PRIVATE KEY") {
                return Err(line.unsupported("the file also holds a private key; separate them"));
            }
            push_entry(options, "options.tls_ca", pem);
        }
    } else if let Some(line) = section.take("bridge_capath") {
        has_tls = true;
        if !is_system_store(&line) {
            return Err(line.unsupported(line.group.reason));
        }
    }
    if !has_tls && section.take_enabled("bridge_tls_use_os_certs")?.is_none() {
        return Ok(false);
    }
    for (name, key) in [
        ("bridge_certfile", "options.tls_cert"),
        ("bridge_keyfile", "options.tls_key"),
    ] {
        if let Some(line) = section.take(name) {
            let pem = line.read(host)?;
            // Unlike the key, the certificate is visible to every viewer and replicant.
            if name == "bridge_certfile" && pem.contains("PRIVATE KEY") {
                return Err(line.unsupported("move the private key to a file of its own"));
            }
            push_entry(options, key, pem);
        }
    }
    Ok(true)
}

fn is_system_store(line: &Line) -> bool {
    SYSTEM_CA_PATHS.contains(&line.value.trim_end_matches('/'))
}

fn url(address: &Line, has_tls: bool) -> Result<String, Problem> {
    let scheme = if has_tls { "mqtts" } else { "mqtt" };
    let text = address.first_word();
    // The default port is the same with TLS, and an IPv6 address always has a port.
    let (name, port) = text.rsplit_once(':').unwrap_or((text, "1883"));
    let name = name.trim_matches(['[', ']']);
    if name.is_empty() || name.contains(['/', '@', '?']) || port.parse::<u16>().is_err() {
        return Err(address.error("expected `HOST[:PORT]`"));
    }
    if name.contains(':') {
        Ok(format!("{scheme}://[{name}]:{port}"))
    } else {
        Ok(format!("{scheme}://{name}:{port}"))
    }
}

fn protocol(line: &Line, warnings: &mut Warnings) -> Result<&'static str, Problem> {
    match line.first_word() {
        "mqttv50" => Ok("5"),
        "mqttv311" | "mqttv31" => {
            let message = "uses MQTT 3.1.1, so live incoming messages are not retained, and a \
                           topic that is bridged both ways returns each message once; prefer \
                           `mqttv50`";
            warnings.add(line, message);
            Ok("3.1.1")
        }
        _ => Err(line.error("expected `mqttv50`, `mqttv311` or `mqttv31`")),
    }
}

/// Parses `PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]`.
fn add_topic(line: &Line, topics: &mut Topics, warnings: &mut Warnings) -> Result<(), Problem> {
    let pattern = unquote_empty(line.first_word());
    let mut words = line.further_words();
    let direction = words.next().unwrap_or("out").to_ascii_lowercase();
    let directions = match direction.as_str() {
        "out" => vec![Direction::Out],
        "in" => vec![Direction::In],
        "both" => vec![Direction::Out, Direction::In],
        _ => return Err(line.error("expected the direction `in`, `out` or `both`")),
    };
    match words.next() {
        Some("1") => {}
        None | Some("0" | "2") => warnings.add(line, "uses QoS 1, which can repeat a message"),
        Some(_) => return Err(line.error("expected the QoS 0, 1 or 2")),
    }
    let local_prefix = words.next().map_or("", unquote_empty);
    let remote_prefix = words.next().map_or("", unquote_empty);
    let local = format!("{local_prefix}{pattern}");
    let remote = format!("{remote_prefix}{pattern}");
    for filter in [&local, &remote] {
        TopicFilter::new(filter.as_str()).map_err(|error| line.error(error))?;
    }
    if local.starts_with("$SYS/") || local.starts_with("$share/") {
        warnings.not_converted(line, "local topics under $SYS and $share are not bridged");
        return Ok(());
    }
    for direction in directions {
        let mapping = Mapping {
            direction,
            local_prefix: local_prefix.to_owned(),
            remote_prefix: remote_prefix.to_owned(),
        };
        topics.entry(mapping).or_default().push(pattern.to_owned());
    }
    Ok(())
}

fn unquote_empty(word: &str) -> &str {
    if word == "\"\"" { "" } else { word }
}
