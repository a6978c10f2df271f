//! `quorate client`: lists, shows and disconnects MQTT clients.

use std::fmt::Display;
use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{Subcommand, ValueEnum};
use quorate_admin::api::{
    ClientFilter, ClientInfo, ClientMeasure, Code, Diagnosis, DisconnectInfo, PendingMessage,
    Problem, Rate, SessionInfo, SubscriptionInfo,
};
use quorate_admin::{AdminClient, PageRequest};
use serde::Serialize;

use super::diagnosis::print_diagnosis;
use super::page::{PageArgs, limit_parser, warn_unreachable};
use crate::terminal::{Cell, Failure, Output, Table, Tone, display_name};

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// List the MQTT clients of all nodes
    List {
        /// Only the clients whose ID or user name contains this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// Only the clients of this node (NAME@HOST)
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Only the connected clients
        #[arg(long, conflicts_with = "offline")]
        connected: bool,
        /// Only the offline clients whose session a node still holds
        #[arg(long)]
        offline: bool,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List the busiest clients, or with `--by queued` the slow subscribers
    Top {
        /// What to rank the clients by
        #[arg(long, value_enum, default_value_t = Measure::PublishedMessages)]
        by: Measure,
        /// Maximum number of clients to show
        #[arg(long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = limit_parser())]
        limit: u32,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a client and diagnose its problems, even if it has never been able to connect
    Show {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// The device's IP address, to identify handshakes that failed before it sent its ID
        #[arg(long, value_name = "IP")]
        address: Option<IpAddr>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List recent disconnects and refused connections with their reasons, newest first
    Disconnects {
        /// Only the disconnects of this MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: Option<String>,
        /// Maximum number of entries to show
        #[arg(long, value_name = "N", default_value_t = PageRequest::DEFAULT_LIMIT)]
        #[arg(value_parser = limit_parser())]
        limit: u32,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Disconnect a client, on any node, and keep its session
    Kick {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Measure {
    PublishedMessages,
    PublishedBytes,
    DeliveredMessages,
    DeliveredBytes,
    Queued,
}

impl From<Measure> for ClientMeasure {
    fn from(measure: Measure) -> Self {
        match measure {
            Measure::PublishedMessages => Self::PublishedMessages,
            Measure::PublishedBytes => Self::PublishedBytes,
            Measure::DeliveredMessages => Self::DeliveredMessages,
            Measure::DeliveredBytes => Self::DeliveredBytes,
            Measure::Queued => Self::Queued,
        }
    }
}

pub(super) async fn run(
    client: AdminClient,
    command: ClientCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ClientCommand::List {
            search,
            node,
            connected,
            offline,
            page: args,
        } => {
            let filter = ClientFilter {
                search,
                node,
                connected: (connected || offline).then_some(connected),
            };
            let page = client.find_clients(&filter, &args.request()).await?;
            output.list(args.json, &page, &table(&page.clients), "no clients")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        ClientCommand::Top { by, limit, json } => {
            let ranking = client.rank_clients(by.into(), limit).await?;
            let table = traffic_table(&ranking.clients);
            output.list(json, &ranking, &table, "no client has any such messages")?;
            warn_unreachable(&ranking.unreachable, output);
            Ok(())
        }
        ClientCommand::Show { id, address, json } => {
            show(&client, &id, address, json, output).await
        }
        ClientCommand::Disconnects { id, limit, json } => {
            let list = client.list_disconnects(id.as_deref(), limit).await?;
            let table = disconnect_table(&list.disconnects);
            output.list(json, &list, &table, "no recent disconnects")?;
            warn_unreachable(&list.unreachable, output);
            Ok(())
        }
        ClientCommand::Kick { id } => {
            let kicked = client.kick_client(&id).await?;
            let shown = display_name(&id);
            if kicked.was_connected {
                output.line(&format!("disconnected {shown}"))
            } else {
                output.line(&format!("{shown} is not connected; nothing was changed"))
            }
        }
    }
}

fn traffic_table(clients: &[ClientInfo]) -> Table<'_, ClientInfo> {
    let column = |value: fn(&SessionInfo) -> String| {
        move |client: &ClientInfo| Cell::optional(client.session.as_ref().map(value))
    };
    Table::new(clients)
        .left("CLIENT", |client| display_name(&client.id))
        .left("NODE", |client| &client.node)
        .right(
            "PUBLISHED",
            column(|session| format_rate(session.published)),
        )
        .right(
            "DELIVERED",
            column(|session| format_rate(session.delivered)),
        )
        .right("QUEUED", column(|session| session.queued.to_string()))
        .right("INFLIGHT", column(|session| session.inflight.to_string()))
}

fn format_rate(rate: Rate) -> String {
    format!("{:.1}/s, {:.0} B/s", rate.messages, rate.bytes)
}

/// The output of `client show --json`.
#[derive(Serialize)]
struct DiagnosedClient<'a> {
    #[serde(flatten)]
    client: Option<&'a ClientInfo>,
    diagnosis: Option<&'a Diagnosis>,
}

/// Fails if no node holds the client, but prints its diagnosis first.
async fn show(
    client: &AdminClient,
    id: &str,
    address: Option<IpAddr>,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let found = match client.show_client(id).await.map_err(Problem::from) {
        Err(problem) if problem.code != Code::NotFound => return Err(problem.into()),
        found => found,
    };
    let address = address.map(|address| address.to_string());
    let diagnosis = match client.diagnose_client(id, address.as_deref()).await {
        Ok(diagnosis) => Some(diagnosis),
        Err(error) => {
            output.warning(&format!("no diagnosis: {}", Problem::from(error).error));
            None
        }
    };
    if json {
        output.json(&DiagnosedClient {
            client: found.as_ref().ok(),
            diagnosis: diagnosis.as_ref(),
        })?;
    } else {
        if let Ok(info) = &found {
            print_client(info, last_disconnect(client, id).await, output)?;
        }
        if let Some(diagnosis) = &diagnosis {
            if found.is_ok() {
                output.line("")?;
            }
            print_diagnosis(diagnosis, output)?;
        }
    }
    let Err(mut problem) = found else {
        return Ok(());
    };
    if let Some(last) = last_disconnect(client, id).await {
        problem
            .error
            .push_str(&format!("; it disconnected at {last}"));
    }
    Err(problem.into())
}

fn print_client(
    info: &ClientInfo,
    last_disconnect: Option<String>,
    output: &Output,
) -> Result<(), Failure> {
    let mut lines = details(info);
    lines.extend(last_disconnect.map(|text| ("disconnected", text)));
    output.details(false, info, &lines)?;
    if let Some(session) = &info.session
        && !session.messages.is_empty()
    {
        output.line("")?;
        output.table(&message_table(&session.messages))?;
    }
    Ok(())
}

/// Describes the latest disconnect that the nodes remember. This only supplements other output, so
/// a failure is ignored.
pub(super) async fn last_disconnect(client: &AdminClient, id: &str) -> Option<String> {
    let list = client.list_disconnects(Some(id), 1).await.ok()?;
    let last = list.disconnects.first()?;
    Some(format!(
        "{} from {} ({})",
        last.time,
        last.node,
        describe_reason(last)
    ))
}

fn disconnect_table(disconnects: &[DisconnectInfo]) -> Table<'_, DisconnectInfo> {
    Table::new(disconnects)
        .left("TIME", |entry| &entry.time)
        .left("CLIENT", |entry| display_name(&entry.client))
        .left("NODE", |entry| &entry.node)
        .left("ADDRESS", |entry| &entry.address)
        .left("REASON", describe_reason)
}

fn describe_reason(entry: &DisconnectInfo) -> String {
    match &entry.refusal {
        Some(detail) => format!("{} (refused: {detail})", entry.reason),
        None => entry.reason.clone(),
    }
}

fn message_table(messages: &[PendingMessage]) -> Table<'_, PendingMessage> {
    Table::new(messages)
        .left("MESSAGE", |message| match message.state.as_str() {
            "queued" => "queued".to_owned(),
            packet => format!("awaiting {}", packet.to_uppercase()),
        })
        .right("ID", |message| Cell::optional(message.packet_id))
        .right("QOS", |message| message.qos)
        .right("BYTES", |message| Cell::optional(message.size))
        .left("TOPIC", |message| {
            Cell::optional(message.topic.as_deref().map(display_name))
        })
}

fn table(clients: &[ClientInfo]) -> Table<'_, ClientInfo> {
    Table::new(clients)
        .left("CLIENT", |client| display_name(&client.id))
        .left("NODE", |client| &client.node)
        .left("STATE", |client| {
            let (state, tone) = state_label(client);
            Cell::new(state, tone)
        })
        .left("ADDRESS", session_cell(|info| info.address.clone()))
        .left(
            "USER",
            session_cell(|info| info.user.as_deref().map(display_name)),
        )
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
        ("client", display_name(&client.id)),
        ("node", client.node.clone()),
        ("state", state_label(client).0.to_owned()),
    ];
    if let Some(session) = &client.session {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        lines.extend([
            ("address", or_dash(&session.address)),
            ("user", or_dash(&session.user.as_deref().map(display_name))),
            ("MQTT", session.protocol.clone()),
            ("session expiry", describe_expiry(session.expiry_s)),
            ("queued", session.queued.to_string()),
            ("unacknowledged", session.inflight.to_string()),
            ("subscriptions", session.subscriptions.to_string()),
        ]);
        lines.extend(subscription_lines(&session.subscription_details));
        let idle_timeout = match session.keepalive_timeout_s {
            0 => "none".to_owned(),
            seconds => format!("{seconds}s"),
        };
        let since = match &session.disconnect_reason {
            Some(reason) => format!("{} ({reason})", session.since),
            None => session.since.clone(),
        };
        lines.extend([
            ("listener", session.listener.clone()),
            ("idle timeout", idle_timeout),
            ("epoch", session.epoch.to_string()),
            ("since", since),
        ]);
    }
    lines
}

pub(super) fn subscription_lines(entries: &[SubscriptionInfo]) -> Vec<(&'static str, String)> {
    let describe = |entry: &SubscriptionInfo| {
        let options = subscription_options(entry);
        ("", format!("{} ({options})", display_name(&entry.filter)))
    };
    entries.iter().map(describe).collect()
}

pub(super) fn subscription_options(subscription: &SubscriptionInfo) -> String {
    let mut text = format!("QoS {}", subscription.qos);
    for (is_set, option) in [
        (subscription.no_local, ", no local"),
        (subscription.retain_as_published, ", retain as published"),
        (subscription.stored, ", stored"),
        (subscription.allowed == Some(false), ", denied by ACL"),
    ] {
        if is_set {
            text.push_str(option);
        }
    }
    text
}

/// Describes an MQTT session expiry interval, in which `u32::MAX` means never.
fn describe_expiry(expiry_s: u32) -> String {
    match expiry_s {
        0 => "on disconnect".to_owned(),
        u32::MAX => "never".to_owned(),
        seconds => format!("{seconds}s after disconnect"),
    }
}
