//! Whether every Raft group can do without a core: `/api/v1/node/safe-to-stop`, and the wait of a
//! planned stop. See `docs/design/operations.md`.

mod v3;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use quorate_admin::QueryParams;
use quorate_admin::api::{GroupSafety, Problem, StopSafety, StopVerdict};
use quorate_model::cluster::log_layout::ReplicaState;
use quorate_model::cluster::member::Member;
use quorate_model::ids::NodeId;
use quorate_model::state::view::ClusterView;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use utoipa_axum::routes;

use super::local_node::{HandlerState, LocalNode, Router};
use super::members::Query;

/// A replica has caught up if it applies everything that is committed within this time.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);
/// A core that takes longer to report is absent.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Half of the time that the systemd unit allows for a stop.
const MAX_STOP_WAIT: Duration = Duration::from_secs(30);
/// For how long a core that was catching up may then miss its reports.
const ABSENCE_GRACE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn router() -> Router {
    Router::new().routes(routes!(safe_to_stop))
}

#[derive(Deserialize)]
struct StopQuery {
    node: Option<String>,
}

/// Check that every Raft group keeps a majority that has caught up if a node stops.
#[utoipa::path(
    get, path = "/api/v1/node/safe-to-stop", tag = "node",
    params(("node" = Option<String>, Query, description = "The node to stop, if not this one")),
    responses((status = OK, body = StopSafety), Problem)
)]
async fn safe_to_stop(
    State(node): HandlerState,
    QueryParams(query): QueryParams<StopQuery>,
) -> Result<Json<StopSafety>, Problem> {
    let target = match query.node {
        Some(name) => {
            // A node that is still starting knows no names, which is no mistake of the caller.
            node.view(|_| ())?;
            Some(node.members.find(&name)?)
        }
        None => own_member(&node),
    };
    if target.as_ref().is_some_and(|target| target.roles.is_core()) {
        v3::check_can_ask(&node)?;
    }
    Ok(Json(assess(&node, target.as_ref()).await))
}

/// Delays a planned stop for as long as the other cores are catching up, within a bound.
pub(crate) async fn wait_until_safe_to_stop(node: &LocalNode) {
    node.is_stopping.store(true, Relaxed);
    let member = own_member(node);
    let verdict = async || assess(node, member.as_ref()).await.verdict;
    let mut first_verdict = verdict().await;
    if first_verdict == StopVerdict::NoMajority {
        // A core that is busy catching up can miss a report.
        first_verdict = verdict().await;
    }
    if first_verdict != StopVerdict::CatchingUp {
        return;
    }
    tracing::info!("waiting for other cores to catch up; a second signal stops the node at once");
    let started_at = Instant::now();
    let mut majority_seen_at = started_at;
    while started_at.elapsed() < MAX_STOP_WAIT && majority_seen_at.elapsed() < ABSENCE_GRACE {
        sleep(POLL_INTERVAL).await;
        match verdict().await {
            StopVerdict::Safe => return,
            StopVerdict::CatchingUp => majority_seen_at = Instant::now(),
            StopVerdict::NoMajority => {}
        }
    }
    tracing::warn!("stopping although other cores have not caught up");
}

fn own_member(node: &LocalNode) -> Option<Member> {
    node.members.find(node.config.node.name.as_ref()).ok()
}

/// The response to `Query::Replicas`.
#[derive(Serialize, Deserialize)]
pub(super) struct CoreReplicas {
    is_stopping: bool,
    /// Only a rebuild repairs the core's files, and that needs a majority without it.
    is_damaged: bool,
    replicas: Vec<Replica>,
}

#[derive(Serialize, Deserialize)]
struct Replica {
    /// `None` for the metadata group.
    shard: Option<u8>,
    /// Two sets while the voters are being changed. A commit needs a majority of each.
    voter_sets: Vec<BTreeSet<u64>>,
    /// The log index of `voter_sets`.
    membership_index: Option<u64>,
    has_caught_up: bool,
}

pub(super) async fn local_replicas(node: &LocalNode) -> Result<CoreReplicas, Problem> {
    let core = node.core()?;
    let limit = core.timing().with_latency(CATCH_UP_TIME);
    let replicas = core.replica_progress(limit).await;
    let replicas = replicas.into_iter().map(|(shard, progress)| Replica {
        shard,
        voter_sets: progress.voter_sets,
        membership_index: progress.membership_index,
        has_caught_up: progress.has_caught_up,
    });
    Ok(CoreReplicas {
        is_stopping: node.is_stopping.load(Relaxed),
        is_damaged: !core.scrub_status().damaged_files.is_empty(),
        replicas: replicas.collect(),
    })
}

