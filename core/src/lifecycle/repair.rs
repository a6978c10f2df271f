//! Rebuilds a core whose store is damaged, by joining its own cluster again under a new node ID.
//!
//! The node keeps its key, which proves that it is the core that it asks to replace. It records the
//! damage once every Raft group has a quorum without it, and deletes its store once it is admitted.
//! After a crash the repair starts again, and replaces whichever ID then has the name.
//!
//! See `docs/design/storage.md` for the invariants, and for what happens at each failure.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::rules::JoinRefusal;
use quorate_model::ids::NodeId;
use quorate_model::state::reply::Rejection;
use quorate_transport::Credentials;
use quorate_transport::admission::{AdmissionError, AdmissionGrant, AdmissionRefusal, Applicant};

use crate::lifecycle::application::Application;
use crate::lifecycle::driver::Lifecycle;
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::{MemberStage, Membership};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, FaultPoint};
use crate::membership::join_error::JoinError;
use crate::membership::operation::{OperationStatus, OperationStep};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Attempts between warnings while the repair cannot proceed.
const WARNING_INTERVAL: usize = 30;

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

pub(crate) struct Repairer {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) operation: OperationStatus,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

impl Repairer {
    /// Waits until a repair is requested, and carries it out.
    pub(crate) async fn run(self) {
        let admitted = tokio::select! {
            biased;
            () = self.lifecycle.tasks().stopping() => return,
            admitted = self.wait_for_admission() => admitted,
        };
        let result = match admitted {
            Ok(Some(membership)) => self.switch_identity(membership).await,
            other => other.map(drop),
        };
        if let Err(error) = result {
            self.context.fail(error);
        }
    }

    /// Asks the known cores in turn until one admits this node. Returns `None` if an operator has
    /// joined the node in the meantime.
    async fn wait_for_admission(&self) -> Result<Option<Membership>, NodeError> {
        let reason = self.lifecycle.repair_requested().await;
        let Some(former) = self.identity.membership() else {
            return Ok(None);
        };
        if former.peers.is_empty() {
            return Err(NodeError::Unrepairable { reason });
        }
        let node = self.context.new_node_id();
        let credentials = former.credentials.load()?;
        tracing::error!(
            reason, old_id = %former.node, new_id = %node, "rebuilding this core from its peers"
        );
        self.operation.begin(OperationStep::RequestingAdmission);
        let mut attempt = 0;
        while self.lifecycle.awaits_repair() {
            let result = if self.identity.is_joining() {
                None
            } else {
                Some(
                    self.request(&former, &credentials, node, &reason, attempt)
                        .await,
                )
            };
            match result {
                Some(Ok(grant)) => {
                    return Ok(Some(Membership {
                        node,
                        stage: MemberStage::Joining,
                        credentials: grant.credentials,
                        peers: grant.peers,
                        ..former
                    }));
                }
                Some(Err(AttemptError::Disk(error))) => return Err(error.into()),
                Some(Err(AttemptError::Admission(error))) if !self.identity.is_joining() => {
                    self.record_failure(&reason, error, attempt)?;
                }
                // The operator's join takes precedence, and reports its own progress.
                _ => {}
            }
            attempt += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(None)
    }

    /// Requests admission from one core, chosen round-robin by `attempt`.
    async fn request(
        &self,
        former: &Membership,
        credentials: &Credentials,
        node: NodeId,
        reason: &str,
        attempt: usize,
    ) -> Result<AdmissionGrant, AttemptError> {
        let settings = &self.context.settings;
        let discovery = settings.bootstrap_mode.discovery();
        let discovered = discovery.and_then(|discovery| discovery.addresses().borrow().clone());
        let mut discovered = discovered.unwrap_or_default();
        discovered.retain(|address| !settings.advertise.contains(address));
        let key = &former.credentials.key;
        let application = Application::new(&self.context, node, former.roles, key)?;
        let applicant = Applicant {
            former_credentials: Some(credentials),
            own_id: Some(former.node),
            expected_cluster: Some(former.cluster),
            ..application.applicant()
        };
        let client = application
            .connect(applicant, &discovered, &former.peers, attempt)
            .await?;
        // A core responds with the list only if the cluster can replace this node now.
        client.list_cores().await?;
        // Admission removes the old ID. If a restart used that ID again, the node would conclude
        // that an operator had removed it.
        let update = self.identity.update(|identity| {
            if identity.membership().map(|membership| membership.node) == Some(former.node) {
                identity.damage = Some(reason.to_owned());
            }
        });
        update.await?;
        Ok(client.request_admission().await?)
    }

    /// Publishes why an attempt failed. Fails if another process is running as this core: retrying
    /// would displace that process the next time it restarts.
    fn record_failure(
        &self,
        reason: &str,
        error: AdmissionError,
        attempt: usize,
    ) -> Result<(), NodeError> {
        let advice = match &error {
            AdmissionError::Refused { refusal, .. } => match refusal {
                AdmissionRefusal::Rejected(Rejection::Join(JoinRefusal::NameTaken { .. })) => {
                    return Err(NodeError::Failed(format!(
                        "{reason}; another process is running as this core, so this one stops"
                    )));
                }
                AdmissionRefusal::InvalidProof => {
                    "this core is no longer a member; run `quorate node join`"
                }
                _ => "waiting for a majority of healthy cores",
            },
            _ => "waiting for a majority of healthy cores",
        };
        let error = JoinError::Node(format!("{reason}; {advice} ({error})"));
        self.operation.record_retry(&error);
        if attempt.is_multiple_of(WARNING_INTERVAL) {
            tracing::warn!(%error, "cannot rebuild this core yet; nothing was deleted");
        }
        Ok(())
    }

    async fn switch_identity(&self, membership: Membership) -> Result<(), NodeError> {
        self.context.fault_point(FaultPoint::JoinAdmitted);
        let _membership_guard = self.lifecycle.lock_membership().await;
        if !self.lifecycle.awaits_repair() || self.lifecycle.tasks().is_stopping() {
            return Ok(());
        }
        self.operation.begin(OperationStep::SwitchingCluster);
        // A new incarnation makes the broker register its clients again.
        let update = self
            .identity
            .update(|identity| identity.incarnation = identity.incarnation.next());
        update.await?;
        self.lifecycle.switch_identity(membership).await
    }
}
