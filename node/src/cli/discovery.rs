//! `quorate cluster discovery`: shows, enables or disables a node's search for cores.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::DiscoveryStatus;

use crate::terminal::{Cell, Failure, Output, Palette, Table, Tone, one_line};

/// Shown if the node returns no discovery status, which means that its strategy is `manual`.
const MANUAL_STRATEGY_MESSAGE: &str =
    "discovery is not configured: cluster.discovery_strategy is \"manual\"";

#[derive(Debug, Clone, Copy, Subcommand)]
pub(super) enum DiscoveryCommand {
    /// Show the discovered addresses and any errors
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Enable discovery, even if this node has left its cluster
    Enable,
    /// Disable discovery; this does not remove the node from its cluster
    Disable,
}

pub(super) async fn run(
    client: AdminClient,
    command: DiscoveryCommand,
    output: &Output,
) -> Result<(), Failure> {
    let enabled = match command {
        DiscoveryCommand::Status { json } => {
            let status = client.discovery().await?;
            return match status {
                status if json => output.json(&status),
                None => output.line(MANUAL_STRATEGY_MESSAGE),
                Some(status) => {
                    output.text(&render(&status, output.palette))?;
                    if let Some(problem) = &status.problem {
                        output.warning(problem);
                    }
                    status.hint.iter().for_each(|hint| output.hint(hint));
                    Ok(())
                }
            };
        }
        DiscoveryCommand::Enable => true,
        DiscoveryCommand::Disable => false,
    };
    client.set_discovery(enabled).await?;
    output.line(if enabled {
        "discovery enabled: this node searches for cores when it needs them"
    } else {
        "discovery disabled: this node no longer searches for cores or advertises itself, \
             even after a restart"
    })
}

fn render(status: &DiscoveryStatus, palette: Palette) -> String {
    let label = |label| palette.paint(Tone::Strong, label);
    let last_success = match status.last_success_s {
        Some(seconds) => format!("{seconds}s ago"),
        None => String::from("-"),
    };
    let mut text = format!(
        "{} {}   {} {}   {} {last_success}\n",
        label("DISCOVERY"),
        one_line(&status.strategy),
        label("ENABLED"),
        if status.enabled { "yes" } else { "no" },
        label("LAST SUCCESS"),
    );
    if !status.found.is_empty() {
        let table = Table::new(&status.found)
            .left("ADDRESS", |found| &found.address)
            .left("STATUS", |found| Cell::optional(found.status.as_deref()));
        text.push_str(&table.render(palette));
    }
    if let Some(waiting_for) = &status.waiting_for {
        text.push_str(&format!(
            "not in a cluster yet: {}\n",
            one_line(waiting_for)
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::DiscoveredAddress;

    use super::*;

    #[test]
    fn renders_addresses_and_waiting_reason() {
        let discovered = |address: &str, status: Option<&str>| DiscoveredAddress {
            address: address.to_owned(),
            status: status.map(str::to_owned),
        };
        let status = DiscoveryStatus {
            strategy: "dns".to_owned(),
            enabled: true,
            last_success_s: Some(2),
            found: vec![
                discovered(
                    "10.0.0.1:4370",
                    Some("core1@10.0.0.1, not in a cluster yet"),
                ),
                discovered("10.0.0.2:4370", None),
            ],
            problem: None,
            hint: None,
            waiting_for: Some("found 2 of 3 cores".to_owned()),
        };
        let expected = "\
DISCOVERY dns   ENABLED yes   LAST SUCCESS 2s ago
ADDRESS        STATUS
10.0.0.1:4370  core1@10.0.0.1, not in a cluster yet
10.0.0.2:4370  -
not in a cluster yet: found 2 of 3 cores
";
        assert_eq!(render(&status, Palette { enabled: false }), expected);
    }
}
