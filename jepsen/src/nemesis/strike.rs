//! A fault while it lasts.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use quorate_checkers::history::{Event, FaultEffect, Stage};
use rustix::process::Signal;
use tokio::time::sleep;

use super::damage::{self, Ranks};
use super::{DiskTrouble, Kind, PlannedFault, Target, ways};
use crate::cluster::{Cluster, Counts, Node, Quality, Role};
use crate::recorder::Recorder;

/// By then there is another leader.
const ELECTION_MS: u64 = 4_000;
/// A log whose time is that near to what it should be has it from the clock that was set.
const CLOCK_TOLERANCE_S: i64 = 30;

/// What a core does that finds its disk full in time. It goes on, and leads if it has led.
const REFUSES: &str = "it has messages refused";

pub(crate) struct Strike {
    /// For people.
    pub(crate) what: String,
    number: u32,
    kind: Kind,
    /// The nodes that it is about, in the order of its targets.
    nodes: Vec<usize>,
    /// What had been counted before.
    packets: Counts,
    disk_strikes: u64,
    /// The leader that was to lose its lead, and its term.
    aimed_at: Option<(usize, u64)>,
    recorder: Recorder,
    /// What was seen of it.
    evidence: Option<String>,
    has_bitten: bool,
    is_over: bool,
}

impl Strike {
    pub(crate) async fn begin(
        number: u32,
        fault: &PlannedFault,
        cluster: &mut Cluster,
        recorder: &Recorder,
    ) -> anyhow::Result<Self> {
        let targets = fault.kind.targets();
        let leader = match targets.contains(&Target::Leader) {
            true => await_leader(cluster).await,
            false => None,
        };
        let mut seen = BTreeSet::new();
        let nodes = targets.iter().map(|target| match target {
            Target::Leader => leader.map_or(0, |(leader, _)| leader),
            Target::Core(core) => cluster.of_role(Role::Core)[*core as usize],
            Target::Replicant(number) => cluster.of_role(Role::Replicant)[*number as usize],
        });
        let nodes = nodes.filter(|node| seen.insert(*node)).collect();
        let mut strike = Self {
            what: String::new(),
            number,
            kind: fault.kind.clone(),
            nodes,
            packets: cluster.network.counts()?,
            disk_strikes: 0,
            aimed_at: None,
            recorder: recorder.clone(),
            evidence: None,
            has_bitten: false,
            is_over: false,
        };
        if let Kind::Packet(quality) = &mut strike.kind {
            *quality = cluster.network.possible(*quality);
        }
        strike.what = strike.describe(cluster);
        let (struck, harm) = strike.damage(cluster);
        let is_aimed = targets.contains(&Target::Leader)
            && fault.kind.ends_terms()
            && fault.to_ms - fault.from_ms > ELECTION_MS
            // Else there can be no other.
            && struck.len() < cluster.members().len();
        // Without a leader, nothing was hit, and no later term will say otherwise.
        let leader = leader.unwrap_or((usize::MAX, u64::MAX));
        strike.aimed_at = is_aimed.then_some(leader);
        strike.note(Stage::Begins {
            what: strike.what.clone(),
            nodes: struck,
            harm,
        });
        strike.apply(cluster).await?;
        Ok(strike)
    }

    fn note(&self, stage: Stage) {
        let fault = self.number;
        self.recorder.note(Event::Fault { fault, stage });
    }

    fn damage(&self, cluster: &Cluster) -> (Vec<String>, FaultEffect) {
        let ranks = Ranks {
            cores: cluster.of_role(Role::Core),
            all: cluster.members(),
        };
        let (struck, harm) = damage::of(&self.kind, &self.nodes, &ranks);
        let names = struck.iter().map(|node| cluster.nodes[*node].name.clone());
        (names.collect(), harm)
    }

