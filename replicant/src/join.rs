//! Joins a replicant to the cluster: asks each known core in turn for admission.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId};
use quorate_transport::admission::{
    AdmissionClient, AdmissionError, AdmissionRefusal, Applicant, PeerHint, ProbeError,
    ProbeRefusal, Prober, join_targets,
};
use quorate_transport::{Backoff, JoinConnectionError, NodeKey};
use tokio::time::Instant;

use crate::identity::{Membership, ReplicantIdentity};
use crate::identity_store::IdentityStore;
use crate::platform::Platform;
use crate::settings::ReplicantSettings;

/// Maximum number of distinct errors that are logged during one join.
pub(crate) const MAX_LOGGED_ERRORS: usize = 100;
/// Joining a healthy cluster takes less time than this. A slower join logs a warning.
const SLOW_JOIN_THRESHOLD: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error("{core} belongs to cluster {found}, but this node's cluster.name is {configured}")]
    ClusterMismatch {
        core: String,
        found: ClusterName,
        configured: ClusterName,
    },
    #[error(
        "{core} belongs to cluster {found}, but this node has run in cluster {expected}; to move \
         it there, stop it, empty its data directory and start it again"
    )]
    OtherCluster {
        core: String,
        found: ClusterId,
        expected: ClusterId,
    },
    #[error(
        "{core} has missed the latest start of {missed}, so it was probably removed by a recovery; \
         stop it, and start {missed}"
    )]
    OutdatedCore { core: String, missed: NodeName },
    #[error("no core has been discovered yet")]
    NoCore,
}

impl JoinError {
    /// Whether the error can resolve without operator action, as when nodes start at the same time.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Admission(error) => error.is_transient(),
            Self::NoCore => true,
            Self::ClusterMismatch { .. }
            | Self::OtherCluster { .. }
            | Self::OutdatedCore { .. } => false,
        }
    }
}

pub(crate) struct Joiner {
    settings: Arc<ReplicantSettings>,
    platform: Arc<dyn Platform>,
    identity: Arc<IdentityStore>,
    /// The first cluster of which this process was a member. It outlasts a removal, as the broker
    /// does, whose offsets and revisions would be wrong in any other cluster.
    cluster: OnceLock<ClusterId>,
    last_error: Mutex<Option<JoinError>>,
}

impl Joiner {
    pub(crate) fn new(
        settings: Arc<ReplicantSettings>,
        platform: Arc<dyn Platform>,
        identity: Arc<IdentityStore>,
    ) -> Self {
        Self {
            settings,
            platform,
            identity,
            cluster: OnceLock::new(),
            last_error: Mutex::default(),
        }
    }

    /// Restricts all later joins to `cluster`.
    pub(crate) fn stay_in(&self, cluster: ClusterId) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Why the latest attempt failed, if it did.
    pub(crate) fn last_error(&self) -> Option<JoinError> {
        self.last_error.lock().clone()
    }

    /// Retries until a core admits this node.
    pub(crate) async fn join(&self) -> Membership {
        let started_at = Instant::now();
        let mut has_warned = false;
        let mut attempt_number = 0;
        let mut logged_errors = BTreeSet::new();
        let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
        loop {
            let error = match self.try_join(attempt_number).await {
                Ok(membership) => return membership,
                Err(error) => error,
            };
            // Log each distinct error once, not on every attempt.
            if logged_errors.len() < MAX_LOGGED_ERRORS && logged_errors.insert(error.to_string()) {
                if error.is_transient() {
                    tracing::info!(reason = %error, "waiting to join the cluster");
                } else {
                    tracing::warn!(%error, "failed to join the cluster; retrying");
                }
            }
            if !has_warned && started_at.elapsed() >= SLOW_JOIN_THRESHOLD {
                has_warned = true;
                let elapsed_s = SLOW_JOIN_THRESHOLD.as_secs();
                tracing::warn!(elapsed_s, %error, "still not admitted by any core; retrying");
            }
            attempt_number += 1;
            backoff.wait().await;
        }
    }

    /// Requests admission from one core, selected round-robin by `attempt_number`.
    pub(crate) async fn try_join(&self, attempt_number: usize) -> Result<Membership, JoinError> {
        let result = self.request_admission(attempt_number).await;
        *self.last_error.lock() = result.as_ref().err().cloned();
        result
    }

