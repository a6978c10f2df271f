//! Opens the connection on which this core applies to a cluster, for a join or a repair.

use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::NodeId;
use quorate_transport::admission::{
    AdmissionClient, AdmissionError, Applicant, PeerHint, join_targets,
};
use quorate_transport::{JoinConnectionError, NodeKey};

use crate::local::context::NodeContext;

/// The member record that this core asks for, and the private key that goes with it.
pub(super) struct Application<'a> {
    context: &'a NodeContext,
    candidate: Candidate,
    key: &'a SecretKey,
}

impl<'a> Application<'a> {
    pub(super) fn new(
        context: &'a NodeContext,
        id: NodeId,
        roles: Roles,
        key: &'a SecretKey,
    ) -> Result<Self, AdmissionError> {
        let settings = &context.settings;
        let node_key = NodeKey::restore(key.as_bytes())?;
        let candidate = Candidate {
            id,
            name: settings.name.clone(),
            roles,
            key: *node_key.public().bytes(),
            addresses: settings.advertise.clone(),
            version: settings.version.clone(),
        };
        Ok(Self {
            context,
            candidate,
            key,
        })
    }

    /// An applicant that has no proof yet, and expects no particular cluster.
    pub(super) fn applicant(&self) -> Applicant<'_> {
        let settings = &self.context.settings;
        Applicant {
            environment: &settings.environment,
            transport: &settings.transport,
            cookie: None,
            replicant_secret: None,
            external_credentials: settings.pki.as_ref(),
            token: None,
            former_credentials: None,
            candidate: &self.candidate,
            key: self.key,
            own_id: None,
            expected_cluster: None,
            now: self.context.wall_clock.now(),
        }
    }

    /// Connects to one of `addresses` and `cores`, chosen round-robin by `attempt`. They must not
    /// both be empty.
    pub(super) async fn connect<'b>(
        &self,
        applicant: Applicant<'b>,
        addresses: &[String],
        cores: &[PeerHint],
        attempt: usize,
    ) -> Result<AdmissionClient<'b>, AdmissionError> {
        let overrides = &self.context.settings.transport.dial_overrides;
        let mut targets = join_targets(addresses, cores, overrides);
        let target = targets.swap_remove(attempt % targets.len());
        let socket = self.context.platform.bind_for_join();
        let socket = socket.map_err(|error| AdmissionError::Connection {
            core: target.name.clone(),
            error: JoinConnectionError::Endpoint(error.to_string()),
        })?;
        AdmissionClient::connect(applicant, target, socket).await
    }
}
