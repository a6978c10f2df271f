//! The life cycle of one fault: inject it, confirm that it took effect, and heal it. Each stage is
//! recorded in the history. A fault that is never confirmed makes the run inconclusive.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_abuse::{Abuse, Attack, Counts, Endpoint};
use quorate_checkers::history::{Event, FaultEffect, FaultStage};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::impact::{self, Members};
use super::{bit_rot, links};
use crate::binary::Release;
use crate::client::PASSWORD;
use crate::cluster::{Cluster, Node, PacketCounts, Role};
use crate::plan::fault::{DiskFault, FaultKind, LinkFaults, PlannedFault, Target};
use crate::recorder::Recorder;

/// A fault that disables the leader for longer than this must result in a new leader.
const MAX_ELECTION_MS: u64 = 4_000;
/// A clock fault is confirmed if the node's log timestamps are within this margin of the requested
/// skew.
const CLOCK_TOLERANCE_S: i64 = 30;
/// How long a node may take to recover from corruption.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// A node opens its message log in the background, so it can seem healthy at first and then find
/// the damage. It has recovered only once it has stayed healthy for this long.
const REPAIR_STABLE_TIME: Duration = Duration::from_secs(3);
/// How long the clients get to notice that all nodes have been destroyed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

enum Stage {
    Active,
    /// The cause has been removed, but a node is still repairing its data or an abuser is still
    /// cleaning up.
    Ending {
        since: Instant,
        healthy_since: Option<Instant>,
    },
    Healed,
    /// The node did not recover from corruption.
    Unrepaired,
}

pub(crate) struct ActiveFault {
    /// Shown in the console output and the report.
    pub(crate) description: String,
    id: u32,
    kind: FaultKind,
    /// The fault's targets as indices into `Cluster::nodes`, in the order of `kind.targets()`.
    nodes: Vec<usize>,
    /// The network's packet counters before the fault, as a baseline for evidence.
    packets_before: PacketCounts,
    /// How many of the target's disk writes and syncs had been affected by earlier faults.
    faulted_disk_calls_before: u64,
    /// Node index and term of the leader, if the fault must cause an election.
    leader_to_depose: Option<(usize, u64)>,
    recorder: Recorder,
    /// The observed effect of the fault, once there is one. This alone does not confirm a fault
    /// that must also cause an election.
    evidence: Option<String>,
    is_confirmed: bool,
    stage: Stage,
    attack: Option<Attack>,
}

impl ActiveFault {
    /// Resolves the fault's targets, records it in the history and applies it. `abuser` is the
    /// user that abusive clients log in as.
    pub(crate) async fn inject(
        id: u32,
        fault: &PlannedFault,
        abuser: Option<&str>,
        cluster: &mut Cluster,
        recorder: &Recorder,
    ) -> anyhow::Result<Self> {
        let targets = fault.kind.targets();
        let is_bridge = matches!(fault.kind, FaultKind::Bridge { .. });
        let leader = if is_bridge || targets.contains(&Target::Leader) {
            await_leader(cluster).await
        } else {
            None
        };
        let mut seen = BTreeSet::new();
        let nodes = targets.iter().map(|target| match target {
            // Without a leader, fall back to the first node.
            Target::Leader => leader.map_or(0, |(leader, _)| leader),
            Target::Core(index) => cluster.members_with_role(Role::Core)[*index as usize],
            Target::Replicant(index) => cluster.members_with_role(Role::Replicant)[*index as usize],
        });
        // The leader may also be listed as a core, so remove duplicates.
        let nodes = nodes.filter(|node| seen.insert(*node)).collect();
        let mut active = Self {
            description: String::new(),
            id,
            kind: fault.kind.clone(),
            nodes,
            packets_before: cluster.network.packet_counts()?,
            faulted_disk_calls_before: 0,
            leader_to_depose: None,
            recorder: recorder.clone(),
            evidence: None,
            is_confirmed: false,
            stage: Stage::Active,
            attack: None,
        };
        if let FaultKind::Packet(faults) = &mut active.kind {
            *faults = cluster.network.supported_faults(*faults);
        }
        active.description = active.describe(cluster);
        let (affected, effect) = active.impact(cluster, leader.map(|(node, _)| node));
        let cores = cluster.members_with_role(Role::Core);
        let is_healthy = |core: &&usize| !affected.contains(&cluster.nodes[**core].name);
        let has_majority = 2 * cores.iter().filter(is_healthy).count() > cores.len();
        let expects_election = targets.contains(&Target::Leader)
            && fault.kind.deposes_leader()
            && fault.end_ms - fault.start_ms > MAX_ELECTION_MS
            && has_majority;
        // If there was no leader, the fault missed its target. No term exceeds this sentinel, so
        // the fault is never confirmed.
        let leader = leader.unwrap_or((usize::MAX, u64::MAX));
        active.leader_to_depose = expects_election.then_some(leader);
        active.record_stage(FaultStage::Injected {
            description: active.description.clone(),
            nodes: affected,
            effect,
        });
        active.apply(cluster, abuser).await?;
        Ok(active)
    }

