//! Executes the operators' queued requests on one node: creates join tokens, force-removes other
//! members and rotates the CA.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::{CoreNode, LeaveError, QueryError};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::state::reply::Rejection;

use crate::scenarios::membership::Process;
use crate::scenarios::membership::admin_state::RotationStep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Delay before retrying a removal that failed because the cluster was unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

pub struct AdminClient {
    process: Arc<Process>,
    node: CoreNode,
}

impl AdminClient {
    pub fn new(process: Arc<Process>, node: CoreNode) -> Self {
        Self { process, node }
    }

    pub async fn run(self) {
        let machine_id = self.process.machine.id;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let request = self.process.admin().take_token_request(machine_id);
            if let Some(request) = request {
                self.create_token(request.id).await;
            }
            if let Some(name) = self.take_removal() {
                self.force_leave(name).await;
            }
        }
    }

    async fn create_token(&self, request_id: u64) {
        let created = self
            .node
            .create_token(TokenRole::Core, TOKEN_LIFETIME, None);
        let process = &self.process;
        match created.await {
            Ok((token, _)) => process.admin().store_token(request_id, token),
            Err(error) => process.log(format!("cannot create token {request_id}: {error}")),
        }
    }

    /// Takes a pending removal of another node, provided that this node is a cluster member.
    fn take_removal(&self) -> Option<NodeName> {
        let machine = &self.process.machine;
        let mut admin = self.process.admin();
        if !admin.members.contains_key(&machine.id) {
            return None;
        }
        let own_name = machine.name();
        let index = admin
            .pending_removals
            .iter()
            .position(|name| *name != own_name)?;
        Some(admin.pending_removals.remove(index))
    }

    async fn force_leave(&self, name: NodeName) {
        let result = self.node.force_leave(name.clone()).await;
        let should_retry = matches!(result, Err(LeaveError::Unavailable(_)));
        let result = result.map_or_else(|error| error.to_string(), |()| "done".to_owned());
        self.process.log(format!("force-removes {name}: {result}"));
        if should_retry {
            tokio::time::sleep(RETRY_DELAY).await;
            self.process.admin().pending_removals.push(name);
        }
    }

    /// The lowest-numbered member starts a CA rotation, then retries finishing it until the old CA
    /// can be retired.
    pub async fn run_ca_rotations(self) {
        let machine_id = self.process.machine.id;
        loop {
            tokio::time::sleep(ROTATION_POLL_INTERVAL).await;
            let step = self.process.admin().rotation_step_for(machine_id);
            match step {
                Some(RotationStep::Begin) => self.begin_rotation().await,
                Some(RotationStep::Finish) => self.finish_rotation().await,
                None => {}
            }
        }
    }

    async fn begin_rotation(&self) {
        let result = self.node.rotate_ca(None).await;
        self.log_rotation("begins", &result);
        // If a rotation is already in progress, it only remains to finish it.
        if matches!(
            result,
            Ok(()) | Err(QueryError::Rejected(Rejection::RotationInProgress))
        ) {
            self.process.admin().rotation = Some(RotationStep::Finish);
        }
    }

    async fn finish_rotation(&self) {
        let result = self.node.finish_ca_rotation(None).await;
        self.log_rotation("finishes", &result);
        // `NoRotation` means that an earlier attempt succeeded but its response was lost.
        if matches!(result, Ok(()) | Err(QueryError::NoRotation)) {
            self.process.admin().rotation = None;
        }
    }

    fn log_rotation(&self, action: &str, result: &Result<(), QueryError>) {
        let result = match result {
            Ok(()) => String::from("done"),
            Err(error) => error.to_string(),
        };
        let text = format!("{action} the CA rotation: {result}");
        self.process.log(text);
    }
}
