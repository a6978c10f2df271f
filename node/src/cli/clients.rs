//! `quorate client`: lists, shows and disconnects MQTT clients.

use std::fmt::Display;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use quorate_admin::AdminClient;
use quorate_admin::api::{ClientInfo, SessionInfo};

use super::page::PageArgs;
use crate::terminal::{Cell, Failure, Output, Table, Tone, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// List the MQTT clients of all nodes
    List(PageArgs),
    /// Show a client and its subscriptions
    Show {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Disconnect a client, on any node, and discard its session
    Kick {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: ClientCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ClientCommand::List(args) => {
            let page = client.list_clients(&args.request()).await?;
            output.list(args.json, &page, &table(&page.clients), "no clients")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        ClientCommand::Show { id, json } => {
            let info = client.show_client(&id).await?;
            output.details(json, &info, &details(&info))
        }
        ClientCommand::Kick { id } => {
            client.kick_client(&id).await?;
            output.line(&format!("requested disconnection of {}", one_line(&id)))
        }
    }
}

fn table(clients: &[ClientInfo]) -> Table<'_, ClientInfo> {
    Table::new(clients)
        .left("CLIENT", |client| &client.id)
        .left("NODE", |client| &client.node)
        .left("STATE", |client| {
            let (state, tone) = state_label(client);
            Cell::new(state, tone)
        })
        .left("ADDRESS", session_cell(|info| info.address.clone()))
        .left("USER", session_cell(|info| info.user.clone()))
        .left("MQTT", session_cell(|info| Some(info.protocol.clone())))
        .right(
            "SUBSCRIPTIONS",
            session_cell(|info| Some(info.subscriptions)),
        )
        .right("QUEUED", session_cell(|info| Some(info.queued)))
}

/// A column that is blank if the client's node did not report the session.
fn session_cell<V: Display>(value: fn(&SessionInfo) -> Option<V>) -> impl Fn(&ClientInfo) -> Cell {
    move |client| Cell::optional(client.session.as_ref().and_then(value))
}

fn state_label(client: &ClientInfo) -> (&'static str, Tone) {
    match &client.session {
        Some(session) if session.connected => ("connected", Tone::Good),
        Some(_) => ("offline", Tone::Faint),
        None => ("unknown", Tone::Bad),
    }
}

fn details(client: &ClientInfo) -> Vec<(&'static str, String)> {
    let mut lines = vec![
        ("client", client.id.clone()),
        ("node", client.node.clone()),
        ("state", state_label(client).0.to_owned()),
    ];
    if let Some(session) = &client.session {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        lines.extend([
            ("address", or_dash(&session.address)),
            ("user", or_dash(&session.user)),
            ("MQTT", session.protocol.clone()),
            ("session expiry", describe_expiry(session.expiry_s)),
            ("queued", session.queued.to_string()),
            ("unacknowledged", session.inflight.to_string()),
            ("subscriptions", session.subscriptions.to_string()),
        ]);
        lines.extend(session.filters.iter().map(|filter| ("", filter.clone())));
    }
    lines
}

/// Describes an MQTT session expiry interval, in which `u32::MAX` means never.
fn describe_expiry(expiry_s: u32) -> String {
    match expiry_s {
        0 => "on disconnect".to_owned(),
        u32::MAX => "never".to_owned(),
        seconds => format!("{seconds}s after disconnect"),
    }
}
