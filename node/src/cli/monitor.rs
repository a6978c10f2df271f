//! `quorate cluster topology`, `alarms` and `stats`: the console's view of the cluster's health.

use quorate_admin::AdminClient;
use quorate_admin::api::{
    Alarm, Latency, LinkState, NodeDetails, Sample, Severity, ShardInfo, ShardReplica, TopologyNode,
};
use quorate_model::ids::Timestamp;

use super::status::state_cell;
use crate::terminal::{Cell, Failure, Output, Palette, Table, Tone, one_line};

pub(super) async fn topology(
    client: &AdminClient,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let topology = client.topology().await?;
    if json {
        output.json(&topology)?;
    } else {
        let label = |label| output.palette.paint(Tone::Strong, label);
        output.line(&format!(
            "{} {}   {} {}/{}   {} {}   {} {}",
            label("CLUSTER"),
            one_line(&topology.cluster_name),
            label("QUORUM"),
            topology.quorum.alive,
            topology.quorum.voters,
            label("LEADER"),
            one_line(topology.leader.as_deref().unwrap_or("-")),
            label("TERM"),
            topology.term,
        ))?;
        output.table(&node_table(&topology.nodes))?;
        if !topology.shards.is_empty() {
            output.line("")?;
            output.table(&shard_table(&topology.shards))?;
        }
    }
    if topology.stale {
        output.warning("no leader or no quorum is reachable, so this topology may be stale");
    }
    Ok(())
}

fn node_table(nodes: &[TopologyNode]) -> Table<'_, TopologyNode> {
    Table::new(nodes)
        .left("NODE", |node| &node.name)
        .left("ROLES", |node| node.roles.join(","))
        .left("STATE", |node| state_cell(node.state, node.suspended))
        .left("FOLLOWS", detail(|details| details.follows.clone()))
        .right("LAG", |node| Cell::optional(node.lag))
        .right(
            "CLIENTS",
            detail(|details| Some(details.broker.as_ref()?.clients.to_string())),
        )
        .right(
            "MEMORY",
            detail(|details| Some(format!("{}MB", details.memory_bytes >> 20))),
        )
        .right(
            "UPTIME",
            detail(|details| Some(format_uptime(details.uptime_s))),
        )
        .left("DEGRADED LINKS", degraded_links)
}

/// A column that is blank if the node did not respond.
fn detail(value: fn(&NodeDetails) -> Option<String>) -> impl Fn(&TopologyNode) -> Cell {
    move |node| Cell::optional(node.details.as_ref().and_then(value))
}

fn format_uptime(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

fn degraded_links(node: &TopologyNode) -> Cell {
    let details = node.details.iter();
    let links = details.flat_map(|details| &details.degraded_links);
    let links = links.map(|link| match link.state {
        LinkState::Relayed => format!("{} (relayed)", link.to),
        LinkState::Broken => format!("{} (broken)", link.to),
    });
    let links: Vec<_> = links.collect();
    if links.is_empty() {
        Cell::from("")
    } else {
        Cell::new(&links.join(", "), Tone::Warning)
    }
}

fn shard_table(shards: &[ShardInfo]) -> Table<'_, ShardInfo> {
    Table::new(shards)
        .right("SHARD", |shard| shard.shard)
        .left("LEADER", |shard| match &shard.leader {
            Some(leader) => Cell::from(leader),
            None => Cell::new("none", Tone::Bad),
        })
        .right("TERM", newest(|replica| replica.term))
        .right("REPLICAS", |shard| shard.replicas.len())
        .right("APPLIED", newest(|replica| replica.applied))
        .right("LAG", |shard| {
            let applied = || shard.replicas.iter().map(|replica| replica.applied);
            let range = applied().max().zip(applied().min());
            Cell::optional(range.map(|(max, min)| max - min))
        })
        .right("MESSAGES", newest(|replica| replica.messages))
        .right("BYTES", newest(|replica| replica.bytes))
        .left("STORES", |shard| {
            if shard.is_preparing {
                "nothing (resizing)"
            } else if shard.stores_objects {
                "streams, queues"
            } else if shard.is_closed {
                "sessions (closed)"
            } else {
                "sessions"
            }
        })
}

