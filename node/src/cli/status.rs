//! `quorate cluster status`: renders the cluster summary, the node table and the state of the
//! responding node. The quorum counts only cores, the nodes that are Raft members.
//!
//! Text received from nodes goes through `one_line`, which blanks out control characters.

use quorate_admin::AdminClient;
use quorate_admin::api::{ClusterStatus, NodeState, NodeStatus, Phase};

use super::args::StatusArgs;
use super::palette::{Palette, Tone};
use super::table::{Align, Cell, Table};
use super::text::one_line;
use super::{Failure, Output, watch};

/// Number of characters of the cluster ID to show.
const SHORT_ID_LENGTH: usize = 4;

pub(super) async fn run(
    client: AdminClient,
    args: StatusArgs,
    output: &Output,
) -> Result<(), Failure> {
    if args.watch {
        return watch::run(&client, args.json, output).await;
    }
    let status = client.status().await?;
    if args.json {
        output.json(&status)?;
    } else {
        output.text(&render(&status, output.palette))?;
    }
    if let Some(warning) = stale_warning(&status) {
        output.warning(&warning);
    }
    Ok(())
}

pub(super) fn render(status: &ClusterStatus, palette: Palette) -> String {
    let mut text = String::new();
    if !status.nodes.is_empty() {
        text.push_str(&header(status, palette));
        text.push_str(&table(&status.nodes).render(palette));
    }
    if let Some(description) = describe_this_node(status) {
        text.push_str(&description);
    }
    text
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
    if status.stale {
        parts.push(palette.paint(Tone::Warning, "STALE"));
    }
    parts.join("   ") + "\n"
}

/// Builds the node table. `REVISION` is the last Raft log index that a node has applied, and `LAG`
/// is how far that trails the most advanced node.
fn table(nodes: &[NodeStatus]) -> Table {
    let mut table = Table::new(&[
        ("NODE", Align::Left),
        ("ROLES", Align::Left),
        ("STATE", Align::Left),
        ("REVISION", Align::Right),
        ("LAG", Align::Right),
        ("CLIENTS", Align::Right),
        ("VERSION", Align::Left),
    ]);
    for node in nodes {
        let (state, tone) = state_label(node.state);
        table.push_row(vec![
            Cell::new(&node.name),
            Cell::new(node.roles.join(",")),
            Cell::with_tone(state, tone),
            Cell::optional(node.revision),
            Cell::optional(node.lag),
            Cell::optional(node.clients),
            Cell::new(&node.version),
        ]);
    }
    table
}

/// Returns the text and colour of the `STATE` column. The first four states are the Raft states of
/// cores, and the next three apply to nodes that are not Raft members. `Fenced` means that a node
/// has been out of contact with the leader for too long and acknowledges nothing until it rejoins.
fn state_label(node_state: NodeState) -> (&'static str, Tone) {
    match node_state {
        NodeState::Leader => ("leader", Tone::Good),
        NodeState::Follower => ("follower", Tone::Plain),
        NodeState::Learner => ("learner", Tone::Warning),
        NodeState::Candidate => ("candidate", Tone::Warning),
        NodeState::Ready => ("ready", Tone::Plain),
        NodeState::CatchingUp => ("catching up", Tone::Warning),
        NodeState::Fenced => ("fenced", Tone::Bad),
        NodeState::Down => ("down", Tone::Bad),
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
        // An idle node has a detail only while it is searching for a cluster (discovery).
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
#[path = "status_tests.rs"]
mod tests;
