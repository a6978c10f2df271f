//! The leader forgets nodes that have been down for long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::{Liveness, Member};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{AutocleanPolicy, VoterHealth, to_forget};
use quorate_model::ids::{NodeId, Timestamp};
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::metrics::Role;
use crate::state::clock::WallClock;
use crate::state::cluster_time::ClusterTime;

/// Nodes are forgotten after minutes at the earliest.
const LOOK: Duration = Duration::from_secs(1);

struct Cleaner {
    control: Arc<ControlService>,
    time: Arc<ClusterTime>,
    policy: AutocleanPolicy,
    /// Since when this core leads.
    led: Option<Instant>,
    /// Cores that do not answer, since when. That a core is down stands in the state only if it
    /// serves clients.
    silent: BTreeMap<NodeId, Instant>,
}

pub(crate) async fn run(control: Arc<ControlService>, time: Arc<ClusterTime>) {
    let policy = control.core.config().autoclean;
    if policy == AutocleanPolicy::NEVER {
        return;
    }
    let mut cleaner = Cleaner {
        control,
        time,
        policy,
        led: None,
        silent: BTreeMap::new(),
    };
    loop {
        tokio::time::sleep(LOOK).await;
        if cleaner.control.core.metrics().role == Role::Leader {
            cleaner.look().await;
        } else {
            cleaner.led = None;
            cleaner.silent.clear();
        }
    }
}

impl Cleaner {
    async fn look(&mut self) {
        self.led.get_or_insert_with(Instant::now);
        self.listen().await;
        // Whether somebody is due by time; who answers now is asked for only then.
        let voters = self.control.core.metrics().voters.clone();
        let all = VoterHealth {
            alive: voters.clone(),
            voters,
        };
        if self.due(&all).is_empty() {
            return;
        }
        let Ok(tier) = self.control.tier().await else {
            return;
        };
        for name in self.due(&tier) {
            // What holds when people ask for it holds here.
            let own = self.control.core.node();
            match self.control.force_leave(own, &name).await {
                Ok(_) => tracing::info!(%name, "a node that was down for long is forgotten"),
                Err(refusal) => tracing::debug!(%name, %refusal, "a node is not forgotten yet"),
            }
        }
    }

    /// Notes which cores are silent.
    async fn listen(&mut self) {
        if self.policy.cores_ms.is_none() {
            return;
        }
        let metrics = self.control.core.metrics();
        for core in &metrics.voters {
            if *core == metrics.node || self.control.ask_report(*core).await.is_some() {
                self.silent.remove(core);
            } else {
                self.silent.entry(*core).or_insert_with(Instant::now);
            }
        }
        self.silent.retain(|core, _| metrics.voters.contains(core));
    }

    fn due(&self, tier: &VoterHealth) -> Vec<NodeName> {
        let now = self.time.now();
        let members = self.control.core.read_stale(|state| {
            let members = state.view().members().filter(|member| !member.retiring);
            members.cloned().collect::<Vec<_>>()
        });
        let members = members
            .value
            .into_iter()
            .map(|member| self.judged(member, now));
        let members: Vec<Member> = members.collect();
        let due = to_forget(members.iter(), tier, self.policy, now);
        let due = members
            .into_iter()
            .filter(|member| due.contains(&member.id));
        due.map(|member| member.name).collect()
    }

    fn judged(&self, mut member: Member, now: Timestamp) -> Member {
        let before = |at: Option<&Instant>| {
            let ms = at.map_or(0, |at| at.elapsed().as_millis() as u64);
            Timestamp::new(now.get().saturating_sub(ms))
        };
        if let Some(silent) = self.silent.get(&member.id) {
            let since = before(Some(silent));
            member.liveness = Liveness::Down { since };
        } else if let Liveness::Down { since } = &mut member.liveness {
            // Where the whole cluster was down, the others need time to come back.
            *since = before(self.led.as_ref()).max(*since);
        }
        member
    }
}
