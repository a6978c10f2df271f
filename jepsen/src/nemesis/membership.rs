//! Membership faults: adds and removes nodes of the test cluster through the admin API, as an
//! operator would.
//!
//! Cores are the Raft members; replicants serve MQTT clients. The *spare core* is an extra node
//! that runs only during a fault.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_admin::api::{NodeState, Phase};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Role};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Starts the spare core and joins it to the cluster.
    pub(super) async fn add_spare_core(&mut self) -> anyhow::Result<()> {
        let spare = self.spare_core();
        let seed = self.members_with_role(Role::Core)[0];
        self.nodes[spare].start()?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        // Wait until the spare core is ready to join. On its first start, it forms a single-node
        // cluster and is ready once that has a leader. After an earlier leave, it is ready when it
        // reports that it is in no cluster (`Idle`) or has left one (`Removed`).
        loop {
            let phase = self.nodes[spare]
                .status()
                .await
                .map(|status| (status.this_node.phase, status.leader));
            match phase {
                Ok((Phase::Idle | Phase::Removed, _) | (Phase::Member, Some(_))) => break,
                other if Instant::now() > deadline => {
                    bail!("the spare core did not become ready: {other:?}")
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        self.join(spare, seed).await?;
        // Sets `is_member`, and notes where the node's log output as a member begins.
        self.nodes[spare].mark_joined();
        Ok(())
    }

    /// Makes the spare core leave the cluster, if it joined, and stops it.
    pub(super) async fn remove_spare_core(&mut self) -> anyhow::Result<()> {
        let spare = self.spare_core();
        if !self.nodes[spare].is_member {
            self.nodes[spare].stop().await;
            return Ok(());
        }
        let client = self.nodes[spare].admin_client();
        client
            .leave()
            .await
            .context("the spare core failed to leave")?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        // Poll the progress of the leave, which runs in the background on the node. A failed poll
        // also ends the wait, and is not reported as a failure to leave.
        while let Ok(operation) = client.operation().await {
            match operation.and_then(|operation| operation.finished) {
                Some(finished) if finished.ok => break,
                Some(finished) => bail!("the spare core failed to leave: {}", finished.message),
                None if Instant::now() > deadline => bail!("the spare core did not leave in time"),
                None => sleep(POLL_INTERVAL).await,
            }
        }
        self.nodes[spare].is_member = false;
        self.nodes[spare].stop().await;
        Ok(())
    }

    /// Whether the first core lists the spare core as a Raft voter; `false` if the first core does
    /// not respond.
    pub(super) async fn is_spare_core_voter(&self) -> bool {
        let spare = &self.nodes[self.spare_core()];
        let Ok(status) = self.nodes[self.members_with_role(Role::Core)[0]]
            .status()
            .await
        else {
            return false;
        };
        // The cluster knows each node by its `full_name`, such as `core1@127.77.0.1`.
        let entry = status
            .nodes
            .iter()
            .find(|entry| entry.name == spare.full_name);
        entry.is_some_and(|entry| matches!(entry.state, NodeState::Follower | NodeState::Leader))
    }

    /// Stops a replicant, removes it from the cluster by force, and deletes its data.
    pub(super) async fn remove_replicant(&mut self, replicant: usize) -> anyhow::Result<()> {
        self.nodes[replicant].stop().await;
        let name = self.nodes[replicant].full_name.clone();
        let client = self.nodes[self.members_with_role(Role::Core)[0]].admin_client();
        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Err(error) = client.force_leave(&name).await {
            if Instant::now() > deadline {
                return Err(error).with_context(|| format!("cannot remove {name}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.nodes[replicant].machine.remove_data()
    }

    /// Whether the first core lists a member called `name`; `None` if that core does not respond.
    pub(super) async fn has_member(&self, name: &str) -> Option<bool> {
        let core = &self.nodes[self.members_with_role(Role::Core)[0]];
        let status = core.status().await.ok()?;
        Some(status.nodes.iter().any(|node| node.name == name))
    }
}