/// A column that describes the most advanced replica of a shard.
fn newest(value: fn(&ShardReplica) -> u64) -> impl Fn(&ShardInfo) -> Cell {
    move |shard| {
        let replica = shard.replicas.iter().max_by_key(|replica| replica.applied);
        Cell::optional(replica.map(value))
    }
}

pub(super) async fn alarms(
    client: &AdminClient,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let alarms = client.alarms().await?;
    if json {
        return output.json(&alarms);
    }
    if alarms.is_empty() {
        return output.line("no active alarms");
    }
    let paragraphs = alarms
        .iter()
        .map(|alarm| render_alarm(alarm, output.palette));
    output.text(&paragraphs.collect::<Vec<_>>().join("\n"))
}

pub(super) async fn alarm_history(
    client: &AdminClient,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let history = client.alarm_history().await?;
    let table = Table::new(&history.alarms)
        .left("RAISED", |alarm| &alarm.raised)
        .left("CLEARED", |alarm| {
            alarm.cleared.as_deref().unwrap_or("active")
        })
        .left("SEVERITY", |alarm| match alarm.severity {
            Severity::Critical => Cell::new("critical", Tone::Bad),
            Severity::Warning => Cell::new("warning", Tone::Warning),
        })
        .left("ALARM", |alarm| &alarm.name)
        .left("NODE", |alarm| Cell::optional(alarm.node.as_ref()))
        .left("SUMMARY", |alarm| &alarm.summary);
    output.list(json, &history, &table, "no alarms have been recorded")
}

pub(super) fn render_alarm(alarm: &Alarm, palette: Palette) -> String {
    let severity = match alarm.severity {
        Severity::Critical => palette.paint(Tone::Bad, "critical"),
        Severity::Warning => palette.paint(Tone::Warning, "warning"),
    };
    format!(
        "{severity} {} ({})\n  {}\n  {}\n",
        palette.paint(Tone::Strong, &one_line(&alarm.name)),
        one_line(alarm.node.as_deref().unwrap_or("cluster")),
        one_line(&alarm.summary),
        one_line(&alarm.action),
    )
}

pub(super) async fn stats(
    client: &AdminClient,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let stats = client.stats(0).await?;
    match stats.samples.last() {
        _ if json => output.json(&stats),
        Some(sample) => output.details(false, sample, &sample_lines(sample)),
        None => output.line("no samples yet; try again in a few seconds"),
    }
}

fn sample_lines(sample: &Sample) -> Vec<(&'static str, String)> {
    let rate = |rate: f64| format!("{rate:.1}/s");
    let latency = |latency: Option<Latency>| match latency {
        Some(Latency { p50_ms, p99_ms }) => format!("p50 {p50_ms:.2}ms, p99 {p99_ms:.2}ms"),
        None => "-".to_owned(),
    };
    let messages = sample.backlog;
    let bytes = sample.backlog_bytes;
    let sessions = sample.persistent_sessions;
    vec![
        ("time", Timestamp::new(sample.time_ms).rfc3339()),
        ("nodes", sample.nodes.to_string()),
        ("clients", sample.clients.to_string()),
        ("subscriptions", sample.subscriptions.to_string()),
        ("sessions", format!("{sessions} persistent")),
        ("retained", sample.retained.to_string()),
        ("backlog", format!("{messages} messages, {bytes} bytes")),
        ("message log", format!("{} bytes", sample.log_bytes)),
        ("connects", rate(sample.connect_rate)),
        ("disconnects", rate(sample.disconnect_rate)),
        ("published", rate(sample.publish_rate)),
        ("delivered", rate(sample.delivery_rate)),
        ("dropped", rate(sample.drop_rate)),
        ("PUBACK time", latency(sample.puback_latency)),
        ("CONNECT time", latency(sample.connect_latency)),
        ("commit time", latency(sample.commit_latency)),
    ]
}
