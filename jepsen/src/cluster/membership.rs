//! Forms the test cluster, and adds and removes nodes through the admin API as an operator would.
//! The *spare core* is an extra node that runs only during a membership fault.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_admin::api::{JoinRequest, NodeState, Phase};
use tokio::time::{Instant, sleep};

use super::{Cluster, Node, Role};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Deliberately generous: it should catch a hung node, not a slow one.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Limits each step of a membership fault, apart from the join.
const FAULT_STEP_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Starts the cores, which form the cluster through discovery, and then the replicants.
    pub(crate) async fn form(&mut self) -> anyhow::Result<()> {
        let cores = self.members_with_role(Role::Core);
        for core in &cores {
            self.nodes[*core].start()?;
        }
        for core in cores {
            self.await_ready(core).await?;
        }
        for replicant in self.members_with_role(Role::Replicant) {
            self.nodes[replicant].start()?;
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        while let Some(problem) = self.convergence_problem().await {
            self.check_alive()?;
            if Instant::now() > deadline {
                bail!("the cluster did not form in time: {problem}");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the cluster claims to survive the loss of any zone.
    pub(crate) async fn await_zone_tolerance(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let status = self.first_core().status().await;
            let survives = status.ok().and_then(|status| status.survives);
            if survives.as_ref().is_some_and(|survives| survives.any_zone) {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "the cluster cannot lose a zone, which takes 3 or 5 to 7 cores: {survives:?}"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails, quoting the end of the log, if any node has exited.
    fn check_alive(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            if let Some(status) = node.poll_exit() {
                let log = std::fs::read_to_string(&node.log_path).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(3)..].join("\n");
                bail!("{} exited ({status}). Last log lines:\n{tail}", node.name);
            }
        }
        Ok(())
    }

    /// Waits until a newly started core is a member of a cluster that has a leader.
    async fn await_ready(&mut self, core: usize) -> anyhow::Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            self.check_alive()?;
            let status = self.nodes[core].status().await;
            if let Ok(status) = &status
                && status.this_node.phase == Phase::Member
                && status.leader.is_some()
                && !status.stale
                && !status.nodes.is_empty()
            {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("{} did not become ready: {status:?}", self.nodes[core].name);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes the core `joiner` join the cluster of the core `seed`, and waits until it has.
    async fn join(&mut self, joiner: usize, seed: usize) -> anyhow::Result<()> {
        let address = self.layout.dial_address(joiner, seed);
        let request = JoinRequest {
            core: format!("{}@{address}", self.nodes[seed].name),
            token: None,
            wipe: false,
        };
        let client = self.nodes[joiner].admin_client();
        let name = self.nodes[joiner].name.clone();
        let failure = || format!("{name} failed to join");
        client.join(&request).await.with_context(failure)?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            self.check_alive()?;
            let operation = client.operation().await.with_context(failure)?;
            match operation.and_then(|operation| operation.finished) {
                Some(finished) if finished.ok => return Ok(()),
                Some(finished) => bail!("{name} failed to join: {}", finished.message),
                None if Instant::now() > deadline => bail!("{name} did not join in time"),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Starts the spare core and joins it to the cluster.
    pub(crate) async fn add_spare_core(&mut self) -> anyhow::Result<()> {
        let spare = self.spare_core();
        let seed = self.members_with_role(Role::Core)[0];
        self.nodes[spare].start()?;
        let deadline = Instant::now() + FAULT_STEP_TIMEOUT;
        // Wait until the spare core is ready to join. On its first start, it forms a single-node
        // cluster and is ready once that has a leader. After an earlier leave, it is ready when it
        // reports that it is in no cluster (`Idle`) or has left one (`Removed`).
        loop {
            let status = self.nodes[spare].status().await;
            let phase = status.map(|status| (status.this_node.phase, status.leader));
            match phase {
                Ok((Phase::Idle | Phase::Removed, _) | (Phase::Member, Some(_))) => break,
                other if Instant::now() > deadline => {
                    bail!("the spare core did not become ready: {other:?}")
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        self.join(spare, seed).await?;
        self.nodes[spare].mark_joined();
        Ok(())
    }

    /// Makes the spare core leave the cluster, if it joined, and stops it.
    pub(crate) async fn remove_spare_core(&mut self) -> anyhow::Result<()> {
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
        let deadline = Instant::now() + FAULT_STEP_TIMEOUT;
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
    pub(crate) async fn is_spare_core_voter(&self) -> bool {
        let spare = &self.nodes[self.spare_core()];
        let status = self.first_core().status().await;
        let entry = status
            .as_ref()
            .ok()
            .and_then(|status| spare.entry_in(status));
        entry.is_some_and(|entry| matches!(entry.state, NodeState::Follower | NodeState::Leader))
    }

    /// Stops a replicant, removes it from the cluster by force, and deletes its data.
    pub(crate) async fn remove_replicant(&mut self, replicant: usize) -> anyhow::Result<()> {
        self.nodes[replicant].stop().await;
        let name = self.nodes[replicant].full_name.clone();
        let client = self.first_core().admin_client();
        let deadline = Instant::now() + FAULT_STEP_TIMEOUT;
        while let Err(error) = client.force_leave(&name).await {
            if Instant::now() > deadline {
                return Err(error).with_context(|| format!("cannot remove {name}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.nodes[replicant].machine.remove_data()
    }

    /// Whether the first core lists a member called `name`; `None` if that core does not respond.
    pub(crate) async fn has_member(&self, name: &str) -> Option<bool> {
        let status = self.first_core().status().await.ok()?;
        Some(status.nodes.iter().any(|node| node.name == name))
    }

    pub(crate) fn first_core(&self) -> &Node {
        &self.nodes[self.members_with_role(Role::Core)[0]]
    }
}
