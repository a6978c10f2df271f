//! The brokers that `quorate-compare` supports, with the configuration file and command line for
//! each.

use std::path::{Path, PathBuf};

use super::scenario::Scenario;

/// A broker to benchmark, and the path of its executable.
#[derive(Clone, Debug)]
pub(super) struct Broker {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) program: PathBuf,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Mosquitto,
    Rumqttd,
    Nats,
    /// Three servers that replicate their JetStream streams.
    NatsCluster,
    Quorate {
        /// Configuration template. `{port}` is replaced with the first port, `{port5}` with the
        /// next one, and `{folder}` with the run's temporary directory.
        configuration: String,
        /// Argument templates. `{config}` is replaced with the path of the configuration file, and
        /// `{folder}` as above.
        arguments: Vec<String>,
    },
    /// `quorate dev`: three cores and two replicants.
    QuorateCluster,
}

/// Number of consecutive ports that a broker may use, from the `first_port` that it is given.
pub(super) const PORT_COUNT: u16 = 2 * NATS_CLUSTER_SIZE;
const NATS_CLUSTER_SIZE: u16 = 3;

/// The configuration template of a single Quorate node, unless the user gives one.
pub(super) const QUORATE_CONFIGURATION: &str = r#"[node]
name = "n@127.0.0.1"
data_dir = "{folder}/data"
[broker]
threads = 1
[listeners.tcp.default]
bind = "127.0.0.1:{port}"
"#;

impl Broker {
    pub(super) const fn is_cluster(&self) -> bool {
        matches!(self.kind, Kind::NatsCluster | Kind::QuorateCluster)
    }

    /// Returns how many times to start `program`. The processes are numbered from 0.
    pub(super) const fn process_count(&self) -> u16 {
        match self.kind {
            Kind::NatsCluster => NATS_CLUSTER_SIZE,
            _ => 1,
        }
    }

    pub(super) fn supports(&self, scenario: &Scenario) -> bool {
        match self.kind {
            Kind::Nats | Kind::NatsCluster => !(scenario.is_version_5() || scenario.is_shared()),
            _ => true,
        }
    }

    /// rumqttd infers the format from the extension; the others ignore it.
    pub(super) fn config_file(dir: &Path, process: u16) -> PathBuf {
        dir.join(format!("broker{process}.toml"))
    }

    pub(super) fn arguments(&self, first_port: u16, dir: &Path, process: u16) -> Vec<String> {
        let config = Self::config_file(dir, process).display().to_string();
        let dir = dir.display().to_string();
        match &self.kind {
            Kind::Mosquitto | Kind::Nats | Kind::NatsCluster => vec!["-c".to_owned(), config],
            Kind::Rumqttd => vec!["--config".to_owned(), config],
            Kind::Quorate { arguments, .. } => arguments
                .iter()
                .map(|template| {
                    template
                        .replace("{config}", &config)
                        .replace("{folder}", &dir)
                })
                .collect(),
            Kind::QuorateCluster => vec![
                "dev".to_owned(),
                format!("--dir={dir}/data"),
                format!("--port={first_port}"),
            ],
        }
    }

    /// Returns the ports for subscribers and for publishers, which a cluster serves on different
    /// nodes. rumqttd needs a separate port for each MQTT version.
    pub(super) const fn client_ports(&self, first_port: u16, is_version_5: bool) -> [u16; 2] {
        match self.kind {
            Kind::Rumqttd if is_version_5 => [first_port + 1; 2],
            Kind::NatsCluster | Kind::QuorateCluster => [first_port, first_port + 1],
            _ => [first_port; 2],
        }
    }

    /// Returns the contents of the configuration file. All other settings keep the broker's
    /// defaults.
    pub(super) fn configuration(&self, first_port: u16, dir: &Path, process: u16) -> String {
        match &self.kind {
            // `user root`: when started as root, mosquitto would otherwise switch to a user that
            // may not exist.
            Kind::Mosquitto => format!(
                "listener {first_port} 127.0.0.1\n\
                 allow_anonymous true\n\
                 persistence false\n\
                 max_queued_messages 0\n\
                 max_connections -1\n\
                 log_type error\n\
                 user root\n"
            ),
            Kind::Rumqttd => rumqttd_configuration(first_port, first_port + 1),
            Kind::Nats => nats_configuration(first_port, dir, process),
            Kind::NatsCluster => {
                let routes = nats_cluster_configuration(first_port + NATS_CLUSTER_SIZE, process);
                nats_configuration(first_port, dir, process) + &routes
            }
            Kind::Quorate { configuration, .. } => configuration
                .replace("{port5}", &(first_port + 1).to_string())
                .replace("{port}", &first_port.to_string())
                .replace("{folder}", &dir.display().to_string()),
            Kind::QuorateCluster => String::new(),
        }
    }
}

