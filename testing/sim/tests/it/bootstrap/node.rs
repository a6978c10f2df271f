//! One node of the simulator's bootstrap scenario, in which new cores agree on which of them
//! creates the cluster. A node has durable state, which survives crashes, and the volatile state of
//! its running process.

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::BootstrapState;
use quorate_model::ids::{ClusterId, NodeId};
use quorate_model::timing::Timing;

pub(super) struct Node {
    /// Zero-based index of the node in the simulation.
    pub(super) id: u64,
    roles: Roles,
    expected_cores: u16,
    pub(super) disk: Disk,
    /// `None` while the node is down.
    pub(super) process: Option<Process>,
    /// Number of starts so far. Events scheduled for an earlier incarnation are ignored.
    pub(super) incarnation: u64,
}

/// Durable state. Updates are atomic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    /// The founder and cluster that this node has promised to support. It holds at most one
    /// promise.
    pub(super) promise: Option<BootstrapPromise>,
    /// The cluster that this node has formed or joined.
    pub(super) cluster: Option<ClusterId>,
}

pub(super) struct Process {
    /// The production state machine under test.
    pub(super) bootstrap: BootstrapState,
    /// The cluster that this node has decided to join but has not joined yet.
    pub(super) joining: Option<ClusterId>,
    /// ID of the current probe round. Responses to other rounds are ignored.
    pub(super) round: u64,
    pub(super) probes: RoundProgress,
}

#[derive(Default)]
pub(super) struct RoundProgress {
    /// This node's own promise when the round began.
    pub(super) promise_at_start: Option<BootstrapPromise>,
    /// The indices of the nodes whose responses are outstanding.
    pub(super) pending_nodes: Vec<u64>,
    pub(super) responses: Vec<ProbeResponse>,
}

impl Node {
    pub(super) fn new(id: u64, roles: Roles, expected_cores: u16) -> Self {
        Self {
            id,
            roles,
            expected_cores,
            disk: Disk::default(),
            process: None,
            incarnation: 0,
        }
    }

    pub(super) fn start(&mut self) {
        self.incarnation += 1;
        let expected_cores = Some(self.expected_cores);
        self.process = Some(Process {
            bootstrap: BootstrapState::new(
                self.node_id(),
                self.name(),
                expected_cores,
                &Timing::DEFAULT,
            ),
            joining: None,
            // Prefix round IDs with the incarnation, so that responses to an earlier process never
            // match.
            round: self.incarnation << 32,
            probes: RoundProgress::default(),
        });
    }

    pub(super) fn is_core(&self) -> bool {
        self.roles.is_core()
    }

    pub(super) const fn node_id(&self) -> NodeId {
        NodeId::new(self.id + 1)
    }

    pub(super) fn name(&self) -> NodeName {
        let name = format!("node{:02}@h", self.id);
        NodeName::new(name).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns this node's response to a probe, or `None` if it is down.
    pub(super) fn probe_response(&self) -> Option<ProbeResponse> {
        let process = self.process.as_ref()?;
        Some(ProbeResponse {
            node: self.node_id(),
            name: self.name(),
            roles: self.roles,
            cluster: self.disk.cluster,
            is_joining: process.joining.is_some(),
            expected_cores: Some(self.expected_cores),
            promise: self.disk.promise.clone(),
        })
    }
}
