//! The names and ports of the nodes of `quorate dev`.
//!
//! They are chosen once and saved in the cluster directory, so that restarted nodes keep their
//! addresses. A saved cluster can grow but not shrink.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_admin::api::{Code, Problem};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ports::{Probe, allocate, probe_tcp, probe_udp};

/// Name of the saved plan in the cluster directory.
const PLAN_FILE: &str = "dev.json";
pub(super) const HOST: &str = "127.0.0.1";
const DEFAULT_CORES: u16 = 3;
const DEFAULT_REPLICANTS: u16 = 2;
const BASE_TRANSPORT_PORT: u16 = 4370;
const BASE_ADMIN_PORT: u16 = 18083;
/// Each node prefers the ports at its own offset from the base ports, so that the addresses in a
/// user's scripts stay valid from one run to the next. Cores count from 0 and replicants from this
/// offset, which leaves room for the maximum number of cores.
const REPLICANT_PORT_OFFSET: u16 = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    pub(super) cores: Vec<PlannedNode>,
    #[serde(default)]
    pub(super) replicants: Vec<PlannedNode>,
    /// Whether the cluster runs the demo. It is saved because the demo's users and sink stay in the
    /// cluster: without the demo, they would lock anonymous clients out and raise an alarm.
    #[serde(default)]
    pub(super) demo: bool,
    /// The `--set KEY=VALUE` configuration overrides, which every node receives in this run.
    #[serde(skip)]
    pub(super) overrides: Vec<String>,
    /// Whether the overrides make the admin API use TLS.
    #[serde(skip)]
    pub(super) admin_tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlannedNode {
    /// The part of the node name before `@`, and the name of its data directory.
    pub(super) name: String,
    /// UDP port for traffic between nodes.
    pub(super) transport_port: u16,
    /// TCP port of the admin API.
    pub(super) admin_port: u16,
    /// TCP port for MQTT clients. Only replicants have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mqtt_port: Option<u16>,
}

#[derive(Debug, Error)]
pub(super) enum PlanError {
    #[error("the cluster in {} has {existing} {role} and cannot shrink to {requested}", dir.display())]
    TooFewNodes {
        dir: PathBuf,
        /// `cores` or `replicants`, which is also the name of the flag.
        role: &'static str,
        existing: usize,
        requested: u16,
    },
    #[error("{} is not a valid `quorate dev` file: {reason}", file.display())]
    InvalidFile { file: PathBuf, reason: String },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{node} cannot reuse its address {address}: {source}")]
    PortInUse {
        node: String,
        address: String,
        source: io::Error,
    },
    #[error("no free port: {0}")]
    NoFreePort(io::Error),
}

impl PlanError {
    pub(super) fn io(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io { path, source }
    }
}

impl Plan {
    /// Loads the plan saved in `dir`, if any, and adds nodes up to the requested counts. A count of
    /// `None` keeps the saved number, or selects the default for a new cluster. Replicants prefer
    /// consecutive MQTT ports starting at `first_mqtt_port`.
    pub(super) fn load_or_create(
        dir: &Path,
        cores: Option<u16>,
        replicants: Option<u16>,
        first_mqtt_port: u16,
    ) -> Result<Self, PlanError> {
        let mut plan = Self::load(dir)?;
        let is_new = plan.cores.is_empty();
        let indices_to_add = |existing: usize, requested: Option<u16>, default: u16, role| {
            let implied = if is_new { default } else { existing as u16 };
            let requested = requested.unwrap_or(implied);
            if usize::from(requested) < existing {
                let dir = dir.to_owned();
                return Err(PlanError::TooFewNodes {
                    dir,
                    role,
                    existing,
                    requested,
                });
            }
            Ok(existing as u16..requested)
        };
        let cores = indices_to_add(plan.cores.len(), cores, DEFAULT_CORES, "cores")?;
        let existing = plan.replicants.len();
        let replicants = indices_to_add(existing, replicants, DEFAULT_REPLICANTS, "replicants")?;
        let mut assigned = plan.ports();
        let mut add_node = |name, offset: u16, mqtt_port: Option<u16>| -> Result<_, PlanError> {
            let mut port = |preferred, probe: Probe| {
                allocate(&mut assigned, preferred, probe).map_err(PlanError::NoFreePort)
            };
            Ok(PlannedNode {
                name,
                transport_port: port(BASE_TRANSPORT_PORT + offset, probe_udp)?,
                admin_port: port(BASE_ADMIN_PORT + offset, probe_tcp)?,
                mqtt_port: mqtt_port.map(|mqtt| port(mqtt, probe_tcp)).transpose()?,
            })
        };
        for index in cores {
            let name = format!("core{}", index + 1);
            plan.cores.push(add_node(name, index, None)?);
        }
        for index in replicants {
            let name = format!("rep{}", index + 1);
            let mqtt_port = first_mqtt_port.saturating_add(index);
            let node = add_node(name, REPLICANT_PORT_OFFSET + index, Some(mqtt_port))?;
            plan.replicants.push(node);
        }
        Ok(plan)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &PlannedNode> {
        self.cores.iter().chain(&self.replicants)
    }

    pub(super) fn admin_url(&self, node: &PlannedNode) -> String {
        let scheme = if self.admin_tls { "https" } else { "http" };
        format!("{scheme}://{}", node.admin_address())
    }

    /// Checks that all planned ports are free, by briefly binding them. A node would also report a
    /// busy port, but its error would name configuration keys that the user never set.
    pub(super) fn check_ports(&self) -> Result<(), PlanError> {
        for node in self.nodes() {
            for (port, probe) in node.ports() {
                probe(port).map_err(|source| PlanError::PortInUse {
                    node: node.node_name(),
                    address: format!("{HOST}:{port}"),
                    source,
                })?;
            }
        }
        Ok(())
    }

    fn ports(&self) -> BTreeSet<u16> {
        let ports = self.nodes().flat_map(PlannedNode::ports);
        ports.map(|(port, _)| port).collect()
    }

    fn load(dir: &Path) -> Result<Self, PlanError> {
        let file = dir.join(PLAN_FILE);
        let text = match fs::read(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => return Err(PlanError::Io { path: file, source }),
        };
        serde_json::from_slice(&text).map_err(|error| PlanError::InvalidFile {
            file,
            reason: error.to_string(),
        })
    }

    /// Saves the plan. Must be called before any node starts: without their saved ports, nodes
    /// would restart at addresses that their peers do not know.
    pub(super) fn save(&self, dir: &Path) -> Result<(), PlanError> {
        let file = dir.join(PLAN_FILE);
        let text = serde_json::to_string_pretty(self);
        let mut text = text.map_err(|error| PlanError::io(&file, io::Error::other(error)))?;
        text.push('\n');
        // Write to a temporary file and rename it, so that the plan is replaced atomically.
        let temp_file = dir.join(format!(".{PLAN_FILE}"));
        fs::write(&temp_file, text).map_err(|error| PlanError::io(&temp_file, error))?;
        fs::rename(&temp_file, &file).map_err(|error| PlanError::io(&file, error))
    }
}

impl PlannedNode {
    fn ports(&self) -> Vec<(u16, Probe)> {
        let mut ports = vec![(self.transport_port, probe_udp as Probe)];
        for port in [self.admin_port].into_iter().chain(self.mqtt_port) {
            ports.push((port, probe_tcp as Probe));
        }
        ports
    }

