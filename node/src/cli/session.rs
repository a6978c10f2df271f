//! `quorate session`.

use quorate_admin::AdminClient;
use quorate_admin::api::PersistentSessionInfo;

use super::client::tell_rest;
use super::client_args::SessionCommand;
use super::palette::Tone;
use super::table::{Align, Cell, Table};
use super::text::one_line;
use super::{Failure, Output};

pub(super) async fn run(
    client: AdminClient,
    command: SessionCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        SessionCommand::List { neediest, page } => {
            let found = match neediest {
                true => client.neediest_sessions(page.limit).await?,
                false => client.list_sessions(&page.span()).await?,
            };
            if page.json {
                return output.json(&found);
            }
            if found.sessions.is_empty() {
                return output.line("no sessions");
            }
            output.text(&table(&found.sessions).render(output.palette))?;
            tell_rest(output, found.total, found.next.as_deref());
            Ok(())
        }
        SessionCommand::Show { id, json } => {
            let info = client.show_session(&id).await?;
            match json {
                true => output.json(&info),
                false => output.text(&portrait(&info)),
            }
        }
        SessionCommand::Drop { id } if id.starts_with("$share/") => Err(Failure::usage(
            format!("{} is a group, and ends with its members", one_line(&id)),
            "end its members' sessions, or have them unsubscribe",
        )),
        SessionCommand::Drop { id } => {
            client.kick_client(&id).await?;
            output.line(&format!("the session of {} is ended", one_line(&id)))
        }
    }
}

fn table(sessions: &[PersistentSessionInfo]) -> Table {
    let mut table = Table::new(&[
        ("CLIENT", Align::Left),
        ("NODE", Align::Left),
        ("ENDS", Align::Left),
        ("SUBSCRIPTIONS", Align::Right),
        ("WAITING", Align::Right),
        ("BEHIND", Align::Right),
    ]);
    for session in sessions {
        table.row(vec![
            Cell::new(&session.client),
            match &session.node {
                Some(node) => Cell::new(node),
                None if is_group(session) => Cell::toned("group", Tone::Faint),
                None => Cell::toned("away", Tone::Faint),
            },
            Cell::new(ends(session)),
            Cell::new(session.subscriptions.to_string()),
            Cell::new(waiting(session)),
            Cell::new(session.behind.to_string()),
        ]);
    }
    table
}

fn ends(session: &PersistentSessionInfo) -> &str {
    match (&session.ends, &session.node) {
        (Some(ends), _) => ends,
        (None, Some(_)) => "-",
        (None, None) if is_group(session) => "-",
        (None, None) => "never",
    }
}

/// The messages of a group are kept as if it were a client, by its filter.
fn is_group(session: &PersistentSessionInfo) -> bool {
    session.client.starts_with("$share/")
}

/// How many messages there are for it, and a sign if there may be more.
fn waiting(session: &PersistentSessionInfo) -> String {
    match &session.waiting {
        Some(waiting) if waiting.is_all => waiting.messages.to_string(),
        Some(waiting) => format!("{}+", waiting.messages),
        None => "-".to_owned(),
    }
}

fn portrait(session: &PersistentSessionInfo) -> String {
    let node = session.node.as_deref();
    let bytes = session
        .waiting
        .as_ref()
        .filter(|waiting| waiting.messages > 0);
    let bytes = bytes.map_or_else(String::new, |waiting| {
        let more = if waiting.is_all { "" } else { "+" };
        format!(", {}{more} bytes", waiting.bytes)
    });
    let (who, nowhere) = match is_group(session) {
        true => ("group", "-"),
        false => ("client", "- (it is away)"),
    };
    let mut lines = vec![
        (who, session.client.clone()),
        ("node", node.unwrap_or(nowhere).to_owned()),
        ("ends", ends(session).to_owned()),
        ("waiting", format!("{} messages{bytes}", waiting(session))),
        ("behind", format!("{} messages of the log", session.behind)),
        ("subscriptions", session.subscriptions.to_string()),
    ];
    lines.extend(session.filters.iter().map(|filter| ("", filter.clone())));
    let line = |(name, value): (&str, String)| format!("{name:<15}{}\n", one_line(&value));
    lines.into_iter().map(line).collect()
}
