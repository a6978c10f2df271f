//! Whether all nodes are one cluster that serves, seen from outside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::CoreNode;
use quorate_core::{Core, Role};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_replicant::Readiness;
use quorate_wiring::ClusterHandle;

use crate::mesh::client::client_id;
use crate::mesh::event::{Life, Observation, ViewDigest};
use crate::mesh::invariants::{Holder, Record, Route};
use crate::mesh::machine::Machine;

/// What is not as it should be yet; nothing once all has settled.
pub fn unsettled(machines: &[Arc<Machine>]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut leaders = 0;
    let mut revisions = BTreeSet::new();
    for machine in machines {
        let problem = match machine.member() {
            None => Err(String::from("does not run")),
            Some(ClusterHandle::Core(node)) => {
                check_core(&node, machines).map(|(leads, revision)| {
                    leaders += u64::from(leads);
                    revisions.insert(revision);
                })
            }
            Some(ClusterHandle::Replicant(node)) => match *node.watch_standing().borrow() {
                Readiness::Ready => {
                    revisions.insert(node.report().applied);
                    Ok(())
                }
                other => Err(format!("is {other:?}: {:?}", node.obstacle())),
            },
        };
        let problem = problem.and_then(|()| check_broker(machine));
        let named = |problem| format!("machine {} {problem}", machine.id);
        problems.extend(problem.err().map(named));
    }
    if problems.is_empty() && (leaders != 1 || revisions.len() != 1) {
        problems.push(format!(
            "there are {leaders} leaders and the revisions {revisions:?}"
        ));
    }
    problems
}

/// What a node holds now, if it is far enough for that.
pub fn look_at(member: &ClusterHandle) -> Option<Observation> {
    match member {
        ClusterHandle::Core(node) => {
            let seen = node.core()?.read_stale(|state| {
                let view = state.view();
                let lives = view.routes().filter_map(|(node, _, incarnation)| {
                    let member = Life::of(view.member(node)?);
                    Some((member.machine, incarnation.get()))
                });
                lives.collect()
            });
            Some(Observation::Routes { lives: seen.value })
        }
        ClusterHandle::Replicant(node) => {
            let revision = node.report().applied;
            let misfits = node.misfits();
            let mut seen = None;
            node.view(|view| {
                seen = Some(Observation::Follows {
                    revision,
                    digest: ViewDigest(view.digest().get()),
                    misfits,
                });
            });
            seen
        }
    }
}

/// What the cluster has in the end, as any core knows it.
pub fn record(machines: &[Arc<Machine>], clients: u32) -> Record {
    let Some((core, _)) = first_core(machines) else {
        return Record::default();
    };
    let record = core.read_stale(|state| Record {
        time: state.time(),
        routes: routes(state.view()),
        owned: {
            let ids = (1..=clients).map(client_id);
            let is_owned =
                |id: &String| ClientId::new(id.clone()).is_ok_and(|id| state.owner(&id).is_some());
            ids.filter(is_owned).collect()
        },
        retained: retained(state.view()),
        ..Record::default()
    });
    Record {
        needless: needless(machines),
        ..record.value
    }
}

fn first_core(machines: &[Arc<Machine>]) -> Option<(Core, CoreNode)> {
    let members = machines.iter().filter_map(|machine| machine.member());
    let mut cores = members.filter_map(|member| match member {
        ClusterHandle::Core(node) => Some((node.core()?, node)),
        ClusterHandle::Replicant(_) => None,
    });
    cores.next()
}

/// Messages that the log keeps, and that no session has before it.
pub(super) fn needless(machines: &[Arc<Machine>]) -> Vec<String> {
    let Some((core, node)) = first_core(machines) else {
        return Vec::new();
    };
    let sessions = core.read_stale(|state| state.kept_sessions()).value;
    let held = node.held_messages().into_iter().zip(0..);
    let needless = held.filter_map(|((held, _), shard)| {
        let slowest = sessions.slowest(shard);
        let needed = slowest.map_or(held.end, |(next, _)| next.min(held.end));
        (held.start < needed).then(|| format!("shard {shard} has {held:?}, needed from {needed}"))
    });
    needless.collect()
}

fn routes(view: &ClusterView) -> BTreeSet<Route> {
    let routes = view.routes().map(|(node, filter, incarnation)| {
        let filter = filter.as_str().to_owned();
        if node == NodeId::LOG {
            return Route {
                holder: Holder::Log,
                machine: 0,
                filter,
                is_alive: true,
            };
        }
        let reader = view.members().find(|member| member.id.reader() == node);
        let holder = match reader {
            Some(_) => Holder::Readers,
            None => Holder::Clients,
        };
        let member = reader.or_else(|| view.member(node)).map(Life::of);
        Route {
            holder,
            machine: member.map_or(0, |member| member.machine),
            filter,
            is_alive: member.is_some_and(|it| {
                it.is_up && (reader.is_some() || it.incarnation == incarnation.get())
            }),
        }
    });
    routes.collect()
}

fn retained(view: &ClusterView) -> BTreeMap<String, u32> {
    let all = TopicFilter::new("#").unwrap_or_else(|error| panic!("{error}"));
    let mut retained = BTreeMap::new();
    view.for_each_retained(&all, None, usize::MAX, |topic, kept| {
        let number = std::str::from_utf8(&kept.message.payload).ok();
        let number = number.and_then(|number| number.parse().ok());
        retained.insert(topic.as_str().to_owned(), number.unwrap_or_default());
        true
    });
    retained
}

fn check_broker(machine: &Machine) -> Result<(), String> {
    if !machine.roles.is_replicant() {
        return Ok(());
    }
    match machine.serves() {
        true => Ok(()),
        false => Err(String::from("serves no clients")),
    }
}

/// Whether it leads, and how far it is.
fn check_core(node: &CoreNode, machines: &[Arc<Machine>]) -> Result<(bool, u64), String> {
    let Some(core) = node.core() else {
        return Err(format!("is {:?}", node.phase()));
    };
    let metrics = core.metrics();
    let cores = machines.iter().filter(|it| it.roles.is_core()).count();
    if metrics.voters.len() != cores || metrics.is_joint || !node.is_up() {
        return Err(format!("sees the voters {:?}", metrics.voters));
    }
    let up = core.read_stale(|state| state.view().members().filter(|it| it.is_up()).count());
    if up.value != machines.len() {
        return Err(format!("sees {} members that are up", up.value));
    }
    let has_wills = core.read_stale(|state| state.has_due_wills(Timestamp::new(u64::MAX)));
    if has_wills.value {
        return Err(String::from("has wills that nobody has published"));
    }
    let applied = metrics.applied.map_or(0, |applied| applied.get());
    Ok((metrics.role == Role::Leader, applied))
}
