//! `quorate cluster status`: renders the cluster summary, the node table and the state of the
//! responding node.

use quorate_admin::AdminClient;
use quorate_admin::api::{ClusterStatus, DiskAlarm, FaultTolerance, NodeState, NodeStatus, Phase};

use crate::terminal::{Cell, Failure, Output, Palette, Table, Tone, one_line};

/// Number of characters of the cluster ID to show.
const SHORT_ID_LENGTH: usize = 4;

pub(super) async fn run(client: &AdminClient, json: bool, output: &Output) -> Result<(), Failure> {
    print(&client.status().await?, json, output)
}

pub(super) fn print(status: &ClusterStatus, json: bool, output: &Output) -> Result<(), Failure> {
    if json {
        output.json(status)?;
    } else {
        output.text(&render(status, output.palette))?;
    }
    if let Some(warning) = stale_warning(status) {
        output.warning(&warning);
    }
    Ok(())
}

pub(super) fn render(status: &ClusterStatus, palette: Palette) -> String {
    let mut text = String::new();
    if !status.nodes.is_empty() {
        text.push_str(&header(status, palette));
        text.push_str(&table(&status.nodes).render(palette));
        for alarm in status.nodes.iter().filter_map(describe_disk_alarm) {
            text.push_str(&format!("{}\n", palette.paint(Tone::Warning, &alarm)));
        }
    }
    for node in &status.nodes {
        for problem in &node.problems {
            let line = format!("{}: {}", one_line(&node.name), one_line(problem));
            text.push_str(&format!("{}\n", palette.paint(Tone::Bad, &line)));
        }
    }
    if let Some(description) = describe_this_node(status) {
        text.push_str(&description);
    }
    text
}

fn describe_disk_alarm(node: &NodeStatus) -> Option<String> {
    let description = match node.disk_alarm? {
        DiskAlarm::Low => "disk nearly full; not storing messages",
        DiskAlarm::Slow => "disk slow",
    };
    Some(format!("{}: {description}", one_line(&node.name)))
}

/// Returns a warning if the status is stale, which means that the responding node could not reach a
/// leader or a quorum.
pub(super) fn stale_warning(status: &ClusterStatus) -> Option<String> {
    // `describe_this_node` already covers a node that is not in a cluster.
    if !status.stale || status.cluster_id.is_none() {
        return None;
    }
    let quorum = status.quorum;
    let down = status.nodes.iter().filter(|node| is_down_core(node));
    let down: Vec<_> = down.map(|node| one_line(&node.name)).collect();
    let down_list = if down.is_empty() {
        String::new()
    } else {
        format!("; down: {}", down.join(", "))
    };
    let has_quorum = quorum.alive >= quorum.needed;
    let cause = if has_quorum { "no leader" } else { "no quorum" };
    Some(format!(
        "{cause}, so this status may be stale: {} of {} cores responding, {} required{down_list}",
        quorum.alive, quorum.voters, quorum.needed
    ))
}

fn is_down_core(node: &NodeStatus) -> bool {
    node.state == NodeState::Down && node.roles.iter().any(|role| role == "core")
}

/// Formats the cluster name and shortened ID, such as `quorate (6f1c…)`.
pub(super) fn name_and_id(status: &ClusterStatus) -> String {
    let name = one_line(&status.cluster_name);
    match &status.cluster_id {
        Some(id) if id.chars().count() > SHORT_ID_LENGTH => {
            let short: String = id.chars().take(SHORT_ID_LENGTH).collect();
            format!("{name} ({}…)", one_line(&short))
        }
        Some(id) => format!("{name} ({})", one_line(id)),
        None => name,
    }
}

fn header(status: &ClusterStatus, palette: Palette) -> String {
    let quorum = status.quorum;
    let tone = match quorum.alive {
        alive if alive < quorum.needed => Tone::Bad,
        alive if alive < quorum.voters => Tone::Warning,
        _ => Tone::Good,
    };
    let label = |label| palette.paint(Tone::Strong, label);
    let mut parts = vec![
        format!("{} {}", label("CLUSTER"), name_and_id(status)),
        format!(
            "{} {}",
            label("QUORUM"),
            palette.paint(tone, &format!("{}/{}", quorum.alive, quorum.voters))
        ),
        format!(
            "{} {}",
            label("LEADER"),
            status.leader.as_deref().map_or("-".to_owned(), one_line)
        ),
    ];
    if let Some(survives) = status.survives.as_ref().filter(|_| !status.stale) {
        let description = describe_tolerance(survives);
        parts.push(format!("{} {description}", label("SURVIVES")));
    }
    if status.stale {
        parts.push(palette.paint(Tone::Warning, "STALE"));
    }
    parts.join("   ") + "\n"
}

