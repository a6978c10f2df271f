//! What can be typed about clients.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quorate_admin::PageRequest;

use super::ttl::Ttl;

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// Show the clients of all nodes
    List(PageArgs),
    /// Show one client, with its subscriptions
    Show {
        /// The client id
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// Print JSON, for programs
        #[arg(long)]
        json: bool,
    },
    /// End a client's connection and its session, on whatever node it is
    Kick {
        /// The client id
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// Show the sessions that the cluster keeps
    List {
        /// Those first that have messages waiting and are furthest behind: they lose some next
        #[arg(long, conflicts_with = "from")]
        neediest: bool,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show one session, with its subscriptions
    Show {
        /// The id of its client
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
        /// Print JSON, for programs
        #[arg(long)]
        json: bool,
    },
    /// End a session, with what waits for its client, and the connection if there is one
    Drop {
        /// The id of its client
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum RouteCommand {
    /// Show the topic filters that clients have subscribed to, and on which nodes
    List(PageArgs),
    /// Show the filters that match a topic, and so where its messages go
    Match {
        /// A topic name, like plant/7/heat
        topic: String,
        #[command(flatten)]
        page: PageArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum BanCommand {
    /// Show who may not connect
    List(PageArgs),
    /// Ban somebody on all nodes, and end the connections that are there
    Add {
        /// client:ID, user:NAME (of who has shown that he is it) or address:IP
        who: String,
        /// How long, like 30m, 24h or 7d [default: until it is lifted]
        #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
        ttl: Option<Ttl>,
        /// What `quorate ban list` is to say about it
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Lift a ban
    Remove {
        /// As `quorate ban list` shows it
        who: String,
    },
}

/// A list may be very long.
#[derive(Debug, Args)]
pub(super) struct PageArgs {
    /// Begin here, and not with the first
    #[arg(long, value_name = "NAME")]
    pub(super) from: Option<String>,
    /// How many to show
    #[arg(long, value_name = "N", default_value_t = PageRequest::DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(PageRequest::MAX)))]
    pub(super) limit: u32,
    /// Print JSON, for programs
    #[arg(long)]
    pub(super) json: bool,
}

impl PageArgs {
    pub(super) fn span(&self) -> PageRequest {
        PageRequest {
            from: self.from.clone(),
            limit: self.limit,
        }
    }
}