    fn describe(&self, cluster: &Cluster) -> String {
        let names = |nodes: &[usize]| {
            let names = nodes.iter().map(|node| cluster.nodes[*node].name.as_str());
            names.collect::<Vec<_>>().join(", ")
        };
        let all = names(&self.nodes);
        match &self.kind {
            Kind::Partition(_) => format!("{all} cut off from the others"),
            Kind::Deaf(_) => format!("{all} hears nobody"),
            Kind::Mute(_) => format!("nobody hears {all}"),
            Kind::Bridge { .. } => {
                let (bridge, side) = self.nodes.split_at(1);
                let (bridge, side) = (names(bridge), names(side));
                format!("{side} and the others reach each other by way of {bridge} alone")
            }
            Kind::Packet(Quality {
                loss_permille,
                duplicate_permille,
                delay_ms,
                jitter_ms,
                ..
            }) => format!(
                "{} % of all packets lost, {} % doubled, the others {delay_ms} to {} ms late",
                *loss_permille as f64 / 10.0,
                *duplicate_permille as f64 / 10.0,
                delay_ms + jitter_ms
            ),
            Kind::Kill(_) => format!("{all} killed"),
            Kind::Restart(_) => format!("{all} stopped"),
            Kind::Pause(_) => format!("{all} stands still"),
            Kind::Clock { by_s, .. } => format!("the clock of {all} jumps by {by_s} s"),
            Kind::Disk { trouble, .. } => match trouble {
                DiskTrouble::Slow { ms } => format!("the disk of {all} needs {ms} ms for a sync"),
                DiskTrouble::Errors => format!("the disk of {all} fails"),
                DiskTrouble::Full => format!("the disk of {all} is full"),
                DiskTrouble::PowerLoss => format!("{all} loses its power"),
            },
            Kind::Grow => "one more core joins".to_owned(),
            Kind::Replace(_) => format!("{all} is removed for good"),
        }
    }

