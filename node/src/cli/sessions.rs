//! `quorate session`: lists, shows, transfers and deletes persistent sessions.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use quorate_admin::api::{PersistentSessionInfo, SessionTransfer};
use quorate_admin::{AdminClient, PageRequest};
use quorate_model::topic::filter::TopicFilter;

use super::access::{count, note_unconfirmed};
use super::clients::{last_disconnect, subscription_lines};
use super::page::PageArgs;
use super::progress::with_spinner;
use super::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, Tone, display_name, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// List persistent sessions
    List {
        /// Sort by the number of waiting messages, largest backlog first (one page only)
        #[arg(long, alias = "neediest", conflicts_with = "from")]
        by_backlog: bool,
        /// Only the sessions whose client ID contains this text
        #[arg(long, value_name = "TEXT", conflicts_with = "by_backlog")]
        search: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a persistent session and its subscriptions
    Show {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Give a session, with its subscriptions and backlog, to another user
    Transfer {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// The user, or name from a certificate, a JWT or the HTTP backend, that may resume it
        #[arg(long, value_name = "NAME")]
        to_user: String,
        #[command(flatten)]
        consent: Consent,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a session, or all sessions of a user, with the backlog, and disconnect the clients
    Drop {
        /// MQTT client ID
        #[arg(required_unless_present = "user", value_parser = NonEmptyStringValueParser::new())]
        id: Option<String>,
        /// Delete the sessions of this user, or name from a certificate, a JWT or the HTTP backend
        #[arg(long, value_name = "NAME", conflicts_with = "id")]
        user: Option<String>,
        #[command(flatten)]
        consent: Consent,
        /// With --user, print JSON
        #[arg(long, conflicts_with = "id")]
        json: bool,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: SessionCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        SessionCommand::List {
            by_backlog,
            search,
            page: args,
        } => {
            let request = args.request();
            let page = if by_backlog {
                client.list_sessions_by_backlog(args.limit).await?
            } else {
                client.find_sessions(search.as_deref(), &request).await?
            };
            output.list(args.json, &page, &table(&page.sessions), "no sessions")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        SessionCommand::Show { id, json } => {
            let info = client.show_session(&id).await?;
            let mut lines = details(&info);
            if !json && !is_group(&info) {
                let last = last_disconnect(&client, &id).await;
                lines.extend(last.map(|text| ("disconnected", text)));
            }
            output.details(json, &info, &lines)
        }
        SessionCommand::Transfer {
            id,
            to_user,
            consent,
            json,
        } => {
            warn_if_unknown(&client, &to_user, output).await;
            let text = format!(
                "transferred the session of {} to {}",
                display_name(&id),
                display_name(&to_user)
            );
            let request = SessionTransfer {
                client: id,
                to_user,
            };
            let send = async |client: &AdminClient| client.transfer_session(&request).await;
            let applied = consent.request(&client, output, send).await?;
            note_unconfirmed(&applied.unconfirmed, output);
            output.outcome(json, &applied, &one_line(&text))
        }
        SessionCommand::Drop {
            user: Some(user),
            consent,
            json,
            ..
        } => drop_by_user(&client, &user, consent, json, output).await,
        SessionCommand::Drop { id, consent, .. } => {
            drop_one(&client, &id.unwrap_or_default(), consent, output).await
        }
    }
}

async fn warn_if_unknown(client: &AdminClient, user: &str, output: &Output) {
    let request = PageRequest {
        from: Some(user.to_owned()),
        limit: 1,
    };
    if let Ok(page) = client.find_users(None, &request).await
        && page.users.iter().all(|stored| stored.id != user)
    {
        output.warning(&format!(
            "no stored user is named {user:?}; only a certificate, JWT or backend that gives this \
             name can resume the session"
        ));
    }
}

async fn drop_one(
    client: &AdminClient,
    id: &str,
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    let shown = display_name(id);
    if names_group(id) {
        return Err(Failure::usage(
            format!("{shown} is a shared subscription group and cannot be deleted"),
            "delete its members' sessions, or have them unsubscribe",
        ));
    }
    let send = async |client: &AdminClient| client.drop_session(id).await;
    consent.request(client, output, send).await?;
    output.line(&format!("deleted the session of {shown}"))
}

async fn drop_by_user(
    client: &AdminClient,
    user: &str,
    consent: Consent,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let send = async |client: &AdminClient| {
        with_spinner("deleting sessions", client.drop_sessions(user), output).await
    };
    let result = consent.request(client, output, send).await?;
    if json {
        output.json(&result)?;
    } else {
        let sessions = count(result.dropped, "session");
        output.line(&format!("deleted {sessions} of {}", display_name(user)))?;
    }
    if !result.complete {
        output.note("none of them can be resumed, but some are listed until the deletion finishes");
    }
    note_unconfirmed(&result.unconfirmed, output);
    Ok(())
}

fn table(sessions: &[PersistentSessionInfo]) -> Table<'_, PersistentSessionInfo> {
    Table::new(sessions)
        .left("CLIENT", |session| display_name(&session.client))
        .left("NODE", |session| match &session.node {
            Some(node) => Cell::from(node),
            None if is_group(session) => Cell::new("group", Tone::Faint),
            None => Cell::new("offline", Tone::Faint),
        })
        .left("EXPIRES", format_expiry)
        .right("SUBSCRIPTIONS", |session| session.subscriptions)
        .right("BACKLOG", format_backlog)
        .right("LAG", |session| session.lag)
}

/// Formats when the session expires. Expiry does not apply to a connected client or to a shared
/// subscription group, so those are shown as `-`.
fn format_expiry(session: &PersistentSessionInfo) -> &str {
    match (&session.expires, &session.node) {
        _ if is_group(session) => "-",
        (Some(expires), _) => expires,
        (None, Some(_)) => "-",
        (None, None) => "never",
    }
}

/// The API lists a shared subscription group among the sessions, under its `$share/` filter.
fn is_group(session: &PersistentSessionInfo) -> bool {
    names_group(&session.client)
}

/// An ID such as `$share/a`, which is not a valid shared filter, can belong to a client.
fn names_group(id: &str) -> bool {
    TopicFilter::new(id).is_ok_and(|filter| filter.share_group().is_some())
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

fn details(session: &PersistentSessionInfo) -> Vec<(&'static str, String)> {
    let node = session.node.as_deref();
    let backlog = session
        .backlog
        .as_ref()
        .filter(|backlog| backlog.messages > 0);
    let size_suffix = backlog.map_or_else(String::new, |backlog| {
        let plus = if backlog.complete { "" } else { "+" };
        format!(", {}{plus} bytes", backlog.bytes)
    });
    let (id_label, node_placeholder) = if is_group(session) {
        ("group", "-")
    } else {
        ("client", "- (offline)")
    };
    let mut lines = vec![
        (id_label, display_name(&session.client)),
        ("node", node.unwrap_or(node_placeholder).to_owned()),
        ("expires", format_expiry(session).to_owned()),
        (
            "backlog",
            format!("{} messages{size_suffix}", format_backlog(session)),
        ),
        ("lag", format!("{} messages in the log", session.lag)),
        ("subscriptions", session.subscriptions.to_string()),
    ];
    lines.extend(subscription_lines(&session.subscription_details));
    lines.extend(
        session
            .user
            .as_deref()
            .map(|user| ("user", display_name(user))),
    );
    lines.extend(
        session
            .node_down_at
            .clone()
            .map(|time| ("node down at", time)),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_shared_filter_names_a_group() {
        assert!(names_group("$share/workers/jobs/#"));
        assert!(!names_group("$share/workers"));
        assert!(!names_group("meter-7"));
    }
}