    /// Whether the fault and its aftermath have ended, even if a node has not recovered.
    pub(crate) const fn is_over(&self) -> bool {
        matches!(self.stage, Stage::Healed | Stage::Unrepaired)
    }

    pub(crate) const fn is_unrepaired(&self) -> bool {
        matches!(self.stage, Stage::Unrepaired)
    }

    fn record_stage(&self, stage: FaultStage) {
        let fault_id = self.id;
        self.recorder.record(Event::Fault { fault_id, stage });
    }

    /// Returns the names of the affected nodes and the effect on them. These nodes need not be the
    /// targets: a partition, for example, affects whichever side is in the minority.
    fn impact(&self, cluster: &Cluster, leader: Option<usize>) -> (Vec<String>, FaultEffect) {
        let members = Members {
            cores: cluster.members_with_role(Role::Core),
            all: cluster.members(),
            leader,
        };
        let (affected, effect) = impact::affected_nodes(&self.kind, &self.nodes, &members);
        let names = affected
            .iter()
            .map(|node| cluster.nodes[*node].name.clone());
        (names.collect(), effect)
    }

    fn describe(&self, cluster: &Cluster) -> String {
        let names = |nodes: &[usize]| {
            let names = nodes.iter().map(|node| cluster.nodes[*node].name.as_str());
            names.collect::<Vec<_>>().join(", ")
        };
        let targets = names(&self.nodes);
        match &self.kind {
            FaultKind::Partition(_) => format!("{targets} partitioned from the other nodes"),
            FaultKind::DropInbound(_) => format!("all packets to {targets} dropped"),
            FaultKind::DropOutbound(_) => format!("all packets from {targets} dropped"),
            // The first target is the bridge: a node that still reaches both sides.
            FaultKind::Bridge { .. } => {
                let (bridge, side) = self.nodes.split_at(1);
                let bridge = names(bridge);
                let side = names(side);
                format!("{side} partitioned from the other nodes, with {bridge} as a bridge")
            }
            FaultKind::Packet(LinkFaults {
                loss_permille,
                duplicate_permille,
                delay_ms,
                jitter_ms,
                ..
            }) => format!(
                "{} % of packets dropped, {} % duplicated, delay {delay_ms} to {} ms",
                *loss_permille as f64 / 10.0,
                *duplicate_permille as f64 / 10.0,
                delay_ms + jitter_ms
            ),
            FaultKind::Kill(_) => format!("{targets} killed"),
            FaultKind::BitRot { .. } => format!("{targets} killed and their entries damaged"),
            FaultKind::Restart(_) => format!("{targets} stopped"),
            FaultKind::Pause(_) => format!("{targets} paused"),
            FaultKind::Clock { offset_s, .. } => {
                format!("clock of {targets} skewed by {offset_s} s")
            }
            FaultKind::Disk { mode, .. } => match mode {
                DiskFault::Slow { ms } => format!("disk of {targets} delays syncs by {ms} ms"),
                DiskFault::IoErrors => format!("disk of {targets} returns I/O errors"),
                DiskFault::Full => format!("disk of {targets} is full"),
                DiskFault::PowerLoss => format!("{targets} loses power"),
            },
            FaultKind::Corrupt { is_killed, .. } => {
                if *is_killed {
                    format!("{targets} killed and its data damaged")
                } else {
                    format!("{targets} stopped and its data damaged")
                }
            }
            FaultKind::Abuse { name, .. } => format!("abusive clients on {targets}: {name}"),
            FaultKind::Switch {
                release: Release::New,
                ..
            } => format!("{targets} upgraded"),
            FaultKind::Switch {
                release: Release::Old,
                ..
            } => format!("{targets} rolled back"),
            FaultKind::Finalize => "upgrade finalized".to_owned(),
            FaultKind::Resize { shards } => format!("message log resized to {shards} shards"),
            FaultKind::Restore => "all nodes destroyed after a backup".to_owned(),
            FaultKind::AddCore => "an extra core joins".to_owned(),
            FaultKind::ReplaceReplicant(_) => format!("{targets} removed and wiped"),
        }
    }

