//! The `quorate client`, `quorate route` and `quorate ban` commands, which call the admin API and
//! format the results.
//!
//! They show the cluster's MQTT clients, its routes (which nodes have subscribers for each topic
//! filter) and its bans. The subject of a ban is a client ID, a user or an IP address.

use quorate_admin::AdminClient;
use quorate_admin::api::{BanInfo, BanRequest, ClientInfo, RouteInfo};

use super::client_args::{BanCommand, ClientCommand, RouteCommand};
use super::palette::Tone;
use super::table::{Align, Cell, Table};
use super::text::one_line;
use super::{Failure, Output};

pub(super) async fn run(
    client: AdminClient,
    command: ClientCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ClientCommand::List(args) => {
            let page = client.list_clients(&args.page_request()).await?;
            if args.json {
                return output.json(&page);
            }
            if page.clients.is_empty() {
                return output.line("no clients");
            }
            output.text(&client_table(&page.clients).render(output.palette))?;
            print_next_page_hint(output, page.total, page.next.as_deref());
            Ok(())
        }
        ClientCommand::Show { id, json } => {
            let info = client.show_client(&id).await?;
            match json {
                true => output.json(&info),
                false => output.text(&render_details(&info)),
            }
        }
        ClientCommand::Kick { id } => {
            client.kick_client(&id).await?;
            output.line(&format!("requested disconnection of {}", one_line(&id)))
        }
    }
}

pub(super) async fn run_route(
    client: AdminClient,
    command: RouteCommand,
    output: &Output,
) -> Result<(), Failure> {
    let (page, empty_message, json) = match command {
        RouteCommand::List(args) => {
            let page = client.list_routes(&args.page_request()).await?;
            (page, "no routes", args.json)
        }
        RouteCommand::Match { topic, page: args } => {
            let page = client.match_routes(&topic, &args.page_request()).await?;
            (page, "no routes match this topic", args.json)
        }
    };
    if json {
        return output.json(&page);
    }
    if page.routes.is_empty() {
        return output.line(empty_message);
    }
    output.text(&route_table(&page.routes).render(output.palette))?;
    print_next_page_hint(output, page.total, page.next.as_deref());
    Ok(())
}

pub(super) async fn run_ban(
    client: AdminClient,
    command: BanCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        BanCommand::List(args) => {
            let page = client.list_bans(&args.page_request()).await?;
            if args.json {
                return output.json(&page);
            }
            if page.bans.is_empty() {
                return output.line("no bans");
            }
            output.text(&ban_table(&page.bans).render(output.palette))?;
            print_next_page_hint(output, page.total, page.next.as_deref());
            Ok(())
        }
        BanCommand::Add {
            subject,
            ttl,
            reason,
        } => {
            let request = BanRequest {
                subject: subject.clone(),
                reason,
                ttl_s: ttl.map(|ttl| ttl.seconds),
            };
            client.ban(&request).await?;
            output.line(&format!("{} is banned on all nodes", one_line(&subject)))
        }
        BanCommand::Remove { subject } => {
            client.unban(&subject).await?;
            output.line(&format!("removed the ban on {}", one_line(&subject)))
        }
    }
}

/// Tells the user how to get the next page, if there is one.
pub(super) fn print_next_page_hint(output: &Output, total: u64, next: Option<&str>) {
    if let Some(next) = next {
        output.note(&format!("more results available ({total} in total)"));
        output.hint(&format!(
            "repeat the command with --from {}",
            shell_quote(next)
        ));
    }
}

/// Quotes `text` for a shell, using `$'..'` escapes if it contains control characters.
fn shell_quote(text: &str) -> String {
    if !text.contains(char::is_control) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let bytes = text.bytes().map(|byte| match byte {
        b'\'' | b'\\' | 0..=0x1f | 0x7f.. => format!("\\x{byte:02x}"),
        _ => char::from(byte).to_string(),
    });
    format!("$'{}'", bytes.collect::<String>())
}

fn client_table(clients: &[ClientInfo]) -> Table {
    let mut table = Table::new(&[
        ("CLIENT", Align::Left),
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("ADDRESS", Align::Left),
        ("USER", Align::Left),
        ("MQTT", Align::Left),
        ("SUBSCRIPTIONS", Align::Right),
        ("QUEUED", Align::Right),
    ]);
    for client in clients {
        let session = client.session.as_ref();
        let (state, tone) = state_label(client);
        table.push_row(vec![
            Cell::new(&client.id),
            Cell::new(&client.node),
            Cell::with_tone(state, tone),
            Cell::optional(session.and_then(|info| info.address.as_deref())),
            Cell::optional(session.and_then(|info| info.user.as_deref())),
            Cell::optional(session.map(|info| &info.protocol)),
            Cell::optional(session.map(|info| info.subscriptions)),
            Cell::optional(session.map(|info| info.queued)),
        ]);
    }
    table
}

/// Returns the client's state and the colour in which to print it. The state is unknown if the
/// client's node did not report the session.
fn state_label(client: &ClientInfo) -> (&'static str, Tone) {
    match &client.session {
        Some(session) if session.connected => ("connected", Tone::Good),
        Some(_) => ("offline", Tone::Faint),
        None => ("unknown", Tone::Bad),
    }
}

/// Renders one `name value` line per field, then the client's topic filters. `one_line` replaces
/// control characters, so that a client cannot inject terminal escape sequences.
fn render_details(client: &ClientInfo) -> String {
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
    let format_line = |(name, value): (&str, String)| format!("{name:<15}{}\n", one_line(&value));
    lines.into_iter().map(format_line).collect()
}

/// Describes an MQTT session expiry interval, in which `u32::MAX` means never.
fn describe_expiry(expiry_s: u32) -> String {
    match expiry_s {
        0 => "on disconnect".to_owned(),
        u32::MAX => "never".to_owned(),
        seconds => format!("{seconds}s after disconnect"),
    }
}

fn route_table(routes: &[RouteInfo]) -> Table {
    let mut table = Table::new(&[("FILTER", Align::Left), ("NODES", Align::Left)]);
    for route in routes {
        table.push_row(vec![
            Cell::new(&route.filter),
            Cell::new(route.nodes.join(", ")),
        ]);
    }
    table
}

fn ban_table(bans: &[BanInfo]) -> Table {
    let mut table = Table::new(&[
        ("SUBJECT", Align::Left),
        ("UNTIL", Align::Left),
        ("REASON", Align::Left),
    ]);
    for ban in bans {
        table.push_row(vec![
            Cell::new(&ban.subject),
            Cell::optional(ban.until.as_deref()),
            Cell::new(&ban.reason),
        ]);
    }
    table
}
