//! `quorate cluster discovery`.

use quorate_admin::AdminClient;
use quorate_admin::api::DiscoveryStatus;

use super::args::DiscoveryCommand;
use super::palette::{Palette, Tone};
use super::table::{Align, Cell, Table};
use super::text::one_line;
use super::{Failure, Output};

const MANUAL: &str = "this node looks for no cores: cluster.discovery_strategy is \"manual\"";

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
                None => output.line(MANUAL),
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
    output.line(match enabled {
        true => "this node looks for cores while it needs some",
        false => {
            "this node looks for no cores any more, and is not found by others that do, also after its \
             next start"
        }
    })
}

fn render(status: &DiscoveryStatus, palette: Palette) -> String {
    let label = |label| palette.paint(Tone::Strong, label);
    let answered = match status.answered_s {
        Some(seconds) => format!("{seconds} s ago"),
        None => String::from("-"),
    };
    let mut text = format!(
        "{} {}   {} {}   {} {answered}\n",
        label("DISCOVERY"),
        one_line(&status.strategy),
        label("ENABLED"),
        if status.enabled { "yes" } else { "no" },
        label("LAST ANSWER"),
    );
    if !status.found.is_empty() {
        let mut table = Table::new(&[("ADDRESS", Align::Left), ("ANSWER", Align::Left)]);
        for place in &status.found {
            table.row(vec![
                Cell::new(&place.address),
                Cell::of(place.answer.as_deref()),
            ]);
        }
        text.push_str(&table.render(palette));
    }
    if let Some(waits_for) = &status.waits_for {
        text.push_str(&format!("in no cluster yet: {}\n", one_line(waits_for)));
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::DiscoveredAddress;

    use super::*;

    #[test]
    fn what_was_found_and_what_is_waited_for() {
        let place = |address: &str, answer: Option<&str>| DiscoveredAddress {
            address: address.to_owned(),
            answer: answer.map(str::to_owned),
        };
        let status = DiscoveryStatus {
            strategy: "dns".to_owned(),
            enabled: true,
            answered_s: Some(2),
            found: vec![
                place("10.0.0.1:4370", Some("core1@10.0.0.1, in no cluster yet")),
                place("10.0.0.2:4370", None),
            ],
            problem: None,
            hint: None,
            waits_for: Some("2 of 3 cores are there".to_owned()),
        };
        let expected = "\
DISCOVERY dns   ENABLED yes   LAST ANSWER 2 s ago
ADDRESS        ANSWER
10.0.0.1:4370  core1@10.0.0.1, in no cluster yet
10.0.0.2:4370  -
in no cluster yet: 2 of 3 cores are there
";
        assert_eq!(render(&status, Palette { enabled: false }), expected);
    }
}
