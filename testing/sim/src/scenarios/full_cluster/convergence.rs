//! Inspects the nodes of the full-cluster scenario: decides whether they have converged to one
//! healthy cluster, and collects their state for the invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::{Core, CoreNode, Role};
use quorate_model::ids::{NodeId, TenantId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_replicant::Readiness;
use quorate_wiring::ClusterHandle;

use crate::cluster::machine::Machine;
use crate::scenarios::full_cluster::client::client_id;
use crate::scenarios::full_cluster::event::{MemberStatus, Observation, ViewDigest, node_name};
use crate::scenarios::full_cluster::invariants::{Route, RouteTarget, RunSummary};

/// Describes everything that has not converged yet. Empty once the cluster is healthy.
pub fn pending_problems(machines: &[Arc<Machine>]) -> Vec<String> {
    match applied_revisions(machines) {
        Ok(revisions) if revisions.len() == 1 => Vec::new(),
        Ok(revisions) => vec![format!("expected one revision, found {revisions:?}")],
        Err(problems) => problems,
    }
}

/// The revisions that the nodes have applied. Fails with the problems if the cluster is unhealthy
/// for any reason other than differing revisions.
pub fn applied_revisions(machines: &[Arc<Machine>]) -> Result<BTreeSet<u64>, Vec<String>> {
    let mut problems = Vec::new();
    let mut leaders = 0;
    let mut revisions = BTreeSet::new();
    for machine in machines {
        let result = match machine.node() {
            None => Err(String::from("is not running")),
            Some(ClusterHandle::Core(node)) => {
                check_core(&node, machines).map(|(is_leader, revision)| {
                    leaders += u64::from(is_leader);
                    revisions.insert(revision);
                })
            }
            Some(ClusterHandle::Replicant(node)) => match *node.watch_readiness().borrow() {
                Readiness::Ready => {
                    revisions.insert(node.report().applied);
                    Ok(())
                }
                other => Err(format!("is {other:?}: {:?}", node.last_join_error())),
            },
        };
        let result = result.and_then(|()| check_broker(machine));
        let with_machine = |problem| format!("machine {} {problem}", machine.id);
        problems.extend(result.err().map(with_machine));
    }
    if problems.is_empty() && leaders != 1 {
        problems.push(format!("expected one leader, found {leaders}"));
    }
    if problems.is_empty() {
        Ok(revisions)
    } else {
        Err(problems)
    }
}

/// Whether the machine's node would pass its readiness probe.
pub(super) fn is_ready(machine: &Machine) -> bool {
    let Some((runtime, _)) = machine.runtime() else {
        return false;
    };
    // Outside its runtime, the node would read the real clock.
    let _entered = runtime.enter();
    let is_node_ready = match machine.node() {
        None => false,
        Some(ClusterHandle::Core(node)) => {
            let metrics = node.core().map(|core| core.metrics());
            let has_leader = metrics
                .is_some_and(|metrics| metrics.leader.is_some() && !metrics.has_lost_quorum());
            has_leader && node.is_up() && node.is_message_log_open()
        }
        Some(ClusterHandle::Replicant(node)) => {
            *node.watch_readiness().borrow() == Readiness::Ready
        }
    };
    is_node_ready && check_broker(machine).is_ok()
}

/// Samples the owners of a core's routes, or the hash of a replicant's view. Returns `None` if the
/// node has no cluster state yet.
pub fn sample_node(handle: &ClusterHandle) -> Option<Observation> {
    match handle {
        ClusterHandle::Core(node) => {
            let owners = node.core()?.read_stale(|state| {
                let view = state.view();
                let incarnations = view.routes().filter_map(|(node, _, incarnation)| {
                    let member = MemberStatus::from_member(view.member(node)?);
                    Some((member.machine, incarnation.get()))
                });
                incarnations.collect()
            });
            Some(Observation::RouteOwners {
                incarnations: owners.value,
            })
        }
        ClusterHandle::Replicant(node) => {
            let revision = node.report().applied;
            let divergences = node.divergences();
            let mut observation = None;
            node.view(|view| {
                observation = Some(Observation::ReplicantView {
                    revision,
                    digest: ViewDigest(view.digest().get()),
                    divergences,
                });
            });
            observation
        }
    }
}

/// Collects a tenant's final state from the first running core.
pub fn final_state(machines: &[Arc<Machine>], tenant: TenantId, client_count: u32) -> RunSummary {
    let Some((core, _)) = first_core(machines) else {
        return RunSummary::default();
    };
    let summary = core.read_stale(|state| RunSummary {
        cluster_time: state.time(),
        routes: routes(state.view(), tenant),
        owned_clients: {
            let ids = (1..=client_count).map(client_id);
            let is_owned = |id: &String| {
                ClientId::in_tenant(tenant, id).is_ok_and(|id| state.owner(&id).is_some())
            };
            ids.filter(is_owned).collect()
        },
        retained: retained_ids(state.view(), tenant),
        ..RunSummary::default()
    });
    RunSummary {
        untrimmed_shards: untrimmed_shards(machines),
        ..summary.value
    }
}

/// Finds the first running core that is a cluster member.
fn first_core(machines: &[Arc<Machine>]) -> Option<(Core, CoreNode)> {
    let mut nodes = machines.iter().filter_map(|machine| machine.core_node());
    nodes.find_map(|node| Some((node.core()?, node)))
}

/// Describes each node for which others still hold hints.
pub(super) fn undelivered_hints(machines: &[Arc<Machine>]) -> Vec<String> {
    let Some((core, _)) = first_core(machines) else {
        return Vec::new();
    };
    let problems = core.read_stale(|state| {
        let view = state.view();
        let problems = view.members().filter_map(|member| {
            let holders = view.hints(member.id)?.holders.len();
            (holders > 0).then(|| format!("{holders} nodes hold hints for {}", member.name))
        });
        problems.collect()
    });
    problems.value
}

/// Describes each message log shard that still stores messages that no session needs.
pub(super) fn untrimmed_shards(machines: &[Arc<Machine>]) -> Vec<String> {
    let Some((core, _)) = first_core(machines) else {
        return Vec::new();
    };
    let sessions = core.read_stale(|state| state.sessions_snapshot()).value;
    let tenants = core.read_stale(|state| state.view().policy().tenants().clone());
    let ids = tenants.value.iter().map(|tenant| tenant.id);
    let mut readers = Vec::new();
    for tenant in ids.chain([TenantId::DEFAULT]) {
        readers.extend(sessions.search(tenant, "", "", usize::MAX).0);
    }
    let nodes = machines.iter().filter_map(|machine| machine.core_node());
    let replicas = nodes.flat_map(|node| node.shards());
    // Streams and dead letters keep their messages.
    let replicas = replicas.filter(|replica| !replica.stores_objects);
    let untrimmed = replicas.filter_map(|replica| {
        let stored = replica.offsets;
        let shard = replica.shard;
        // The grace period of addressed messages outlasts a run.
        let addressed = Some(replica.addressed).filter(|range| !range.is_empty());
        let kept_from = addressed.map_or(stored.end, |range| range.start);
        // The lowest offset in this shard that any session still needs.
        let positions = readers
            .iter()
            .flat_map(|reader| sessions.positions(reader, shard));
        let first_needed = positions
            .map(|(_, position)| position.next)
            .fold(kept_from, Ord::min);
        (stored.start < first_needed).then(|| {
            format!("shard {shard} stores {stored:?}, but only {first_needed}.. is needed")
        })
    });
    untrimmed.collect()
}

fn routes(view: &ClusterView, tenant: TenantId) -> BTreeSet<Route> {
    let routes = view
        .routes()
        .filter(|(_, filter, _)| filter.tenant() == tenant);
    let routes = routes.map(|(node, filter, incarnation)| {
        let filter = filter.plain().into_owned();
        // A route to this pseudo ID marks a filter whose messages must go into the message log.
        if node == NodeId::LOG {
            return Route {
                target: RouteTarget::Log,
                node: None,
                filter,
                is_alive: true,
            };
        }
        // A node that reads the message log for its persistent sessions is a log reader. The route
        // table lists the filters of those sessions under a second ID of that node, `reader()`.
        let log_reader = view.members().find(|member| member.id.reader() == node);
        let target = match log_reader {
            Some(_) => RouteTarget::LogReaders,
            None => RouteTarget::Clients,
        };
        let member = log_reader
            .or_else(|| view.member(node))
            .map(MemberStatus::from_member);
        Route {
            target,
            node: member.map(|member| node_name(member.machine)),
            filter,
            // A route to clients is stale once its node has restarted or rejoined. A route to log
            // readers is not tied to an incarnation.
            is_alive: member.is_some_and(|member| {
                member.is_up && (log_reader.is_some() || member.incarnation == incarnation.get())
            }),
        }
    });
    routes.collect()
}

/// The message ID (the payload) retained for each topic.
fn retained_ids(view: &ClusterView, tenant: TenantId) -> BTreeMap<String, String> {
    let all_topics = TopicFilter::in_tenant(tenant, "#").unwrap_or_else(|error| panic!("{error}"));
    let mut retained = BTreeMap::new();
    view.for_each_retained(&all_topics, None, usize::MAX, |topic, entry| {
        let message_id = String::from_utf8_lossy(&entry.message.payload).into_owned();
        retained.insert(topic.plain().to_owned(), message_id);
        true
    });
    retained
}

fn check_broker(machine: &Machine) -> Result<(), String> {
    if !machine.roles.is_replicant() {
        return Ok(());
    }
    if machine.is_serving() {
        Ok(())
    } else {
        Err(String::from("is not serving clients"))
    }
}

/// Checks that the core sees a healthy cluster. Returns whether it is the leader, and its applied
/// revision.
fn check_core(node: &CoreNode, machines: &[Arc<Machine>]) -> Result<(bool, u64), String> {
    let Some(core) = node.core() else {
        return Err(format!("is {:?}", node.phase()));
    };
    let metrics = core.metrics();
    let core_count = machines
        .iter()
        .filter(|machine| machine.roles.is_core())
        .count();
    if metrics.voters.len() != core_count || metrics.is_joint || !node.is_up() {
        return Err(format!(
            "is down or has an incomplete voter set: {:?}",
            metrics.voters
        ));
    }
    let up_count = core.read_stale(|state| {
        state
            .view()
            .members()
            .filter(|member| member.is_up())
            .count()
    });
    if up_count.value != machines.len() {
        return Err(format!("sees only {} members up", up_count.value));
    }
    let layout = core
        .read_stale(|state| state.view().log_layout().cloned())
        .value;
    if !layout
        .as_ref()
        .is_some_and(|layout| layout.shards().all(|(_, shard)| shard.is_settled()))
    {
        return Err(format!("sees shards that are moving: {layout:?}"));
    }
    let resize = core.read_stale(|state| state.view().shard_map()?.phase());
    if let Some(phase) = resize.value {
        return Err(format!("sees a resize: {phase:?}"));
    }
    let adjustment = core.read_stale(|state| layout?.adjustments(&state.view().cores()).pop());
    if let Some((adjustment, _)) = adjustment.value {
        return Err(format!("awaits {adjustment:?}"));
    }
    // Asking at the end of time finds every will that awaits publication, whatever its delay.
    let has_wills = core.read_stale(|state| state.has_due_wills(Timestamp::new(u64::MAX)));
    if has_wills.value {
        return Err(String::from("has unpublished wills"));
    }
    let applied = metrics.applied.unwrap_or(0);
    Ok((metrics.role == Role::Leader, applied))
}
