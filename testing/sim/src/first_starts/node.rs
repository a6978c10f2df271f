//! One node: what its disk has, and what its process is about to do.

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::cluster::rules::BootstrapState;
use quorate_model::ids::{ClusterId, NodeId};
use quorate_model::mutant::ActiveMutant;
use quorate_model::timing::Timing;

pub(super) struct Node {
    pub(super) id: u64,
    roles: Roles,
    expects: u16,
    pub(super) disk: Disk,
    /// None while it does not run.
    pub(super) process: Option<Process>,
    /// How often it has been started: what belongs to a former life is void.
    pub(super) life: u64,
}

/// Changes as a whole, or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) promise: Option<BootstrapPromise>,
    pub(super) cluster: Option<ClusterId>,
}

pub(super) struct Process {
    pub(super) forming: BootstrapState,
    pub(super) joining: Option<ClusterId>,
    pub(super) round: u64,
    pub(super) asked: Asked,
}

/// What a round of questions has brought so far.
#[derive(Default)]
pub(super) struct Asked {
    pub(super) began_with: Option<BootstrapPromise>,
    pub(super) awaited: Vec<u64>,
    pub(super) seen: Vec<ProbeResponse>,
}

impl Node {
    pub(super) fn new(id: u64, roles: Roles, expects: u16) -> Self {
        Self {
            id,
            roles,
            expects,
            disk: Disk::default(),
            process: None,
            life: 0,
        }
    }

    pub(super) fn start(&mut self, planted: ActiveMutant) {
        self.life += 1;
        let expects = Some(self.expects);
        self.process = Some(Process {
            forming: BootstrapState::new(
                self.node(),
                self.name(),
                expects,
                &Timing::DEFAULT,
                planted,
            ),
            joining: None,
            // Answers to questions of a former life are none to this one.
            round: self.life << 32,
            asked: Asked::default(),
        });
    }

    pub(super) fn is_core(&self) -> bool {
        self.roles.is_core()
    }

    pub(super) const fn node(&self) -> NodeId {
        NodeId::new(self.id + 1)
    }

    pub(super) fn name(&self) -> NodeName {
        let name = format!("node{:02}@h", self.id);
        NodeName::new(name).unwrap_or_else(|error| panic!("{error}"))
    }

    /// How it answers; not at all if it does not run.
    pub(super) fn sighting(&self) -> Option<ProbeResponse> {
        let process = self.process.as_ref()?;
        Some(ProbeResponse {
            node: self.node(),
            name: self.name(),
            roles: self.roles,
            cluster: self.disk.cluster,
            is_joining: process.joining.is_some(),
            expects: Some(self.expects),
            promise: self.disk.promise.clone(),
        })
    }
}
