//! `quorate cluster history`: prints recent membership events as a table or as JSON.

use quorate_admin::AdminClient;
use quorate_admin::api::HistoryEvent;

use super::args::HistoryArgs;
use super::table::{Align, Cell, Table};
use super::{Failure, Output};

pub(super) async fn run(
    client: AdminClient,
    args: HistoryArgs,
    output: &Output,
) -> Result<(), Failure> {
    let events = client.history(args.limit).await?;
    if args.json {
        return output.json(&events);
    }
    if events.is_empty() {
        return output.line("no history: this node is not in a cluster yet");
    }
    output.text(&table(&events).render(output.palette))
}

/// The `REVISION` column is the event's Raft log index. The `BY` column names the node that
/// requested the change, if known.
fn table(events: &[HistoryEvent]) -> Table {
    let mut table = Table::new(&[
        ("REVISION", Align::Right),
        ("TIME", Align::Left),
        ("EVENT", Align::Left),
        ("BY", Align::Left),
    ]);
    for event in events {
        table.push_row(vec![
            Cell::new(event.revision.to_string()),
            Cell::new(&event.time),
            Cell::new(&event.event),
            Cell::optional(event.by.as_deref()),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::palette::Palette;

    #[test]
    fn renders_events_as_table() {
        let event = |revision, description: &str, by: Option<&str>| HistoryEvent {
            revision,
            time: "2030-01-01T00:00:00Z".to_owned(),
            event: description.to_owned(),
            by: by.map(str::to_owned),
        };
        let events = [
            event(1, "cluster formed", None),
            event(1204, "core2@h joined", Some("core2@h")),
        ];
        let expected = "\
REVISION  TIME                  EVENT           BY
       1  2030-01-01T00:00:00Z  cluster formed  -
    1204  2030-01-01T00:00:00Z  core2@h joined  core2@h
";
        assert_eq!(table(&events).render(Palette { enabled: false }), expected);
    }
}
