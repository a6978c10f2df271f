//! Executes the operators' queued requests on one node: creates join tokens and force-removes other
//! members.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::{CoreNode, LeaveError};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;

use crate::engine::runtime::lock;
use crate::scenarios::membership::Process;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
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
            let request = lock(&self.process.world.state.admin).take_token_request(machine_id);
            if let Some(request) = request {
                self.create_token(request.id).await;
            }
            if let Some(name) = self.take_removal() {
                self.force_leave(name).await;
            }
        }
    }

    async fn create_token(&self, request_id: u64) {
        match self
            .node
            .create_token(TokenRole::Core, TOKEN_LIFETIME)
            .await
        {
            Ok((token, _)) => lock(&self.process.world.state.admin).store_token(request_id, token),
            Err(error) => self
                .process
                .log(format!("cannot create token {request_id}: {error}")),
        }
    }

    /// Takes a pending removal of another node, provided that this node is a cluster member.
    fn take_removal(&self) -> Option<NodeName> {
        let machine = &self.process.machine;
        let mut admin = lock(&self.process.world.state.admin);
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
            lock(&self.process.world.state.admin)
                .pending_removals
                .push(name);
        }
    }
}
