//! `quorate route`: shows which nodes have subscribers for each topic filter.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::RouteInfo;

use super::page::PageArgs;
use crate::terminal::{Failure, Output, Table};

#[derive(Debug, Subcommand)]
pub(super) enum RouteCommand {
    /// List subscribed topic filters and the nodes that have subscribers
    List(PageArgs),
    /// List the filters that match a topic, and the nodes its messages go to
    Match {
        /// Topic name, such as plant/7/heat
        topic: String,
        #[command(flatten)]
        page: PageArgs,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: RouteCommand,
    output: &Output,
) -> Result<(), Failure> {
    let (page, args, if_empty) = match command {
        RouteCommand::List(args) => {
            let page = client.list_routes(&args.request()).await?;
            (page, args, "no routes")
        }
        RouteCommand::Match { topic, page: args } => {
            let page = client.match_routes(&topic, &args.request()).await?;
            (page, args, "no routes match this topic")
        }
    };
    output.list(args.json, &page, &table(&page.routes), if_empty)?;
    args.hint_next(page.total, page.next.as_deref(), output);
    Ok(())
}

fn table(routes: &[RouteInfo]) -> Table<'_, RouteInfo> {
    Table::new(routes)
        .left("FILTER", |route| &route.filter)
        .left("NODES", |route| route.nodes.join(", "))
}
