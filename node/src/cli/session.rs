//! `quorate session`: lists, shows and deletes persistent sessions through the admin API.
//!
//! Persistent sessions read from a shared message log. A session's lag is how far it is behind the
//! end of that log; its backlog is the unread messages that match its subscriptions.

use quorate_admin::AdminClient;
use quorate_admin::api::PersistentSessionInfo;

use super::client::print_next_page_hint;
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
        SessionCommand::List { by_backlog, page } => {
            let response = match by_backlog {
                true => client.list_sessions_by_backlog(page.limit).await?,
                false => client.list_sessions(&page.page_request()).await?,
            };
            if page.json {
                return output.json(&response);
            }
            if response.sessions.is_empty() {
                return output.line("no sessions");
            }
            output.text(&table(&response.sessions).render(output.palette))?;
            print_next_page_hint(output, response.total, response.next.as_deref());
            Ok(())
        }
        SessionCommand::Show { id, json } => {
            let info = client.show_session(&id).await?;
            match json {
                true => output.json(&info),
                false => output.text(&render_details(&info)),
            }
        }
        SessionCommand::Drop { id } if id.starts_with("$share/") => Err(Failure::usage(
            format!(
                "{} is a shared subscription group and cannot be deleted",
                one_line(&id)
            ),
            "delete its members' sessions, or have them unsubscribe",
        )),
        SessionCommand::Drop { id } => {
            // Kicking a client also deletes its session.
            client.kick_client(&id).await?;
            output.line(&format!("deleted the session of {}", one_line(&id)))
        }
    }
}

fn table(sessions: &[PersistentSessionInfo]) -> Table {
    let mut table = Table::new(&[
        ("CLIENT", Align::Left),
        ("NODE", Align::Left),
        ("EXPIRES", Align::Left),
        ("SUBSCRIPTIONS", Align::Right),
        ("BACKLOG", Align::Right),
        ("LAG", Align::Right),
    ]);
    for session in sessions {
        table.push_row(vec![
            Cell::new(&session.client),
            match &session.node {
                Some(node) => Cell::new(node),
                None if is_group(session) => Cell::with_tone("group", Tone::Faint),
                None => Cell::with_tone("offline", Tone::Faint),
            },
            Cell::new(format_expiry(session)),
            Cell::new(session.subscriptions.to_string()),
            Cell::new(format_backlog(session)),
            Cell::new(session.lag.to_string()),
        ]);
    }
    table
}

/// Formats when the session expires. Expiry does not apply to a connected client or to a shared
/// subscription group, so those are shown as `-`.
fn format_expiry(session: &PersistentSessionInfo) -> &str {
    match (&session.expires, &session.node) {
        (Some(expires), _) => expires,
        (None, Some(_)) => "-",
        (None, None) if is_group(session) => "-",
        (None, None) => "never",
    }
}

/// A shared subscription group is stored as a session whose client ID is its `$share/` filter.
fn is_group(session: &PersistentSessionInfo) -> bool {
    session.client.starts_with("$share/")
}

/// Formats the number of backlog messages: with a `+` if the count is a lower bound, or as `-` if
/// they were not counted.
fn format_backlog(session: &PersistentSessionInfo) -> String {
    match &session.backlog {
        Some(backlog) if backlog.complete => backlog.messages.to_string(),
        Some(backlog) => format!("{}+", backlog.messages),
        None => "-".to_owned(),
    }
}

/// Renders the output of `session show`: one labelled line per field, then the topic filters.
/// `one_line` strips control characters, since clients choose their own IDs and filters.
fn render_details(session: &PersistentSessionInfo) -> String {
    let node = session.node.as_deref();
    let backlog = session
        .backlog
        .as_ref()
        .filter(|backlog| backlog.messages > 0);
    let size_suffix = backlog.map_or_else(String::new, |backlog| {
        let plus = if backlog.complete { "" } else { "+" };
        format!(", {}{plus} bytes", backlog.bytes)
    });
    let (id_label, node_placeholder) = match is_group(session) {
        true => ("group", "-"),
        false => ("client", "- (offline)"),
    };
    let mut lines = vec![
        (id_label, session.client.clone()),
        ("node", node.unwrap_or(node_placeholder).to_owned()),
        ("expires", format_expiry(session).to_owned()),
        (
            "backlog",
            format!("{} messages{size_suffix}", format_backlog(session)),
        ),
        ("lag", format!("{} messages in the log", session.lag)),
        ("subscriptions", session.subscriptions.to_string()),
    ];
    lines.extend(session.filters.iter().map(|filter| ("", filter.clone())));
    let format_line = |(name, value): (&str, String)| format!("{name:<15}{}\n", one_line(&value));
    lines.into_iter().map(format_line).collect()
}