/// The MQTT listener needs JetStream. Port -1 puts the unused NATS listener on any free port.
/// Each QoS 1 subscription is a consumer, of which NATS allows only 1,000 by default.
fn nats_configuration(first_port: u16, dir: &Path, process: u16) -> String {
    format!(
        "server_name: n{process}\n\
         listen: \"127.0.0.1:-1\"\n\
         jetstream {{ store_dir: \"{}/data{process}\", limits {{ default_max_consumers: -1 }} }}\n\
         mqtt {{ listen: \"127.0.0.1:{}\" }}\n",
        dir.display(),
        first_port + process
    )
}

fn nats_cluster_configuration(first_route_port: u16, process: u16) -> String {
    let ports = first_route_port..first_route_port + NATS_CLUSTER_SIZE;
    let routes: Vec<_> = ports
        .map(|port| format!("\"nats://127.0.0.1:{port}\""))
        .collect();
    format!(
        "cluster {{ name: bench, listen: \"127.0.0.1:{}\", routes: [{}] }}\n",
        first_route_port + process,
        routes.join(", ")
    )
}

/// Based on rumqttd's sample configuration, with different ports, connection limit and payload
/// limit (20 KB in the sample), and with only the MQTT-over-TCP listeners.
fn rumqttd_configuration(mqtt_3: u16, mqtt_5: u16) -> String {
    let listener = |version: &str, port: u16| {
        format!(
            "[{version}.1]\n\
             name = \"{version}\"\n\
             listen = \"127.0.0.1:{port}\"\n\
             next_connection_delay_ms = 0\n\
             [{version}.1.connections]\n\
             connection_timeout_ms = 60000\n\
             max_payload_size = 1048576\n\
             max_inflight_count = 100\n\
             dynamic_filters = true\n"
        )
    };
    format!(
        "id = 0\n\
         [router]\n\
         id = 0\n\
         max_connections = 50000\n\
         max_outgoing_packet_count = 200\n\
         max_segment_size = 104857600\n\
         max_segment_count = 10\n\
         {}{}",
        listener("v4", mqtt_3),
        listener("v5", mqtt_5)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(kind: Kind) -> Broker {
        let program = "broker".into();
        Broker {
            name: "broker",
            kind,
            program,
        }
    }

    #[test]
    fn placeholders_are_substituted() {
        let broker = broker(Kind::Quorate {
            configuration: "listen {port} and {port5} in {folder}".to_owned(),
            arguments: vec!["--config".to_owned(), "{config}".to_owned()],
        });
        let dir = Path::new("somewhere");
        let config = broker.configuration(1001, dir, 0);
        assert_eq!(config, "listen 1001 and 1002 in somewhere");
        assert_eq!(
            broker.arguments(1001, dir, 0),
            ["--config", "somewhere/broker0.toml"]
        );
    }

    #[test]
    fn only_rumqttd_uses_separate_mqtt_5_port() {
        let mosquitto = broker(Kind::Mosquitto);
        let rumqttd = broker(Kind::Rumqttd);
        let ports = [&mosquitto, &rumqttd].map(|broker| broker.client_ports(1001, true)[0]);
        assert_eq!(ports, [1001, 1002]);
        for port in ["127.0.0.1:1001", "127.0.0.1:1002"] {
            assert!(rumqttd.configuration(1001, Path::new(""), 0).contains(port));
        }
    }

    #[test]
    fn nats_skips_features_that_it_lacks() {
        let supports = |line| broker(Kind::Nats).supports(&Scenario::parse(line).unwrap());
        assert!(supports("fan-in --qos 2") && supports("open-suite pairs"));
        for line in ["shared", "open-suite fan-in", "pairs --mqtt 5"] {
            assert!(!supports(line), "{line}");
        }
    }
}