fn describe_tolerance(survives: &FaultTolerance) -> String {
    let cores = match survives.cores {
        0 => return String::from("no failure"),
        1 => String::from("any core"),
        count => format!("any {count} cores"),
    };
    if survives.any_zone {
        return format!("any zone or {cores}");
    }
    if survives.critical_zones.is_empty() {
        return cores;
    }
    let zones = one_line(&survives.critical_zones.join(" or "));
    format!("{cores}, but not zone {zones}")
}

fn table(nodes: &[NodeStatus]) -> Table<'_, NodeStatus> {
    let table = Table::new(nodes)
        .left("NODE", |node| &node.name)
        .left("ROLES", |node| node.roles.join(","))
        .left("STATE", |node| state_cell(node.state, node.suspended))
        .right("REVISION", |node| Cell::optional(node.revision))
        .right("LAG", |node| Cell::optional(node.lag))
        .right("CLIENTS", |node| Cell::optional(node.clients))
        .left("VERSION", |node| &node.version);
    if nodes.iter().all(|node| node.zone.is_none()) {
        return table;
    }
    table.left("ZONE", |node| Cell::optional(node.zone.as_ref()))
}

pub(super) fn state_cell(state: NodeState, is_suspended: bool) -> Cell {
    match state {
        NodeState::Leader => Cell::new("leader", Tone::Good),
        NodeState::Follower => Cell::new("follower", Tone::Plain),
        NodeState::Learner => Cell::new("learner", Tone::Warning),
        NodeState::Candidate => Cell::new("candidate", Tone::Warning),
        NodeState::Ready => Cell::new("ready", Tone::Plain),
        NodeState::CatchingUp => Cell::new("catching up", Tone::Warning),
        NodeState::Fenced => Cell::new("fenced", Tone::Bad),
        NodeState::Down if is_suspended => Cell::new("suspended", Tone::Bad),
        NodeState::Down => Cell::new("down", Tone::Bad),
    }
}

