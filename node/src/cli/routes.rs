//! `quorate route`: shows the subscribed topic filters, with their nodes and subscribers.

use clap::Subcommand;
use quorate_admin::api::{GroupInfo, RoutePage, SubscriberInfo, SubscriberQuery};
use quorate_admin::{AdminClient, PageRequest};

use super::clients::subscription_options;
use super::page::{PageArgs, limit_parser, warn_unreachable};
use crate::terminal::{Cell, Failure, Output, Table, Tone, display_name};

#[derive(Debug, Subcommand)]
pub(super) enum RouteCommand {
    /// List subscribed topic filters and the nodes that have subscribers
    List {
        /// Only the filters that contain this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List the filters that match a topic, and the nodes its messages go to
    Match {
        /// Topic name, such as plant/7/heat
        topic: String,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List shared subscription groups
    Groups {
        /// Only the groups whose filter contains this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List the clients that would receive a topic, or that subscribe to a filter
    Subscribers {
        /// Topic name, such as plant/7/heat
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        topic: Option<String>,
        /// List the subscribers of exactly this topic filter, which may be shared
        #[arg(long)]
        filter: Option<String>,
        /// Maximum number of entries to show
        #[arg(long, value_name = "N", default_value_t = PageRequest::DEFAULT_LIMIT)]
        #[arg(value_parser = limit_parser())]
        limit: u32,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: RouteCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        RouteCommand::List { search, page: args } => {
            let request = args.request();
            let page = client.find_routes(search.as_deref(), &request).await?;
            print_routes(&page, &args, "no routes", output)
        }
        RouteCommand::Match { topic, page: args } => {
            let page = client.match_routes(&topic, &args.request()).await?;
            print_routes(&page, &args, "no routes match this topic", output)
        }
        RouteCommand::Groups { search, page: args } => {
            let request = args.request();
            let page = client.list_groups(search.as_deref(), &request).await?;
            let if_empty = "no shared subscription groups";
            output.list(args.json, &page, &group_table(&page.groups), if_empty)?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        RouteCommand::Subscribers {
            topic,
            filter,
            limit,
            json,
        } => {
            let query = SubscriberQuery {
                topic,
                filter,
                limit: Some(limit),
            };
            let list = client.list_subscribers(&query).await?;
            let table = subscriber_table(&list.subscribers);
            output.list(json, &list, &table, "no subscribers")?;
            let shown = list.subscribers.len() as u64;
            let total = list.total;
            if !json && shown < total {
                output.note(&format!("showing {shown} of {total} subscriptions"));
            }
            warn_unreachable(&list.unreachable, output);
            Ok(())
        }
    }
}

fn print_routes(
    page: &RoutePage,
    args: &PageArgs,
    if_empty: &str,
    output: &Output,
) -> Result<(), Failure> {
    let table = Table::new(page.routes.as_slice())
        .left("FILTER", |route| display_name(&route.filter))
        .left("NODES", |route| route.nodes.join(", "));
    output.list(args.json, page, &table, if_empty)?;
    args.hint_next(page.total, page.next.as_deref(), output);
    Ok(())
}

fn group_table(groups: &[GroupInfo]) -> Table<'_, GroupInfo> {
    Table::new(groups)
        .left("GROUP", |group| display_name(&group.filter))
        .right("MEMBERS", |group| group.members)
        .left("STORED", |group| if group.stored { "yes" } else { "no" })
        .left("NODES", |group| group.nodes.join(", "))
}

fn subscriber_table(subscribers: &[SubscriberInfo]) -> Table<'_, SubscriberInfo> {
    Table::new(subscribers)
        .left("CLIENT", |entry| display_name(&entry.client))
        .left("NODE", |entry| Cell::optional(entry.node.as_deref()))
        .left("STATE", |entry| {
            if entry.connected {
                Cell::new("connected", Tone::Good)
            } else {
                Cell::new("offline", Tone::Faint)
            }
        })
        .left("FILTER", |entry| display_name(&entry.subscription.filter))
        .left("OPTIONS", |entry| subscription_options(&entry.subscription))
}
