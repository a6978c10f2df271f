//! Drives a CA rotation. The lowest-numbered member starts it, then retries finishing it until the
//! old CA can be retired.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::{CoreNode, QueryError};
use quorate_model::state::reply::Rejection;

use crate::engine::runtime::lock;
use crate::scenarios::membership::Process;
use crate::scenarios::membership::admin_state::RotationStep;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub struct CaRotator {
    process: Arc<Process>,
    node: CoreNode,
}

impl CaRotator {
    pub fn new(process: Arc<Process>, node: CoreNode) -> Self {
        Self { process, node }
    }

    pub async fn run(self) {
        let machine_id = self.process.machine.id;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let step = lock(&self.process.world.state.admin).rotation_step_for(machine_id);
            match step {
                Some(RotationStep::Begin) => self.begin().await,
                Some(RotationStep::Finish) => self.finish().await,
                None => {}
            }
        }
    }

    async fn begin(&self) {
        let result = self.node.rotate_ca().await;
        self.log_result("begins", &result);
        // If a rotation is already in progress, it only remains to finish it.
        if matches!(
            result,
            Ok(()) | Err(QueryError::Rejected(Rejection::RotationInProgress))
        ) {
            lock(&self.process.world.state.admin).rotation = Some(RotationStep::Finish);
        }
    }

    async fn finish(&self) {
        let result = self.node.finish_ca_rotation().await;
        self.log_result("finishes", &result);
        // `NoRotation` means that an earlier attempt succeeded but its response was lost.
        if matches!(result, Ok(()) | Err(QueryError::NoRotation)) {
            lock(&self.process.world.state.admin).rotation = None;
        }
    }

    fn log_result(&self, action: &str, result: &Result<(), QueryError>) {
        let result = match result {
            Ok(()) => String::from("done"),
            Err(error) => error.to_string(),
        };
        let text = format!("{action} the CA rotation: {result}");
        self.process.log(text);
    }
}