/// `target` is `None` for a node that is not in a cluster.
async fn assess(node: &LocalNode, target: Option<&Member>) -> StopSafety {
    let Some(target) = target.filter(|target| target.roles.is_core()) else {
        return StopSafety {
            verdict: StopVerdict::Safe,
            groups: Vec::new(),
        };
    };
    let cores = node.members.select(|member| member.roles.is_core());
    let answers = join_all(cores.iter().map(|core| ask(node, core))).await;
    let names = cores
        .iter()
        .map(|core| (core.id.get(), core.name.to_string()));
    let survey = Survey {
        target: target.id.get(),
        names: names.collect(),
        answers: answers.into_iter().flatten().collect(),
        placed: node.view(placed_shards).unwrap_or_default(),
    };
    survey.judge()
}

fn placed_shards(view: &ClusterView) -> Vec<Replica> {
    let mut shards = Vec::new();
    for (number, placement) in view.log_layout().iter().flat_map(|layout| layout.shards()) {
        let voters = placement.nodes(ReplicaState::has_data).map(NodeId::get);
        shards.push(Replica {
            shard: Some(number),
            voter_sets: vec![voters.collect()],
            membership_index: None,
            has_caught_up: false,
        });
    }
    shards
}

async fn ask(node: &LocalNode, core: &Member) -> Option<(u64, Answer)> {
    let limit = node.config.cluster.timeouts().with_latency(REPORT_TIMEOUT);
    let answer = if v3::lacks_replica_reports(core) {
        let is_active = timeout(limit, v3::is_active(node, core)).await.ok()?;
        is_active.then_some(Answer::AssumedCaughtUp)?
    } else {
        let replicas = node.members.ask_once(core.id, &Query::Replicas, limit);
        Answer::Reported(replicas.await.ok()?)
    };
    Some((core.id.get(), answer))
}

enum Answer {
    Reported(CoreReplicas),
    AssumedCaughtUp,
}

/// What the cores have answered, by node ID.
struct Survey {
    target: u64,
    names: BTreeMap<u64, String>,
    answers: BTreeMap<u64, Answer>,
    /// The shards as the view places them. Used for those that no core has reported.
    placed: Vec<Replica>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VoterState {
    CaughtUp,
    CatchingUp,
    Damaged,
    Absent,
}

impl Survey {
    fn judge(&self) -> StopSafety {
        let mut newest = BTreeMap::<Option<u8>, &Replica>::new();
        for answer in self.answers.values() {
            let Answer::Reported(core) = answer else {
                continue;
            };
            for replica in &core.replicas {
                let known = newest.entry(replica.shard).or_insert(replica);
                if replica.membership_index > known.membership_index {
                    *known = replica;
                }
            }
        }
        for shard in &self.placed {
            newest.entry(shard.shard).or_insert(shard);
        }
        let knows_metadata = newest.contains_key(&None);
        let votes = |group: &&Replica| {
            group
                .voter_sets
                .iter()
                .any(|set| set.contains(&self.target))
        };
        let groups = newest.into_values().filter(votes);
        let groups: Vec<GroupSafety> = groups.map(|group| self.judge_group(group)).collect();
        let any_is = |verdict| groups.iter().any(|group| group.verdict == verdict);
        let loses_metadata = groups
            .iter()
            .any(|group| group.shard.is_none() && group.verdict == StopVerdict::NoMajority);
        // One shard is worth waiting for although another is lost, but not without the metadata.
        let verdict = if loses_metadata || !knows_metadata {
            StopVerdict::NoMajority
        } else if any_is(StopVerdict::CatchingUp) {
            StopVerdict::CatchingUp
        } else if any_is(StopVerdict::NoMajority) {
            StopVerdict::NoMajority
        } else {
            StopVerdict::Safe
        };
        StopSafety { verdict, groups }
    }

    fn judge_group(&self, group: &Replica) -> GroupSafety {
        let mut others: BTreeSet<u64> = group.voter_sets.iter().flatten().copied().collect();
        others.remove(&self.target);
        let in_state = |state| -> BTreeSet<u64> {
            let has_state = |voter: &u64| self.state(*voter, group.shard) == state;
            others.iter().copied().filter(has_state).collect()
        };
        let is_quorum = |nodes: &BTreeSet<u64>| {
            let mut sets = group.voter_sets.iter();
            sets.all(|set| set.intersection(nodes).count() > set.len() / 2)
        };
        let caught_up = in_state(VoterState::CaughtUp);
        let catching_up = in_state(VoterState::CatchingUp);
        let verdict = if is_quorum(&caught_up) {
            StopVerdict::Safe
        } else if is_quorum(&(&caught_up | &catching_up)) {
            StopVerdict::CatchingUp
        } else {
            StopVerdict::NoMajority
        };
        GroupSafety {
            shard: group.shard,
            verdict,
            caught_up: self.names_of(&caught_up),
            catching_up: self.names_of(&catching_up),
            damaged: self.names_of(&in_state(VoterState::Damaged)),
            absent: self.names_of(&in_state(VoterState::Absent)),
        }
    }

