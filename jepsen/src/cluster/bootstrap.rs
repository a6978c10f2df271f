//! Forms the test cluster: starts the cores (Raft members), joins them to the first one, then
//! starts the replicants (which serve MQTT clients) and waits for all nodes to converge.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_admin::api::{JoinRequest, Phase};
use tokio::time::{Instant, sleep};

use super::{Cluster, Role};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Deliberately generous: it should catch a hung node, not a slow one.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    pub(crate) async fn form(&mut self) -> anyhow::Result<()> {
        let cores = self.members_with_role(Role::Core);
        for core in &cores {
            self.nodes[*core].start()?;
        }
        for core in &cores {
            self.await_ready(*core).await?;
        }
        for core in cores.iter().skip(1) {
            self.join(*core, cores[0]).await?;
        }
        for replicant in self.members_with_role(Role::Replicant) {
            self.nodes[replicant].start()?;
        }
        for core in cores {
            // Make the harness ignore the core's log output up to here, because part of it
            // describes the single-node cluster that the core formed before joining.
            self.nodes[core].mark_joined();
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

    /// Fails, quoting the end of the log, if any node has exited.
    fn check_alive(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            if let Some(status) = node.poll_exit() {
                let log = std::fs::read_to_string(&node.log_path).unwrap_or_default();
                let log_tail = log.lines().rev().take(3).collect::<Vec<_>>();
                let log_tail: String = log_tail.into_iter().rev().collect::<Vec<_>>().join("\n");
                bail!(
                    "{} exited ({status}). Last log lines:\n{log_tail}",
                    node.name
                );
            }
        }
        Ok(())
    }

    /// Waits until a newly started core has formed its own single-node cluster.
    async fn await_ready(&mut self, core: usize) -> anyhow::Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            self.check_alive()?;
            let status = self.nodes[core].status().await;
            // A status is `stale` if the node cannot reach a leader or a quorum.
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
    pub(crate) async fn join(&mut self, joiner: usize, seed: usize) -> anyhow::Result<()> {
        let address = self.layout.dial_address(joiner, seed);
        let request = JoinRequest {
            core: format!("{}@{address}", self.nodes[seed].name),
            // No join token is needed, because all nodes share a secret (the cookie).
            token: None,
            // Do not allow the join to discard data that `joiner` stored as a single-node cluster.
            wipe: false,
        };
        let client = self.nodes[joiner].admin_client();
        let name = self.nodes[joiner].name.clone();
        client
            .join(&request)
            .await
            .with_context(|| format!("{name} failed to join"))?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            self.check_alive()?;
            // The join runs in the background on the node; poll its progress.
            let operation = client
                .operation()
                .await
                .with_context(|| format!("{name} failed to join"))?;
            match operation.and_then(|operation| operation.finished) {
                Some(finished) if finished.ok => return Ok(()),
                Some(finished) => bail!("{name} failed to join: {}", finished.message),
                None if Instant::now() > deadline => bail!("{name} did not join in time"),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