    async fn request_admission(&self, attempt_number: usize) -> Result<Membership, JoinError> {
        let settings = &self.settings;
        let identity = self.identity.get();
        // A node that was admitted before also tries the cores that it knew then.
        let stored = identity.membership.as_ref();
        let cores = stored.map_or(&[][..], |membership| &membership.cores);
        let discovered = settings
            .discovered_cores
            .borrow()
            .clone()
            .unwrap_or_default();
        let mut targets = join_targets(&discovered, cores, &settings.transport.dial_overrides);
        if targets.is_empty() {
            return Err(JoinError::NoCore);
        }
        let target = targets.swap_remove(attempt_number % targets.len());
        let core = target.name.clone();
        let socket = self.platform.bind_for_join();
        let socket = socket.map_err(|error| AdmissionError::Connection {
            core: core.clone(),
            error: JoinConnectionError::Endpoint(error.to_string()),
        })?;
        let candidate = self.candidate(&identity)?;
        let applicant = Applicant {
            environment: &settings.environment,
            transport: &settings.transport,
            cookie: settings.cookie.as_ref(),
            replicant_secret: settings.replicant_secret.as_ref(),
            external_credentials: settings.pki.as_ref(),
            token: settings.token.as_ref(),
            former_credentials: None,
            candidate: &candidate,
            key: &identity.key,
            own_id: Some(identity.node),
            // Checked below, for an error that names the remedy.
            expected_cluster: None,
            now: self.platform.now(),
        };
        let addresses = target.addresses.clone();
        let client = AdmissionClient::connect(applicant, target, socket).await?;
        let listing = match client.list_cores().await {
            Ok(listing) => listing,
            Err(error) => return Err(self.diagnose(error, &addresses).await),
        };
        // Check the name and ID before admission, so that the wrong cluster does not gain a member.
        if listing.cluster_name != settings.cluster_name {
            return Err(JoinError::ClusterMismatch {
                core,
                found: listing.cluster_name,
                configured: settings.cluster_name.clone(),
            });
        }
        if let Some(&expected) = self.cluster.get()
            && listing.cluster != expected
        {
            return Err(JoinError::OtherCluster {
                core,
                found: listing.cluster,
                expected,
            });
        }
        let responder = listing
            .cores
            .iter()
            .find(|listed| client.is_connected_to(listed));
        let responder = responder.map(|responder| responder.node);
        if let Some(missed) = missed_start(cores, &listing.cores, responder) {
            let missed = missed.name.clone();
            return Err(JoinError::OutdatedCore { core, missed });
        }
        let admission = client.request_admission().await?;
        Ok(Membership {
            cluster: admission.cluster,
            cluster_name: admission.cluster_name,
            credentials: admission.credentials,
            cores: admission.peers,
        })
    }

    /// A refused secret can also mean that the core's cluster has another name. Probes for that,
    /// which is the more helpful error; otherwise returns `error` unchanged.
    async fn diagnose(&self, error: AdmissionError, addresses: &[String]) -> JoinError {
        let settings = &self.settings;
        let refused_key = match &error {
            AdmissionError::Refused { refusal, .. } => match refusal {
                AdmissionRefusal::WrongCookie => settings.cookie.as_ref(),
                AdmissionRefusal::WrongReplicantSecret => settings.replicant_secret.as_ref(),
                _ => None,
            },
            _ => None,
        };
        let (Some(cookie), Some(address)) = (refused_key, addresses.first()) else {
            return error.into();
        };
        // A core compares the cluster names before it checks the proof.
        let prober = Prober {
            environment: &settings.environment,
            transport: &settings.transport,
            cookie,
            external_credentials: settings.pki.as_ref(),
            cluster_name: &settings.cluster_name,
            expected_cores: None,
            now: self.platform.now(),
        };
        let Ok(socket) = self.platform.bind_for_join() else {
            return error.into();
        };
        match prober.probe(address, socket, None).await {
            Err(ProbeError::Refused(ProbeRefusal::ClusterMismatch { name })) => {
                JoinError::ClusterMismatch {
                    core: address.clone(),
                    found: name,
                    configured: settings.cluster_name.clone(),
                }
            }
            _ => error.into(),
        }
    }

    fn candidate(&self, identity: &ReplicantIdentity) -> Result<Candidate, AdmissionError> {
        let settings = &self.settings;
        let key = NodeKey::restore(identity.key.as_bytes())?;
        Ok(Candidate {
            id: identity.node,
            name: identity.name.clone(),
            roles: Roles::Replicant,
            key: *key.public().bytes(),
            addresses: settings.advertise.clone(),
            version: settings.version.clone(),
        })
    }
}

/// Returns a `known` core that `responder` has `listed` with an earlier incarnation, unless
/// `responder` is known too. That identifies the cores that a recovery has removed: they keep the
/// cluster ID, but never see the incarnation that the recovery starts.
///
/// Unlike a minimum revision, this cannot shut the node out of a cluster that has legitimately gone
/// back. A second recovery or `force-leave` removes the returned core from the list, and after a
/// rollback that core admits the node itself.
fn missed_start<'a>(
    known: &'a [PeerHint],
    listed: &[PeerHint],
    responder: Option<NodeId>,
) -> Option<&'a PeerHint> {
    if known.iter().any(|core| Some(core.node) == responder) {
        return None;
    }
    known.iter().find(|core| {
        let entry = listed.iter().find(|entry| entry.node == core.node);
        entry.is_some_and(|entry| entry.incarnation < core.incarnation)
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Incarnation;

    use super::*;

    fn core(id: u64, incarnation: u64) -> PeerHint {
        PeerHint {
            node: NodeId::new(id),
            name: NodeName::new(format!("core{id}@host")).unwrap(),
            addresses: Vec::new(),
            incarnation: Incarnation::new(incarnation),
        }
    }

    #[test]
    fn only_cores_from_before_a_recovery_are_outdated() {
        let recovered = [core(1, 5)];
        let is_outdated = |listed: &[PeerHint], responder| {
            missed_start(&recovered, listed, Some(NodeId::new(responder))).is_some()
        };
        let before = [core(1, 4), core(2, 9), core(3, 9)];
        assert!(is_outdated(&before, 2));
        assert!(!is_outdated(&before, 1), "a rollback of all cores");
        assert!(!is_outdated(&[core(2, 10)], 2), "a second recovery");
        assert!(!is_outdated(&before[1..], 2), "a force-leave");
        assert!(!is_outdated(&[core(1, 5), core(4, 1)], 4), "a new core");
        assert!(!is_outdated(&[core(1, 6), core(4, 1)], 4), "a restart");
        assert_eq!(missed_start(&[], &before, None), None, "a first join");
    }
}