/// Describes the responding node's membership and suggests next commands. Returns `None` for a
/// member with nothing to report.
fn describe_this_node(status: &ClusterStatus) -> Option<String> {
    let node = &status.this_node;
    let name = one_line(&node.name);
    let detail = match &node.detail {
        Some(detail) => format!(": {}", one_line(detail)),
        None => String::new(),
    };
    match node.phase {
        Phase::Member if detail.is_empty() => None,
        Phase::Member => Some(format!("{name}{detail}\n")),
        Phase::Joining => Some(format!("{name} is joining a cluster{detail}\n")),
        Phase::Leaving => Some(format!("{name} is leaving this cluster{detail}\n")),
        // An idle node has a detail while it searches for a cluster, or if it has lost its data.
        Phase::Idle if !detail.is_empty() => Some(format!(
            "{name} is not in a cluster{detail}\n  \
             quorate cluster discovery status   show discovery progress\n"
        )),
        Phase::Idle => Some(format!(
            "{name} is not in a cluster{detail}\n  \
             quorate node join --core NAME@HOST   join a cluster\n  \
             quorate node init                    create a new cluster\n"
        )),
        Phase::Removed => Some(format!(
            "{name} is no longer in a cluster{detail}\n  \
             quorate node join --core NAME@HOST   join a cluster as a new node\n  \
             quorate node init                    create a new cluster\n"
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::{Quorum, ThisNode};

    use super::*;

    const PLAIN: Palette = Palette { enabled: false };

    fn node(name: &str, role: &str, state: NodeState, revision: Option<u64>) -> NodeStatus {
        NodeStatus {
            name: name.to_owned(),
            id: "1".to_owned(),
            roles: vec![role.to_owned()],
            zone: None,
            state,
            suspended: false,
            revision,
            lag: revision.map(|revision| 16_726 - revision),
            clients: (role == "replicant").then_some(12),
            problems: Vec::new(),
            version: "0.1.0".to_owned(),
            address: "127.0.0.1:4370".to_owned(),
            disk_alarm: None,
        }
    }

    fn healthy_status() -> ClusterStatus {
        ClusterStatus {
            cluster_name: "quorate".to_owned(),
            cluster_id: Some("6f1c0a2b".to_owned()),
            leader: Some("core1@127.0.0.1".to_owned()),
            term: 3,
            quorum: Quorum {
                alive: 2,
                voters: 2,
                needed: 2,
            },
            survives: None,
            stale: false,
            nodes: vec![
                node("core1@127.0.0.1", "core", NodeState::Leader, Some(16_726)),
                node("core2@127.0.0.1", "core", NodeState::Follower, Some(16_726)),
                node(
                    "rep1@127.0.0.1",
                    "replicant",
                    NodeState::CatchingUp,
                    Some(15_910),
                ),
            ],
            this_node: ThisNode {
                name: "core1@127.0.0.1".to_owned(),
                id: "1".to_owned(),
                phase: Phase::Member,
                detail: None,
            },
        }
    }

    fn status_without_cluster(phase: Phase, detail: Option<&str>) -> ClusterStatus {
        let mut status = healthy_status();
        status.nodes.clear();
        status.this_node.phase = phase;
        status.this_node.detail = detail.map(str::to_owned);
        status
    }

    #[test]
    fn renders_healthy_cluster() {
        let expected = "\
CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER core1@127.0.0.1
NODE             ROLES      STATE        REVISION  LAG  CLIENTS  VERSION
core1@127.0.0.1  core       leader          16726    0        -  0.1.0
core2@127.0.0.1  core       follower        16726    0        -  0.1.0
rep1@127.0.0.1   replicant  catching up     15910  816       12  0.1.0
";
        assert_eq!(render(&healthy_status(), PLAIN), expected);
        assert_eq!(stale_warning(&healthy_status()), None);
    }

    #[test]
    fn disk_alarm_is_listed_below_the_table() {
        let mut status = healthy_status();
        status.nodes[1].disk_alarm = Some(DiskAlarm::Low);
        let expected = "core2@127.0.0.1: disk nearly full; not storing messages";
        assert_eq!(render(&status, PLAIN).lines().last(), Some(expected));
    }

    #[test]
    fn problems_of_each_node_follow_the_table() {
        let mut status = healthy_status();
        status.nodes[2].problems = vec!["a thread is stuck".to_owned()];
        let text = render(&status, PLAIN);
        assert!(
            text.ends_with("\nrep1@127.0.0.1: a thread is stuck\n"),
            "{text}"
        );
    }

    #[test]
    fn silent_node_is_shown_as_suspended_until_it_is_marked_down() {
        let mut status = healthy_status();
        status.nodes[2].suspended = true;
        assert!(!render(&status, PLAIN).contains("suspended"));
        status.nodes[2].state = NodeState::Down;
        assert!(render(&status, PLAIN).contains("suspended"));
    }

    #[test]
    fn lost_quorum_is_marked_stale_with_a_warning() {
        let mut status = healthy_status();
        status.stale = true;
        status.leader = None;
        status.quorum.alive = 1;
        status.nodes[0].state = NodeState::Down;
        status.nodes[0].revision = None;
        status.nodes[2].state = NodeState::Down;
        let text = render(&status, PLAIN);
        let header = text.lines().next().unwrap();
        assert_eq!(
            header,
            "CLUSTER quorate (6f1c…)   QUORUM 1/2   LEADER -   STALE"
        );
        assert!(
            text.contains("core1@127.0.0.1  core       down             -"),
            "{text}"
        );
        assert_eq!(
            stale_warning(&status).unwrap(),
            "no quorum, so this status may be stale: 1 of 2 cores responding, 2 required; \
         down: core1@127.0.0.1"
        );
        // A majority responds but has not elected a leader yet.
        status.quorum.alive = 2;
        assert!(stale_warning(&status).unwrap().starts_with("no leader, so"));
    }

    #[test]
    fn non_member_shows_its_phase_and_next_steps() {
        let idle = render(&status_without_cluster(Phase::Idle, None), PLAIN);
        assert!(
            idle.starts_with("core1@127.0.0.1 is not in a cluster\n"),
            "{idle}"
        );
        assert!(
            idle.contains("quorate node join --core NAME@HOST"),
            "{idle}"
        );

        let joining = render(
            &status_without_cluster(Phase::Joining, Some("learner")),
            PLAIN,
        );
        assert_eq!(joining, "core1@127.0.0.1 is joining a cluster: learner\n");

        let removed = render(&status_without_cluster(Phase::Removed, None), PLAIN);
        assert!(removed.contains("no longer in a cluster"), "{removed}");
    }

    #[test]
    fn quorum_and_node_state_are_coloured() {
        let painted = render(&healthy_status(), Palette { enabled: true });
        assert!(painted.contains("\u{1b}[32m2/2\u{1b}[0m"), "{painted:?}");
        assert!(
            painted.contains("\u{1b}[33mcatching up\u{1b}[0m"),
            "{painted:?}"
        );
    }
}
