//! Backs up, restores and upgrades the test cluster, with the commands that an operator would use.

use std::ffi::OsStr;
use std::path::PathBuf;

use anyhow::ensure;
use quorate_admin::PageRequest;
use quorate_admin::api::{ObjectSettings, ObjectType, UpdateOptions};
use quorate_admin::api::{ScrubReport, UpgradeState};

use super::{Cluster, Role};

impl Cluster {
    fn backup_file(&self) -> PathBuf {
        self.work_dir.path().join("backup")
    }

    /// Takes a backup through the last core, then kills and wipes every node. Returns a description
    /// of the backup.
    pub(crate) async fn back_up_and_destroy(&mut self) -> anyhow::Result<String> {
        let file = self.backup_file();
        let cores = self.members_with_role(Role::Core);
        let core = &self.nodes[cores[cores.len() - 1]];
        core.run(["backup".as_ref(), "create".as_ref(), file.as_os_str()])
            .await?;
        for member in self.members() {
            self.nodes[member].kill().await?;
        }
        for member in self.members() {
            self.nodes[member].machine.remove_data()?;
        }
        let summary = self
            .first_core()
            .run(["backup".as_ref(), "verify".as_ref(), file.as_os_str()])
            .await?;
        Ok(format!(
            "the backup has {}",
            summary.lines().last().unwrap_or_default()
        ))
    }

    /// Has all cores verify their data, and returns how many repairs they have made since they
    /// started. Fails if any damage is left.
    pub(crate) async fn scrub(&self) -> anyhow::Result<u64> {
        let command = ["cluster", "scrub", "--now", "--json"].map(OsStr::new);
        let report: ScrubReport = serde_json::from_str(&self.first_core().run(command).await?)?;
        let mut cores = report.cores.iter();
        let are_intact =
            cores.all(|core| core.unrepaired.is_empty() && core.damaged_files.is_empty());
        ensure!(
            are_intact && report.unreachable.is_empty(),
            "damage is left: {report:?}"
        );
        Ok(report.cores.iter().map(|core| core.repairs).sum())
    }

    /// Also gives the queues and sinks one partition more than there are to be shards.
    pub(crate) async fn start_resize(&self, shards: u8) -> anyhow::Result<()> {
        let client = self.first_core().admin_client();
        let settings = ObjectSettings {
            partitions: Some(shards + 1),
            ..ObjectSettings::default()
        };
        for kind in [ObjectType::Queue, ObjectType::Sink] {
            let page = client
                .list_objects(
                    kind,
                    None,
                    &PageRequest {
                        from: None,
                        limit: PageRequest::MAX_LIMIT,
                    },
                )
                .await?;
            for object in page.items {
                if object
                    .connector
                    .is_none_or(|connector| connector.stream.is_none())
                {
                    client
                        .update_object(kind, &object.name, &settings, UpdateOptions::default())
                        .await?;
                }
            }
        }
        let shards = format!("--shards={shards}");
        let command = ["cluster", "resize", &shards, "--yes", "--no-wait"].map(OsStr::new);
        self.first_core().run(command).await.map(drop)
    }

    /// The shards that take new messages. `None` during a resize.
    pub(crate) async fn settled_shards(&self) -> Option<Vec<u8>> {
        let shards = self
            .first_core()
            .admin_client()
            .session_shards()
            .await
            .ok()?;
        shards.resize.is_none().then_some(shards.current)
    }

    /// Restores the backup on the first core, and starts all nodes.
    pub(crate) async fn restore(&mut self) -> anyhow::Result<()> {
        let file = self.backup_file();
        self.first_core()
            .run(["backup".as_ref(), "restore".as_ref(), file.as_os_str()])
            .await?;
        std::fs::remove_file(file)?;
        self.members()
            .into_iter()
            .try_for_each(|member| self.nodes[member].start())
    }

    /// Returns the version with which the cluster lists `node`, if that is the one of its binary.
    pub(crate) async fn confirm_release(&self, node: usize) -> Option<String> {
        let node = &self.nodes[node];
        let status = node.admin_client().upgrade_status().await.ok()?;
        let entry = status
            .nodes
            .into_iter()
            .find(|entry| entry.name == node.full_name)?;
        let version = node.run([OsStr::new("--version")]).await.ok()?;
        // `--version` omits build metadata, such as `+no-kafka`.
        let release = entry.version.split('+').next()?;
        version
            .split_whitespace()
            .any(|word| word == release)
            .then_some(entry.version)
    }

    /// Finalizes the upgrade, and changes the cluster-wide configuration to a default value.
    pub(crate) async fn finalize_upgrade(&self) -> anyhow::Result<String> {
        let core = self.first_core();
        let before = core.admin_client().upgrade_status().await?;
        ensure!(
            before.state == UpgradeState::ReadyToFinalize,
            "nothing to finalize: {before:?}"
        );
        core.run(["cluster", "upgrade", "finalize", "--yes"].map(OsStr::new))
            .await?;
        core.run(["config", "set", "mqtt.max_qos", "2"].map(OsStr::new))
            .await?;
        let from = before.cluster_version;
        let to = before.target_version;
        Ok(format!("the cluster version went from {from} to {to}"))
    }
}