    fn state(&self, voter: u64, shard: Option<u8>) -> VoterState {
        let is_current = |replica: &Replica| replica.shard == shard && replica.has_caught_up;
        match self.answers.get(&voter) {
            None => VoterState::Absent,
            Some(Answer::AssumedCaughtUp) => VoterState::CaughtUp,
            Some(Answer::Reported(core)) if core.is_stopping => VoterState::Absent,
            Some(Answer::Reported(core)) if core.is_damaged => VoterState::Damaged,
            Some(Answer::Reported(core)) if core.replicas.iter().any(is_current) => {
                VoterState::CaughtUp
            }
            // This includes a core that is still opening the shard.
            Some(Answer::Reported(_)) => VoterState::CatchingUp,
        }
    }

    fn names_of(&self, nodes: &BTreeSet<u64>) -> Vec<String> {
        let name = |id: &u64| {
            self.names
                .get(id)
                .cloned()
                .unwrap_or_else(|| id.to_string())
        };
        nodes.iter().map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Core 1 is to stop. `cores` has a letter for each: `c`aught up, `b`ehind in the shard,
    /// `s`topping, `d`own, or `x` for damaged.
    fn verdict(cores: &str, shard_voters: &[&[u64]]) -> StopVerdict {
        let answer = |state| {
            let replica = |shard, voter_sets, has_caught_up| Replica {
                shard,
                voter_sets,
                membership_index: Some(1),
                has_caught_up,
            };
            let sets = shard_voters.iter().map(|set| set.iter().copied().collect());
            Answer::Reported(CoreReplicas {
                is_stopping: state == 's',
                is_damaged: state == 'x',
                replicas: vec![
                    replica(None, vec![(1..=cores.len() as u64).collect()], true),
                    replica(Some(0), sets.collect(), state != 'b'),
                ],
            })
        };
        let running = (1..).zip(cores.chars()).filter(|(_, state)| *state != 'd');
        let survey = Survey {
            target: 1,
            names: BTreeMap::new(),
            answers: running.map(|(id, state)| (id, answer(state))).collect(),
            placed: Vec::new(),
        };
        survey.judge().verdict
    }

    #[test]
    fn shard_that_no_core_reports_is_judged_by_its_placement() {
        let replica = |shard, voters: &[u64]| Replica {
            shard,
            voter_sets: vec![voters.iter().copied().collect()],
            membership_index: None,
            has_caught_up: true,
        };
        let upgraded = Answer::Reported(CoreReplicas {
            is_stopping: false,
            is_damaged: false,
            replicas: vec![replica(None, &[1, 2, 3, 4, 5])],
        });
        // Cores 2 to 4 run 0.3, and core 5 is down.
        let mut answers = BTreeMap::from([(1, upgraded)]);
        answers.extend((2..=4).map(|core| (core, Answer::AssumedCaughtUp)));
        let survey = Survey {
            target: 2,
            names: BTreeMap::new(),
            answers,
            placed: vec![replica(Some(0), &[2, 4, 5])],
        };
        assert_eq!(survey.judge().verdict, StopVerdict::NoMajority);
    }

    #[test]
    fn stop_waits_only_for_a_majority_that_is_catching_up() {
        use StopVerdict::{CatchingUp, NoMajority, Safe};
        for (cores, expected) in [
            ("ccc", Safe),
            ("bcc", Safe),
            ("cbc", CatchingUp),
            ("cbd", NoMajority),
            ("xcc", Safe),
            ("cxc", NoMajority),
            ("sss", NoMajority),
            ("ddd", NoMajority),
            ("cccdc", Safe),
            ("ccdcc", NoMajority),
            ("cbcdd", NoMajority),
        ] {
            assert_eq!(verdict(cores, &[&[1, 2, 3]]), expected, "{cores}");
        }
        assert_eq!(verdict("c", &[&[1]]), NoMajority);
        assert_eq!(verdict("cbbcc", &[&[2, 3, 4]]), Safe);
        assert_eq!(verdict("cccbc", &[&[1, 2, 3], &[1, 2, 4]]), CatchingUp);
    }
}
