//! The state of consensus and replication, and the alarms that follow from it:
//! `/api/v1/cluster/topology`, `alarms` and `check`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_admin::api::{
    Alarm, DegradedLink, LinkState, NodeState, Problem, ProductionCheck, Quorum, ShardInfo,
    Topology, TopologyNode,
};
use quorate_model::cluster::member::Member;
use quorate_model::cluster::shard_map::ResizePhase;
use quorate_model::ids::NodeId;
use tokio::sync::Mutex;
use tokio::time::Instant;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::alarms;
use super::check;
use super::connectors::unsupported_alarms;
use super::local_alarms::STREAM_SCANNED;
use super::objects::{self, Publishers};
use super::placement;
use super::report::Report;
use super::scrub;
use super::tenants::name_tenants;
use crate::admin::cluster::role_names;
use crate::admin::fault_tolerance;
use crate::admin::local_node::{LocalNode, Router};
use crate::admin::members::Query;

/// Requests share a survey of the nodes for this long, however many consoles are open.
const MAX_SURVEY_AGE: Duration = Duration::from_millis(500);

struct Surveys {
    node: Arc<LocalNode>,
    latest: Mutex<Option<Arc<Survey>>>,
}

pub(super) struct Survey {
    pub(super) topology: Topology,
    /// Most severe first.
    pub(super) alarms: Vec<Alarm>,
    /// The same, for a caller whose key this node cannot confirm.
    alarms_without_publishers: Vec<Alarm>,
    finished_at: Instant,
}

pub(super) fn router(node: Arc<LocalNode>) -> Router {
    OpenApiRouter::<Arc<Surveys>>::new()
        .routes(routes!(topology))
        .routes(routes!(list_alarms))
        .routes(routes!(check_cluster))
        .with_state(Arc::new(Surveys {
            node,
            latest: Mutex::default(),
        }))
}

/// Get the nodes, their links and the shards of the message log. Works without a quorum.
#[utoipa::path(
    get, path = "/api/v1/cluster/topology", tag = "cluster",
    responses((status = OK, body = Topology), Problem)
)]
async fn topology(State(surveys): State<Arc<Surveys>>) -> Result<Json<Topology>, Problem> {
    Ok(Json(surveys.get().await?.topology.clone()))
}

/// List the active alarms, most severe first. Works without a quorum.
#[utoipa::path(
    get, path = "/api/v1/cluster/alarms", tag = "cluster",
    responses((status = OK, body = Vec<Alarm>), Problem)
)]
async fn list_alarms(State(surveys): State<Arc<Surveys>>) -> Result<Json<Vec<Alarm>>, Problem> {
    // Read first: the contact may return after the caller's key was let through unconfirmed.
    let is_unconfirmed = surveys.node.quorum.is_lost();
    let survey = surveys.get().await?;
    if is_unconfirmed {
        return Ok(Json(survey.alarms_without_publishers.clone()));
    }
    Ok(Json(survey.alarms.clone()))
}

/// Check whether the cluster is fit for production, and get the remedy for each finding.
#[utoipa::path(
    get, path = "/api/v1/cluster/check", tag = "cluster",
    responses((status = OK, body = ProductionCheck), Problem)
)]
async fn check_cluster(
    State(surveys): State<Arc<Surveys>>,
) -> Result<Json<ProductionCheck>, Problem> {
    let survey = surveys.get().await?;
    let result = check::run(&surveys.node, &survey.topology, &survey.alarms).await?;
    Ok(Json(result))
}

impl Surveys {
    async fn get(&self) -> Result<Arc<Survey>, Problem> {
        let mut latest = self.latest.lock().await;
        if let Some(survey) = latest
            .as_ref()
            .filter(|survey| survey.finished_at.elapsed() < MAX_SURVEY_AGE)
        {
            return Ok(Arc::clone(survey));
        }
        let node = &self.node;
        let members = node.members.select(|_| true);
        let responses = node
            .members
            .ask_all::<Report>(members.clone(), |_| Query::Report)
            .await;
        let survey = Survey::new(node, &members, &responses.received)?;
        Ok(Arc::clone(latest.insert(Arc::new(survey))))
    }
}

