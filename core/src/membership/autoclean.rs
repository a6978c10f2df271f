//! Autoclean: the Raft leader removes members that have been down for longer than the configured
//! limit. Cores have a separate limit from the other nodes.
//!
//! Removal takes the same path as `quorate cluster force-leave`, so it never breaks a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::{Liveness, Member};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::{AutocleanPolicy, VoterHealth, members_to_autoclean};
use quorate_model::ids::{NodeId, Timestamp};
use tokio::time::Instant;

use crate::clock::TimeSource;
use crate::config::millis;
use crate::leader_task::leader_task;
use crate::membership::removal::RemovalService;
use crate::peers::client::Peers;

/// Autoclean limits are minutes or more, so a coarse interval is enough.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Cleaner {
    peers: Peers,
    removals: Arc<RemovalService>,
    /// The wall clock agreed among the voters.
    time: Arc<dyn TimeSource>,
    policy: AutocleanPolicy,
}

/// What this core has observed since it became the leader.
#[derive(Default)]
struct Observations {
    leader_since: Option<Instant>,
    /// When each unreachable core was first found unreachable. The cluster state marks a node down
    /// only when its lease expires, and a core that serves no clients has none.
    unreachable_since: BTreeMap<NodeId, Instant>,
}

pub(crate) async fn run(peers: Peers, removals: Arc<RemovalService>, time: Arc<dyn TimeSource>) {
    let config = &peers.core().config().cluster;
    let policy = AutocleanPolicy {
        replicants_ms: config.autoclean.map(|limit| millis(limit.get())),
        cores_ms: config.autoclean_cores.map(|limit| millis(limit.get())),
    };
    if policy == AutocleanPolicy::NEVER {
        return;
    }
    let cleaner = Cleaner {
        peers,
        removals,
        time,
        policy,
    };
    let step = |observed| cleaner.step(observed);
    leader_task(cleaner.peers.core().replica(), CHECK_INTERVAL, step).await;
}

impl Cleaner {
    async fn step(&self, mut observed: Observations) -> Observations {
        observed.leader_since.get_or_insert_with(Instant::now);
        self.probe_cores(&mut observed.unreachable_since).await;
        self.remove_overdue_members(&observed).await;
        observed
    }

    async fn remove_overdue_members(&self, observed: &Observations) {
        // Whether a core may be removed depends on which voters are reachable, and `voter_health`
        // finds that out by probing them all. Skip it if no member could be removed even with every
        // voter reachable.
        let voters = self.peers.core().metrics().voters;
        let all_alive = VoterHealth {
            alive: voters.clone(),
            voters,
        };
        if self.overdue_members(observed, &all_alive).is_empty() {
            return;
        }
        // Fails only if this core is no longer the leader.
        let Ok(voter_health) = self.removals.voter_health().await else {
            return;
        };
        for name in self.overdue_members(observed, &voter_health) {
            let own_id = self.peers.core().node();
            match self.removals.force_leave(own_id, &name).await {
                Ok(_) => {
                    tracing::info!(node = %name, "autoclean: removing a node that stayed down");
                }
                Err(refusal) => {
                    tracing::debug!(node = %name, %refusal, "autoclean: removal deferred");
                }
            }
        }
    }

    async fn probe_cores(&self, unreachable_since: &mut BTreeMap<NodeId, Instant>) {
        if self.policy.cores_ms.is_none() {
            return;
        }
        let metrics = self.peers.core().metrics();
        for core in &metrics.voters {
            if self.peers.is_reachable(*core).await {
                unreachable_since.remove(core);
            } else {
                unreachable_since.entry(*core).or_insert_with(Instant::now);
            }
        }
        unreachable_since.retain(|core, _| metrics.voters.contains(core));
    }

    /// The names of the members that have been down long enough to be removed. At most one is a
    /// core, and a voter is included only if, according to `voter_health`, a reachable majority of
    /// at least three voters would remain.
    fn overdue_members(
        &self,
        observed: &Observations,
        voter_health: &VoterHealth,
    ) -> Vec<NodeName> {
        let now = self.time.now();
        // A stale read is safe: `force_leave` looks the member up again and refuses if it responds.
        let members = self.peers.core().read_local(|state| {
            let members = state.view().members().filter(|member| !member.retiring);
            members.cloned().collect::<Vec<_>>()
        });
        let members = members
            .into_iter()
            .map(|member| observed.with_observed_liveness(member, now));
        let members: Vec<Member> = members.collect();
        let overdue = members_to_autoclean(members.iter(), voter_health, self.policy, now);
        let overdue = members
            .into_iter()
            .filter(|member| overdue.contains(&member.id));
        overdue.map(|member| member.name).collect()
    }
}

impl Observations {
    /// Adjusts `member.liveness` to what this leader has observed itself.
    fn with_observed_liveness(&self, mut member: Member, now: Timestamp) -> Member {
        // Converts a local instant to cluster time; `None` gives `now`.
        let to_timestamp = |instant: Option<&Instant>| {
            let elapsed_ms = instant.map_or(0, |instant| instant.elapsed().as_millis() as u64);
            Timestamp::new(now.get().saturating_sub(elapsed_ms))
        };
        if let Some(unreachable_since) = self.unreachable_since.get(&member.id) {
            let since = to_timestamp(Some(unreachable_since));
            member.liveness = Liveness::Down { since };
        } else if let Liveness::Down { since } = &mut member.liveness {
            // Count downtime only from the start of this leadership: after an outage of the whole
            // cluster, the other nodes need time to restart.
            *since = to_timestamp(self.leader_since.as_ref()).max(*since);
        }
        member
    }
}
