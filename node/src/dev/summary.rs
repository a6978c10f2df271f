//! Prints the node table, the console link and example commands once a `quorate dev` cluster is up.

use std::ffi::OsStr;

use super::demo::{BACKEND_USER, PASSWORD};
use super::plan::Plan;
use super::process::NodeProcess;
use crate::terminal::{Cell, Failure, Output, Table};

pub(super) fn show(
    nodes: &[NodeProcess],
    plan: &Plan,
    console_link: Option<&str>,
    demo_devices: usize,
    output: &Output,
) -> Result<(), Failure> {
    output.table(&table(nodes, plan))?;
    let program = program_name();
    let mut ports = plan.replicants.iter().filter_map(|node| node.mqtt_port);
    if let Some(first) = ports.next() {
        let second = ports.next().unwrap_or(first);
        output.line("\nConnect MQTT clients to any replicant; messages reach all of them.")?;
        output.line(&format!("  {program} sub --port {first} -v 'hello/#'"))?;
        output.line(&format!("  {program} pub --port {second} hello/world hi"))?;
    }
    if demo_devices > 0 {
        output.line(&format!(
            "\n{demo_devices} simulated clients use topics such as sites/#, fleet/# and alerts/#."
        ))?;
        output.line(&format!(
            "They log in as users such as `{BACKEND_USER}`, with the password `{PASSWORD}`."
        ))?;
    }
    if let Some(link) = console_link {
        output.line(&format!("\nOpen the console: {link}"))?;
    }
    output.line("\nTry these in another terminal:")?;
    for command in example_commands(nodes) {
        output.line(&format!("  {program} {command}"))?;
    }
    output.line("\nPress Ctrl-C to stop the cluster.")
}

const fn is_replicant(node: &NodeProcess) -> bool {
    node.plan.mqtt_port.is_some()
}

fn table<'a>(nodes: &'a [NodeProcess], plan: &Plan) -> Table<'a, NodeProcess> {
    Table::new(nodes)
        .left("NODE", |node| node.plan.node_name())
        .left("ROLE", |node| {
            if is_replicant(node) {
                "replicant"
            } else {
                "core"
            }
        })
        .right("PID", |node| node.pid)
        .left("MQTT", |node| Cell::optional(node.plan.mqtt_address()))
        .left("CLUSTER (udp)", |node| node.plan.transport_address())
        .left("ADMIN", |node| plan.admin_url(&node.plan))
        .left("DATA", |node| node.dir.display())
}

/// Returns three example commands that can be run unchanged against this cluster.
fn example_commands(nodes: &[NodeProcess]) -> Vec<String> {
    let cores: Vec<_> = nodes.iter().filter(|node| !is_replicant(node)).collect();
    let (Some(first), Some(last)) = (cores.first(), cores.last()) else {
        return Vec::new();
    };
    let on_node = |node: &NodeProcess, command: &str| {
        format!("{command} --dir {}", shell_quote(node.dir.as_os_str()))
    };
    let third = match (cores.len(), nodes.len()) {
        (1, 1) => on_node(first, "token create --role core"),
        (core_count, node_count) if core_count == node_count => on_node(last, "node leave"),
        _ => on_node(first, "token create --role replicant"),
    };
    vec![
        on_node(first, "cluster status"),
        on_node(last, "cluster history"),
        third,
    ]
}

/// Returns `quorate` if `PATH` resolves it to this executable, and otherwise the full path.
fn program_name() -> String {
    let Ok(current_exe) = std::env::current_exe() else {
        return "quorate".to_owned();
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path)
        .map(|dir| dir.join("quorate"))
        .find(|file| file.is_file());
    match on_path.and_then(|file| file.canonicalize().ok()) {
        Some(on_path) if current_exe.canonicalize().is_ok_and(|exe| exe == on_path) => {
            "quorate".to_owned()
        }
        _ => shell_quote(current_exe.as_os_str()),
    }
}

/// Quotes `text` for a shell if necessary. Invalid UTF-8 is replaced, since the result is only
/// displayed.
fn shell_quote(text: &OsStr) -> String {
    let text = text.to_string_lossy();
    let is_safe = |ch: char| ch.is_ascii_alphanumeric() || "/._-+,:@%=".contains(ch);
    if !text.is_empty() && text.chars().all(is_safe) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_paths_only_when_needed() {
        for (path, expected) in [
            ("/tmp/q-1/core1", "/tmp/q-1/core1"),
            ("/my data", "'/my data'"),
            ("/it's", r"'/it'\''s'"),
            ("", "''"),
        ] {
            assert_eq!(shell_quote(OsStr::new(path)), expected);
        }
    }
}