impl Survey {
    /// `reports` are from those of `members` that have responded.
    pub(super) fn new(
        node: &LocalNode,
        members: &[Member],
        reports: &[(Member, Report)],
    ) -> Result<Self, Problem> {
        let cluster_name =
            node.view(|view| view.cluster().map(|cluster| cluster.name.to_string()))?;
        let names = (
            cluster_name.unwrap_or_default(),
            node.config.node.name.to_string(),
        );
        let by_id = reports.iter().map(|(member, report)| (member.id, report));
        let mut topology = assemble(names, members, &by_id.collect());
        let led_groups = reports
            .iter()
            .filter_map(|(core, report)| Some((core.id, report.core.as_ref()?.led_groups.clone())))
            .collect();
        topology.survives = node.view(|view| fault_tolerance::assess(view, &led_groups))?;
        let mut zones = node.zones();
        for member in &mut topology.nodes {
            member.zone = zones.remove(&member.name);
        }
        if let Some(ResizePhase::Preparing(new)) = node.view(|view| view.shard_map()?.phase())? {
            for shard in &mut topology.shards {
                shard.is_preparing = new.contains(&shard.shard);
            }
        }
        let by_name = reports
            .iter()
            .map(|(member, report)| (member.name.to_string(), report));
        let mut node_alarms = alarms::evaluate(&topology, &by_name.collect());
        node_alarms.extend(node.view(|view| placement::alarms(view, topology.survives.as_ref()))?);
        let tenants = node.view(|view| view.policy().tenants().clone())?;
        let all_alarms = |publishers| {
            let mut alarms = node_alarms.clone();
            alarms.extend(objects::alarms(node, publishers));
            alarms.extend(unsupported_alarms(node));
            if publishers == Publishers::Withheld {
                alarms.retain(|alarm| alarm.name != STREAM_SCANNED);
                alarms.iter_mut().for_each(scrub::withhold_names);
            }
            for alarm in &mut alarms {
                name_tenants(alarm, &tenants);
            }
            alarms.sort_by_key(|alarm| alarm.severity);
            alarms
        };
        Ok(Self {
            topology,
            alarms: all_alarms(Publishers::Named),
            alarms_without_publishers: all_alarms(Publishers::Withheld),
            finished_at: Instant::now(),
        })
    }
}

fn assemble(
    (cluster_name, this_node): (String, String),
    members: &[Member],
    reports: &BTreeMap<NodeId, &Report>,
) -> Topology {
    let newest = reports
        .values()
        .map(|report| report.details.revision)
        .max()
        .unwrap_or(0);
    let has_responded = |name: &String| {
        members
            .iter()
            .any(|member| member.name.to_string() == *name && reports.contains_key(&member.id))
    };
    let to_node = |member: &Member| {
        let report = reports.get(&member.id);
        let details = report.map(|report| {
            let mut details = report.details.clone();
            let links = &mut details.degraded_links;
            for to in report
                .core
                .iter()
                .flat_map(|core| &core.findings.unreachable)
            {
                if links.iter().all(|link| link.to != *to) {
                    links.push(DegradedLink {
                        to: to.clone(),
                        state: LinkState::Broken,
                    });
                }
            }
            // A node that is down explains its links.
            links.retain(|link| has_responded(&link.to));
            details
        });
        TopologyNode {
            name: member.name.to_string(),
            id: member.id.to_string(),
            roles: role_names(member.roles),
            zone: None,
            state: report.map_or(NodeState::Down, |report| report.state),
            marked_up: member.is_up(),
            suspended: member.is_suspended(),
            version: member.version.clone(),
            address: member.addresses.join(", "),
            lag: details.as_ref().map(|details| newest - details.revision),
            details,
        }
    };
    let nodes: Vec<TopologyNode> = members.iter().map(to_node).collect();
    let term = |node: &TopologyNode| node.details.as_ref().map_or(0, |details| details.term);
    let leaders = nodes.iter().filter(|node| node.state == NodeState::Leader);
    // A core that is leaving the cluster does not count; one that is joining soon will.
    let voters = members.iter().filter(|member| member.is_staying_core());
    let alive = voters
        .clone()
        .filter(|member| reports.contains_key(&member.id));
    let alive = alive.count() as u32;
    let voters = voters.count() as u32;
    let needed = voters / 2 + 1;
    let leader = leaders
        .max_by_key(|node| term(node))
        .filter(|_| alive >= needed);
    Topology {
        cluster_name,
        this_node,
        leader: leader.map(|node| node.name.clone()),
        term: leader
            .map(term)
            .or(nodes.iter().map(term).max())
            .unwrap_or(0),
        quorum: Quorum {
            alive,
            voters,
            needed,
        },
        survives: None,
        stale: leader.is_none(),
        shards: shards(
            members
                .iter()
                .filter_map(|member| reports.get(&member.id).copied()),
        ),
        nodes,
    }
}

fn shards<'a>(reports: impl Iterator<Item = &'a Report>) -> Vec<ShardInfo> {
    let mut shards = BTreeMap::<u8, Vec<_>>::new();
    let mut object_shards = BTreeSet::<u8>::new();
    let mut closed = BTreeSet::<u8>::new();
    for core in reports.filter_map(|report| report.core.as_ref()) {
        object_shards.extend(
            core.shards
                .keys()
                .filter(|shard| core.stores_objects(**shard)),
        );
        closed.extend(&core.closed_shards);
        for (shard, replica) in &core.shards {
            shards.entry(*shard).or_default().push(replica.clone());
        }
    }
    let shards = shards.into_iter().map(|(shard, replicas)| {
        let leaders = replicas
            .iter()
            .filter(|replica| replica.state == NodeState::Leader);
        let leader = leaders
            .max_by_key(|replica| replica.term)
            .map(|replica| replica.node.clone());
        ShardInfo {
            shard,
            stores_objects: object_shards.contains(&shard),
            is_closed: closed.contains(&shard),
            is_preparing: false,
            leader,
            replicas,
        }
    });
    shards.collect()
}
