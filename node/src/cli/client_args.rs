//! The clap definitions of `quorate client`, `session`, `route` and `ban`. Doc comments on commands
//! and arguments are the `--help` text.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quorate_admin::PageRequest;

use super::ttl::Ttl;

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

#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// List persistent sessions
    List {
        /// Sort by lag, sessions with a backlog first; these lose messages first (one page only)
        #[arg(long, alias = "neediest", conflicts_with = "from")]
        by_backlog: bool,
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
    /// Delete a session and its backlog, and disconnect its client
    Drop {
        /// MQTT client ID
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: String,
    },
}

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

#[derive(Debug, Subcommand)]
pub(super) enum BanCommand {
    /// List active bans
    List(PageArgs),
    /// Add a cluster-wide ban and disconnect the matching clients
    Add {
        /// What to ban: client:ID, user:NAME (an authenticated user) or address:IP
        subject: String,
        /// Duration of the ban, such as 30m, 24h or 7d; at most 366d [default: until removed]
        #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
        ttl: Option<Ttl>,
        /// Reason, shown by `quorate ban list`
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Remove a ban
    Remove {
        /// Banned subject, as shown by `quorate ban list`
        subject: String,
    },
}

/// Options shared by the paginated list commands.
#[derive(Debug, Args)]
pub(super) struct PageArgs {
    /// Start the list at this entry
    #[arg(long, value_name = "NAME")]
    pub(super) from: Option<String>,
    /// Maximum number of entries to show
    #[arg(long, value_name = "N", default_value_t = PageRequest::DEFAULT_LIMIT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(PageRequest::MAX_LIMIT)))]
    pub(super) limit: u32,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl PageArgs {
    pub(super) fn page_request(&self) -> PageRequest {
        PageRequest {
            from: self.from.clone(),
            limit: self.limit,
        }
    }
}