    async fn apply(&mut self, cluster: &mut Cluster, abuser: Option<&str>) -> anyhow::Result<()> {
        let faulty_links = links::faulty_links(&self.kind, &self.nodes, cluster.nodes.len());
        cluster.set_link_faults(self.id, faulty_links)?;
        match self.kind {
            FaultKind::AddCore => {
                self.record_admin_command("adding a core", cluster.add_spare_core().await);
            }
            FaultKind::Finalize => {
                let result = cluster
                    .finalize_upgrade()
                    .await
                    .map(|evidence| self.evidence = Some(evidence));
                self.record_admin_command("finalizing the upgrade", result);
            }
            FaultKind::Resize { shards } => {
                self.record_admin_command("starting a resize", cluster.start_resize(shards).await);
            }
            FaultKind::BitRot { seed, .. } => {
                let mut data_dirs = Vec::new();
                for index in &self.nodes {
                    cluster.nodes[*index].kill().await?;
                    data_dirs.push(cluster.nodes[*index].machine.data_dir());
                }
                let flip = move || bit_rot::apply(&data_dirs, seed);
                let flips = tokio::task::spawn_blocking(flip).await??;
                self.evidence = flips.map(|flips| format!("{flips} entries had a bit flipped"));
            }
            FaultKind::Restore => self.evidence = Some(cluster.back_up_and_destroy().await?),
            _ => {}
        }
        for index in self.nodes.clone() {
            let node = &mut cluster.nodes[index];
            match &self.kind {
                FaultKind::Kill(_) => node.kill().await?,
                FaultKind::Pause(_) => node.signal(Signal::STOP)?,
                FaultKind::Restart(_) => node.stop().await,
                FaultKind::Switch { release, .. } => {
                    node.stop().await;
                    node.release = *release;
                }
                FaultKind::Clock { offset_s, .. } => {
                    node.machine.set_clock_offset(offset_s * 1_000)?;
                }
                FaultKind::Corrupt {
                    is_killed, damage, ..
                } => {
                    if *is_killed {
                        node.kill().await?;
                    } else {
                        node.stop().await;
                    }
                    node.is_damaged = true;
                    let result = damage.apply(&node.machine.data_dir());
                    let failure = || format!("cannot damage the data of {}", node.name);
                    self.evidence = Some(result.with_context(failure)?);
                }
                FaultKind::Abuse { name, .. } => {
                    let abuse = Abuse::find(name).context("unknown abuse")?;
                    let endpoints = abuse_endpoints(cluster, index, abuser);
                    self.attack = Some(Attack::start(abuse, endpoints)?);
                }
                FaultKind::ReplaceReplicant(_) => {
                    let result = cluster.remove_replicant(index).await;
                    self.record_admin_command("removing a replicant", result);
                }
                FaultKind::Disk { mode, .. } => {
                    let machine = &mut node.machine;
                    self.faulted_disk_calls_before = machine.faulted_disk_calls();
                    match mode {
                        DiskFault::Slow { ms } => machine.delay_disk_syncs(*ms)?,
                        DiskFault::IoErrors => machine.fail_disk_writes()?,
                        DiskFault::Full => machine.set_disk_full(true)?,
                        DiskFault::PowerLoss => {
                            machine.cut_power()?;
                            node.kill().await?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn record_admin_command(&self, description: &str, result: anyhow::Result<()>) {
        let error = result.err().map(|error| format!("{error:#}"));
        let description = description.to_owned();
        self.recorder
            .record(Event::AdminCommand { description, error });
    }

    /// Looks for evidence of the fault, and for the end of its aftermath.
    pub(crate) async fn poll(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        // The counts of an abuse are most informative when `heal` reads them.
        if self.attack.is_none() {
            self.try_confirm(cluster).await?;
        }
        let Stage::Ending {
            since,
            healthy_since,
        } = self.stage
        else {
            return Ok(());
        };
        if let FaultKind::Corrupt { .. } = self.kind {
            self.poll_repair(cluster, since, healthy_since).await;
        } else if let FaultKind::BitRot { .. } = self.kind {
            if !cluster.has_recovered(self.nodes[0]).await {
                return self.give_up_after_timeout(since);
            }
            match cluster.scrub().await {
                Ok(repairs) => {
                    self.record_admin_command(&format!("a scrub after {repairs} repairs"), Ok(()));
                    self.end(Stage::Healed);
                }
                Err(error) => self.give_up_after_timeout(since).context(error)?,
            }
        } else if let FaultKind::Resize { .. } = self.kind {
            let Some(shards) = cluster.settled_shards().await else {
                return self.give_up_after_timeout(since);
            };
            self.evidence = Some(format!("the shards {shards:?} take new messages"));
            self.try_confirm(cluster).await?;
            self.end(Stage::Healed);
        } else if let FaultKind::Switch { .. } | FaultKind::Restore = self.kind {
            self.poll_restart(cluster, since).await?;
        } else if let Some(attack) = self.attack.take_if(|attack| attack.is_finished()) {
            let problems = attack.finish();
            let result = if problems.is_empty() {
                Ok(())
            } else {
                Err(anyhow!("{}", problems.join("; ")))
            };
            self.record_admin_command(&format!("the check of the {}", self.description), result);
            self.end(Stage::Healed);
        }
        Ok(())
    }

    /// Holds back the next fault until the cluster is healthy, as an operator would.
    async fn poll_restart(&mut self, cluster: &Cluster, since: Instant) -> anyhow::Result<()> {
        let node = self.nodes.first().copied().unwrap_or_default();
        let is_healthy = cluster.has_recovered(node).await;
        if is_healthy && let FaultKind::Switch { .. } = self.kind {
            let Some(version) = cluster.confirm_release(node).await else {
                return self.give_up_after_timeout(since);
            };
            self.evidence = Some(format!("the cluster lists it with version {version}"));
            self.try_confirm(cluster).await?;
        }
        if !is_healthy {
            return self.give_up_after_timeout(since);
        }
        match self.kind {
            // The history has the end of a restore already, because nothing later may be lost.
            FaultKind::Restore => self.stage = Stage::Healed,
            _ => self.end(Stage::Healed),
        }
        Ok(())
    }

    fn give_up_after_timeout(&self, since: Instant) -> anyhow::Result<()> {
        ensure!(
            since.elapsed() < REPAIR_TIMEOUT,
            "the cluster did not recover after: {}",
            self.description
        );
        Ok(())
    }

    async fn poll_repair(
        &mut self,
        cluster: &mut Cluster,
        since: Instant,
        healthy_since: Option<Instant>,
    ) {
        let node = self.nodes[0];
        let is_healthy = cluster.has_recovered(node).await;
        let healthy_since = is_healthy.then(|| healthy_since.unwrap_or_else(Instant::now));
        let description = format!("restarting {} on damaged data", cluster.nodes[node].name);
        if healthy_since.is_some_and(|at| at.elapsed() >= REPAIR_STABLE_TIME) {
            cluster.nodes[node].is_damaged = false;
            self.record_admin_command(&description, Ok(()));
            self.end(Stage::Healed);
        } else if since.elapsed() > REPAIR_TIMEOUT {
            let error = anyhow!("the node did not recover within {REPAIR_TIMEOUT:?}");
            self.record_admin_command(&description, Err(error));
            self.end(Stage::Unrepaired);
        } else {
            self.stage = Stage::Ending {
                since,
                healthy_since,
            };
        }
    }

    fn end(&mut self, stage: Stage) {
        self.stage = stage;
        self.record_stage(FaultStage::Healed);
    }

    /// Records the fault as confirmed if there is evidence of its effect. A fault that must cause
    /// an election is confirmed only once there is also a new leader, which may happen after the
    /// fault is healed.
    async fn try_confirm(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        if self.is_confirmed {
            return Ok(());
        }
        if self.evidence.is_none() && matches!(self.stage, Stage::Active) {
            self.evidence = self.find_evidence(cluster).await?;
        }
        let Some(mut evidence) = self.evidence.clone() else {
            return Ok(());
        };
        if let Some((old_leader, term)) = self.leader_to_depose {
            let is_new_leader =
                |&(leader, new_term): &(usize, u64)| leader != old_leader && new_term > term;
            let Some((leader, new_term)) = cluster.leader().await.filter(is_new_leader) else {
                return Ok(());
            };
            let name = &cluster.nodes[leader].name;
            evidence +=
                &format!("; {name} became leader in term {new_term} (previous term {term})");
        }
        self.is_confirmed = true;
        self.record_stage(FaultStage::Confirmed { evidence });
        Ok(())
    }

    /// Describes the fault's observable effect, or returns `None` if there is none yet. Clears
    /// `leader_to_depose` if that effect causes no election.
    async fn find_evidence(&mut self, cluster: &Cluster) -> anyhow::Result<Option<String>> {
        let mut nodes = self.nodes.iter().map(|node| &cluster.nodes[*node]);
        let evidence_if =
            |condition: bool, description: &str| condition.then(|| description.to_owned());
        Ok(match self.kind {
            FaultKind::Kill(_)
            | FaultKind::Restart(_)
            | FaultKind::Disk {
                mode: DiskFault::IoErrors | DiskFault::PowerLoss,
                ..
            } => evidence_if(nodes.all(|node| !node.is_up()), "the process exited"),
            // The core either exits or detects the full disk in time and rejects new messages.
            FaultKind::Disk {
                mode: DiskFault::Full,
                ..
            } => {
                if nodes.clone().all(|node| !node.is_up()) {
                    Some("the process exited".to_owned())
                } else if nodes.clone().all(Node::reports_disk_full) {
                    // The core keeps running and, if it is the leader, keeps its leadership.
                    self.leader_to_depose = None;
                    Some("the node rejects new messages".to_owned())
                } else {
                    None
                }
            }
            FaultKind::Pause(_) => {
                evidence_if(nodes.all(Node::is_paused), "the process is suspended")
            }
            // The only remaining disk fault is `Slow`.
            FaultKind::Disk { .. } => {
                let total: u64 = nodes.map(|node| node.machine.faulted_disk_calls()).sum();
                let delayed_syncs = total - self.faulted_disk_calls_before;
                (delayed_syncs > 0).then(|| format!("{delayed_syncs} syncs were delayed"))
            }
            FaultKind::Clock { offset_s, .. } => nodes.next().and_then(|node| {
                let observed_s = node.clock_offset_secs()?;
                let is_skewed = (observed_s - offset_s).abs() < CLOCK_TOLERANCE_S;
                is_skewed.then(|| format!("log timestamps are offset by {observed_s} s"))
            }),
            // `apply` describes the damage that it did.
            FaultKind::Corrupt { .. } | FaultKind::BitRot { .. } => None,
            // These are confirmed by their own steps.
            FaultKind::Switch { .. }
            | FaultKind::Finalize
            | FaultKind::Resize { .. }
            | FaultKind::Restore => None,
            FaultKind::Abuse { .. } => {
                let counts = self.attack.as_ref().map(Attack::counts);
                let counts = counts.filter(|counts| *counts != Counts::default());
                counts.map(|counts| {
                    format!(
                        "{} requests accepted and {} refused; {} disconnects",
                        counts.accepted, counts.refused, counts.disconnects
                    )
                })
            }
            FaultKind::AddCore => evidence_if(
                cluster.is_spare_core_voter().await,
                "the new core is a voter",
            ),
            FaultKind::ReplaceReplicant(_) => {
                let node = nodes.next().map(|node| node.full_name.as_str());
                let is_member = cluster.has_member(node.unwrap_or_default()).await;
                evidence_if(is_member == Some(false), "the node is no longer a member")
            }
            FaultKind::Packet(_) => {
                let now = cluster.network.packet_counts()?;
                let before = &self.packets_before;
                let forwarded = now.forwarded - before.forwarded;
                let dropped = now.dropped - before.dropped;
                let delayed = now.delayed - before.delayed;
                let duplicated = now.duplicated - before.duplicated;
                // Require enough traffic to show that the links are lossy rather than cut.
                (forwarded > 100 && dropped > 0).then(|| {
                    format!(
                        "{forwarded} packets forwarded ({delayed} delayed, {duplicated} duplicated), \
                         {dropped} dropped"
                    )
                })
            }
            FaultKind::Partition(_)
            | FaultKind::DropInbound(_)
            | FaultKind::DropOutbound(_)
            | FaultKind::Bridge { .. } => {
                let dropped =
                    cluster.network.packet_counts()?.dropped - self.packets_before.dropped;
                (dropped > 0).then(|| format!("{dropped} packets dropped"))
            }
        })
    }

    /// Reverts the fault and restarts any target that is down. The caller then polls until the
    /// fault is over.
    pub(crate) async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        // This is the last chance to find evidence, because healing removes it.
        self.try_confirm(cluster).await?;
        cluster.set_link_faults(self.id, Vec::new())?;
        if let Some(attack) = &mut self.attack {
            attack.stop();
        }
        if self.kind == FaultKind::AddCore {
            let result = cluster.remove_spare_core().await;
            self.record_admin_command("removing a core", result);
        } else if self.kind == FaultKind::Restore {
            // A packet of the destroyed cluster that a client read later would pass for one of the
            // restored cluster. Giving up can cause a false violation, but cannot hide one.
            let _ = timeout(CLOSE_TIMEOUT, self.recorder.wait_until_connections_end()).await;
            cluster.restore().await?;
            self.record_stage(FaultStage::Healed);
        }
        for index in &self.nodes {
            let node = &mut cluster.nodes[*index];
            match self.kind {
                FaultKind::Pause(_) => node
                    .signal(Signal::CONT)
                    .context("cannot resume a paused node")?,
                FaultKind::Clock { .. } => node.machine.set_clock_offset(0)?,
                FaultKind::Disk { mode, .. } => match mode {
                    DiskFault::PowerLoss => node.machine.restore_power()?,
                    DiskFault::Full => node.machine.set_disk_full(false)?,
                    _ => node.machine.clear_disk_fault()?,
                },
                _ => {}
            }
            if !node.is_up() {
                node.start()?;
            }
        }
        match self.kind {
            FaultKind::Corrupt { .. }
            | FaultKind::BitRot { .. }
            | FaultKind::Abuse { .. }
            | FaultKind::Switch { .. }
            | FaultKind::Resize { .. }
            | FaultKind::Restore => {
                self.stage = Stage::Ending {
                    since: Instant::now(),
                    healthy_since: None,
                };
            }
            _ => self.end(Stage::Healed),
        }
        Ok(())
    }
}

/// The listeners of `node` and of the next node that serves clients.
fn abuse_endpoints(cluster: &Cluster, node: usize, user: Option<&str>) -> [Endpoint; 2] {
    let endpoints = cluster.mqtt_endpoints();
    let name = &cluster.nodes[node].name;
    let first = endpoints.iter().position(|endpoint| endpoint.node == *name);
    [0, 1].map(|offset| Endpoint {
        address: endpoints[(first.unwrap_or(0) + offset) % endpoints.len()].address,
        source: None,
        user_name: user.map(str::to_owned),
        password: user.map(|_| PASSWORD.to_owned()),
    })
}

/// Polls for about five seconds until there is a leader, and returns its node index and term.
async fn await_leader(cluster: &Cluster) -> Option<(usize, u64)> {
    for _ in 0..20 {
        let leader = cluster.leader().await;
        if leader.is_some() {
            return leader;
        }
        sleep(Duration::from_millis(250)).await;
    }
    None
}
