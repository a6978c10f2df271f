//! The names and ports of the nodes in a local development cluster, which `quorate dev` starts:
//! cores (Raft members) and replicants (which serve MQTT clients).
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

use super::ports::{PortAllocator, PreferredPorts, probe_tcp, probe_udp};

/// Name of the saved plan in the cluster directory.
const PLAN_FILE: &str = "dev.json";
const HOST: &str = "127.0.0.1";
const DEFAULT_CORES: u16 = 3;
const DEFAULT_REPLICANTS: u16 = 2;
/// Each node prefers the transport and admin ports at its own offset from fixed base ports. Cores
/// count from 0 and replicants from this offset, which leaves room for the maximum number of cores.
const REPLICANT_PORT_OFFSET: u16 = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    pub(super) cores: Vec<PlannedNode>,
    #[serde(default)]
    pub(super) replicants: Vec<PlannedNode>,
    /// The `--set KEY=VALUE` configuration overrides, which every node receives in this run.
    #[serde(skip)]
    pub(super) overrides: Vec<String>,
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
        let mut ports = PortAllocator::new(plan.ports());
        for index in cores {
            let preferred = PreferredPorts::for_index(index);
            let (transport_port, admin_port) = ports
                .allocate_pair(preferred)
                .map_err(PlanError::NoFreePort)?;
            plan.cores.push(PlannedNode {
                name: format!("core{}", index + 1),
                transport_port,
                admin_port,
                mqtt_port: None,
            });
        }
        for index in replicants {
            let preferred = PreferredPorts::for_index(REPLICANT_PORT_OFFSET + index);
            let (transport_port, admin_port) = ports
                .allocate_pair(preferred)
                .map_err(PlanError::NoFreePort)?;
            let mqtt_port = ports.allocate_tcp(first_mqtt_port.saturating_add(index));
            plan.replicants.push(PlannedNode {
                name: format!("rep{}", index + 1),
                transport_port,
                admin_port,
                mqtt_port: Some(mqtt_port.map_err(PlanError::NoFreePort)?),
            });
        }
        Ok(plan)
    }

    fn nodes(&self) -> impl Iterator<Item = &PlannedNode> {
        self.cores.iter().chain(&self.replicants)
    }

    /// Checks that all planned ports are free, by briefly binding them. A node would also report a
    /// busy port, but its error would name configuration keys that the user never set.
    pub(super) fn check_ports(&self) -> Result<(), PlanError> {
        for node in self.nodes() {
            let mqtt = node
                .mqtt_port
                .map(|port| (node.mqtt_address(), probe_tcp(port)));
            let common = [
                (
                    Some(node.transport_address()),
                    probe_udp(node.transport_port),
                ),
                (Some(node.admin_address()), probe_tcp(node.admin_port)),
            ];
            for (address, bind_result) in common.into_iter().chain(mqtt) {
                let address = address.unwrap_or_default();
                bind_result.map_err(|source| PlanError::PortInUse {
                    node: node.node_name(),
                    address,
                    source,
                })?;
            }
        }
        Ok(())
    }

    fn ports(&self) -> BTreeSet<u16> {
        let ports = self.nodes().map(|node| {
            let fixed = [Some(node.transport_port), Some(node.admin_port)];
            fixed.into_iter().chain([node.mqtt_port])
        });
        ports.flatten().flatten().collect()
    }

    fn load(dir: &Path) -> Result<Self, PlanError> {
        let file = dir.join(PLAN_FILE);
        let text = match fs::read(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self {
                    cores: Vec::new(),
                    replicants: Vec::new(),
                    overrides: Vec::new(),
                });
            }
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
        let io_error = |path: &Path| {
            let path = path.to_owned();
            move |source| PlanError::Io { path, source }
        };
        let mut text = serde_json::to_string_pretty(self).map_err(|error| {
            let source = io::Error::other(error);
            io_error(&file)(source)
        })?;
        text.push('\n');
        // Write to a temporary file and rename it, so that the plan is replaced atomically.
        let temp_file = dir.join(format!(".{PLAN_FILE}"));
        fs::write(&temp_file, text).map_err(io_error(&temp_file))?;
        fs::rename(&temp_file, &file).map_err(io_error(&file))
    }
}

impl PlannedNode {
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