    pub(super) fn node_name(&self) -> String {
        format!("{}@{HOST}", self.name)
    }

    pub(super) fn transport_address(&self) -> String {
        format!("{HOST}:{}", self.transport_port)
    }

    pub(super) fn admin_address(&self) -> String {
        format!("{HOST}:{}", self.admin_port)
    }

    /// Returns the MQTT listener's address, or `None` for a core.
    pub(super) fn mqtt_address(&self) -> Option<String> {
        self.mqtt_port.map(|port| format!("{HOST}:{port}"))
    }

    /// Returns `NAME@HOST:PORT`, as accepted by `node join --core`.
    pub(super) fn core_address(&self) -> String {
        format!("{}:{}", self.node_name(), self.transport_port)
    }
}

impl From<PlanError> for Problem {
    fn from(error: PlanError) -> Self {
        let message = error.to_string();
        match error {
            PlanError::TooFewNodes { role, existing, .. } => Self::new(Code::Usage, message)
                .with_hint(format!("use --{role} {existing} or more, or omit the flag")),
            PlanError::InvalidFile { .. } => {
                Self::new(Code::Configuration, message).with_hint("use a different --dir")
            }
            PlanError::Io { .. } => Self::new(Code::Configuration, message)
                .with_hint("use a --dir that you can write to"),
            PlanError::PortInUse { .. } => Self::new(Code::Unavailable, message).with_hint(
                "stop the process that uses it, or start a new cluster in a different --dir",
            ),
            PlanError::NoFreePort(_) => Self::new(Code::Unavailable, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_with_cores(dir: &Path, cores: Option<u16>) -> Result<Plan, PlanError> {
        Plan::load_or_create(dir, cores, None, 1883)
    }

    #[test]
    fn saved_plan_is_reused_and_can_grow_but_not_shrink() {
        let dir = tempfile::tempdir().unwrap();
        let first = plan_with_cores(dir.path(), None).unwrap();
        let names: Vec<_> = first.cores.iter().map(PlannedNode::node_name).collect();
        assert_eq!(
            names,
            ["core1@127.0.0.1", "core2@127.0.0.1", "core3@127.0.0.1"]
        );
        let names: Vec<_> = first
            .replicants
            .iter()
            .map(PlannedNode::node_name)
            .collect();
        assert_eq!(names, ["rep1@127.0.0.1", "rep2@127.0.0.1"]);
        assert_eq!(first.ports().len(), 12);
        first.save(dir.path()).unwrap();

        assert_eq!(plan_with_cores(dir.path(), None).unwrap(), first);
        assert_eq!(plan_with_cores(dir.path(), Some(3)).unwrap(), first);
        let grown = plan_with_cores(dir.path(), Some(5)).unwrap();
        assert_eq!(grown.cores[..3], first.cores);
        assert_eq!((grown.cores.len(), grown.ports().len()), (5, 16));

        let shrink_error = Problem::from(plan_with_cores(dir.path(), Some(1)).unwrap_err());
        assert_eq!(shrink_error.code, Code::Usage);
        assert!(shrink_error.error.contains("has 3 cores"), "{shrink_error}");
        assert!(shrink_error.hint.unwrap().contains("--cores 3"));
    }

    #[test]
    fn unrecognised_plan_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(PLAN_FILE), "{\"plan\": 9}").unwrap();
        let error = Problem::from(plan_with_cores(dir.path(), None).unwrap_err());
        assert!(error.error.contains("dev.json"), "{error}");
    }
}
