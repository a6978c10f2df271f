//! The brokers that `quorate-compare` supports, with the configuration file and command line for
//! each.

use std::path::{Path, PathBuf};

/// A broker to benchmark, and the path of its executable.
#[derive(Clone, Debug)]
pub(super) struct Broker {
    pub(super) kind: Kind,
    pub(super) program: PathBuf,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Mosquitto,
    Rumqttd,
    Quorate {
        /// Configuration template. `{port}` is replaced with `Ports::mqtt_3`, `{port5}` with
        /// `Ports::mqtt_5`, and `{folder}` with the run's temporary directory.
        configuration: String,
        /// Argument templates. `{config}` is replaced with the path of the configuration file, and
        /// `{folder}` as above.
        arguments: Vec<String>,
    },
}

/// The ports a broker should listen on. rumqttd needs a separate port for each MQTT version; the
/// other brokers serve both versions on `mqtt_3`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    pub(super) mqtt_3: u16,
    pub(super) mqtt_5: u16,
}

/// rumqttd infers the format from the extension; mosquitto ignores it.
const CONFIG_FILE: &str = "broker.toml";

impl Broker {
    pub(super) const fn name(&self) -> &'static str {
        match self.kind {
            Kind::Mosquitto => "mosquitto",
            Kind::Rumqttd => "rumqttd",
            Kind::Quorate { .. } => "quorate",
        }
    }

    pub(super) fn config_file(dir: &Path) -> PathBuf {
        dir.join(CONFIG_FILE)
    }

    pub(super) fn arguments(&self, dir: &Path) -> Vec<String> {
        let config = Self::config_file(dir).display().to_string();
        let dir = dir.display().to_string();
        match &self.kind {
            Kind::Mosquitto => vec!["-c".to_owned(), config],
            Kind::Rumqttd => vec!["--config".to_owned(), config],
            Kind::Quorate { arguments, .. } => arguments
                .iter()
                .map(|template| {
                    template
                        .replace("{config}", &config)
                        .replace("{folder}", &dir)
                })
                .collect(),
        }
    }

    /// Returns the port on which this broker accepts the given MQTT version.
    pub(super) const fn port(&self, ports: Ports, is_version_5: bool) -> u16 {
        match self.kind {
            Kind::Rumqttd if is_version_5 => ports.mqtt_5,
            _ => ports.mqtt_3,
        }
    }

    /// Returns the contents of the configuration file. All other settings keep the broker's
    /// defaults.
    pub(super) fn configuration(&self, ports: Ports, dir: &Path) -> String {
        let Ports { mqtt_3, mqtt_5 } = ports;
        match &self.kind {
            // `user root`: when started as root, mosquitto would otherwise switch to a user that
            // may not exist.
            Kind::Mosquitto => format!(
                "listener {mqtt_3} 127.0.0.1\n\
                 allow_anonymous true\n\
                 persistence false\n\
                 max_queued_messages 0\n\
                 max_connections -1\n\
                 log_type error\n\
                 user root\n"
            ),
            Kind::Rumqttd => rumqttd_configuration(mqtt_3, mqtt_5),
            Kind::Quorate { configuration, .. } => configuration
                .replace("{port5}", &mqtt_5.to_string())
                .replace("{port}", &mqtt_3.to_string())
                .replace("{folder}", &dir.display().to_string()),
        }
    }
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

    const PORTS: Ports = Ports {
        mqtt_3: 1001,
        mqtt_5: 1002,
    };

    fn broker(kind: Kind) -> Broker {
        let program = "broker".into();
        Broker { kind, program }
    }

    #[test]
    fn placeholders_are_substituted() {
        let broker = broker(Kind::Quorate {
            configuration: "listen {port} and {port5} in {folder}".to_owned(),
            arguments: vec!["--config".to_owned(), "{config}".to_owned()],
        });
        let dir = Path::new("somewhere");
        let config = broker.configuration(PORTS, dir);
        assert_eq!(config, "listen 1001 and 1002 in somewhere");
        assert_eq!(broker.arguments(dir), ["--config", "somewhere/broker.toml"]);
    }

    #[test]
    fn only_rumqttd_uses_separate_mqtt_5_port() {
        let (mosquitto, rumqttd) = (broker(Kind::Mosquitto), broker(Kind::Rumqttd));
        let ports = [&mosquitto, &rumqttd].map(|broker| broker.port(PORTS, true));
        assert_eq!(ports, [1001, 1002]);
        for port in ["127.0.0.1:1001", "127.0.0.1:1002"] {
            assert!(rumqttd.configuration(PORTS, Path::new("")).contains(port));
        }
    }
}