    async fn apply(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let changed = ways::changed(&self.kind, &self.nodes, cluster.nodes.len());
        if !changed.is_empty() {
            cluster.network.change(&changed)?;
        }
        if self.kind == Kind::Grow {
            let done = cluster.grow().await;
            self.command("the join of one more core", done);
        }
        for at in self.nodes.clone() {
            let node = &mut cluster.nodes[at];
            match &self.kind {
                Kind::Kill(_) => node.kill().await?,
                Kind::Pause(_) => node.signal(Signal::STOP)?,
                Kind::Restart(_) => node.stop().await,
                Kind::Clock { by_s, .. } => node.machine.set_clock(by_s * 1_000)?,
                Kind::Replace(_) => {
                    let done = cluster.forget(at).await;
                    self.command("the removal of a replicant", done);
                }
                Kind::Disk { trouble, .. } => {
                    let machine = &mut node.machine;
                    self.disk_strikes = machine.disk_strikes();
                    match trouble {
                        DiskTrouble::Slow { ms } => {
                            machine.set_disk(&format!("slow {ms}"), false)?;
                        }
                        DiskTrouble::Errors => machine.set_disk("eio", true)?,
                        DiskTrouble::Full => machine.set_full(true)?,
                        DiskTrouble::PowerLoss => {
                            machine.pull_the_plug()?;
                            node.kill().await?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn command(&self, what: &str, done: anyhow::Result<()>) {
        let refusal = done.err().map(|error| format!("{error:#}"));
        let what = what.to_owned();
        self.recorder.note(Event::Command { what, refusal });
    }

    /// Looks whether the fault does what it says. Once is enough. Another leader may be seen when
    /// all is well again.
    pub(crate) async fn look(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        if self.has_bitten {
            return Ok(());
        }
        if self.evidence.is_none() && !self.is_over {
            self.evidence = self.evidence(cluster).await?;
        }
        let Some(mut evidence) = self.evidence.clone() else {
            return Ok(());
        };
        let ends_term = evidence != REFUSES;
        if let Some((former, term)) = self.aimed_at.filter(|_| ends_term) {
            let another = |&(leader, later): &(usize, u64)| leader != former && later > term;
            let Some((leader, later)) = cluster.leader().await.filter(another) else {
                return Ok(());
            };
            let name = &cluster.nodes[leader].name;
            evidence += &format!("; {name} leads in term {later}, after {term}");
        }
        self.has_bitten = true;
        self.note(Stage::Bites { evidence });
        Ok(())
    }

    async fn evidence(&self, cluster: &Cluster) -> anyhow::Result<Option<String>> {
        let mut nodes = self.nodes.iter().map(|node| &cluster.nodes[*node]);
        let said = |is_so: bool, what: &str| is_so.then(|| what.to_owned());
        Ok(match self.kind {
            Kind::Kill(_)
            | Kind::Restart(_)
            | Kind::Disk {
                trouble: DiskTrouble::Errors | DiskTrouble::PowerLoss,
                ..
            } => said(nodes.all(|node| !node.is_up()), "its process is gone"),
            // It may have had time to say no to those who would have filled it.
            Kind::Disk {
                trouble: DiskTrouble::Full,
                ..
            } => match nodes.clone().all(|node| !node.is_up()) {
                true => Some("its process is gone".to_owned()),
                false => said(nodes.all(Node::finds_its_disk_full), REFUSES),
            },
            Kind::Pause(_) => said(
                nodes.all(Node::stands_still),
                "the system says that its process is stopped",
            ),
            Kind::Disk { .. } => {
                let strikes: u64 = nodes.map(|node| node.machine.disk_strikes()).sum();
                let more = strikes - self.disk_strikes;
                (more > 0).then(|| format!("{more} syncs were slow"))
            }
            Kind::Clock { by_s, .. } => nodes.next().and_then(|node| {
                let ahead = node.clock_is_ahead_by()?;
                let is_set = (ahead - by_s).abs() < CLOCK_TOLERANCE_S;
                is_set.then(|| format!("its log is {ahead} s ahead"))
            }),
            Kind::Grow => said(cluster.has_grown().await, "it has a vote"),
            Kind::Replace(_) => {
                let node = nodes.next().map(|node| node.full_name.as_str());
                let is_known = cluster.knows(node.unwrap_or_default()).await;
                said(
                    is_known == Some(false),
                    "the cluster does not know it any more",
                )
            }
            Kind::Packet(_) => {
                let now = cluster.network.counts()?;
                let then = &self.packets;
                let (passed, lost) = (now.passed - then.passed, now.lost - then.lost);
                let (late, doubled) = (now.late - then.late, now.doubled - then.doubled);
                (passed > 100 && lost > 0).then(|| {
                    format!(
                        "{passed} packets passed, {late} of them late and {doubled} doubled, and \
                         {lost} did not"
                    )
                })
            }
            Kind::Partition(_) | Kind::Deaf(_) | Kind::Mute(_) | Kind::Bridge { .. } => {
                let lost = cluster.network.counts()?.lost - self.packets.lost;
                (lost > 0).then(|| format!("{lost} packets did not arrive"))
            }
        })
    }

    pub(crate) async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.look(cluster).await?;
        self.is_over = true;
        cluster.network.change(&[])?;
        if self.kind == Kind::Grow {
            let done = cluster.shrink().await;
            self.command("the leave of a core", done);
        }
        for at in &self.nodes {
            let node = &mut cluster.nodes[*at];
            match self.kind {
                Kind::Pause(_) => node.signal(Signal::CONT).context("after its pause")?,
                Kind::Clock { .. } => node.machine.set_clock(0)?,
                Kind::Disk {
                    trouble: DiskTrouble::PowerLoss,
                    ..
                } => node.machine.restore_power()?,
                Kind::Disk {
                    trouble: DiskTrouble::Full,
                    ..
                } => node.machine.set_full(false)?,
                Kind::Disk { .. } => node.machine.set_disk("none", false)?,
                _ => {}
            }
            if !node.is_up() {
                node.start()?;
            }
        }
        self.note(Stage::Ends);
        Ok(())
    }
}

/// A fault for the leader waits for one, but not for ever.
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
