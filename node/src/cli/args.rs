//! The clap definition of the `quorate` command line. Doc comments on commands and arguments are
//! the `--help` text.
//!
//! Nodes are cores (Raft members that store the cluster state), replicants (which replicate that
//! state and serve MQTT clients), or both.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use quorate_admin::api::TokenRole;

use super::client_args::{BanCommand, ClientCommand, RouteCommand, SessionCommand};
use super::palette::ColorChoice;
use super::ttl::Ttl;

const DEFAULT_DATA_DIR: &str = "quorate-data";
/// The cluster's limit on the number of cores.
const MAX_DEV_CORES: i64 = quorate_model::limits::MAX_CORES as i64;
/// Limit for `quorate dev`, which runs all nodes on one machine.
const MAX_DEV_REPLICANTS: i64 = 100;
const DATA_DIR_ENV_VAR: &str = "QUORATE_NODE__DATA_DIR";
/// The text of `--version`. The suffix marks builds in which tests can enable crash points.
const VERSION: &str = if cfg!(debug_assertions) {
    concat!(env!("CARGO_PKG_VERSION"), " (debug build)")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Quorate, an MQTT broker cluster.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = VERSION, disable_help_subcommand = true)]
#[command(arg_required_else_help = true, subcommand_required = true)]
pub(super) struct Cli {
    #[command(flatten)]
    pub(super) global: GlobalArgs,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(super) struct GlobalArgs {
    /// Admin API URL of the node to manage, instead of the local admin socket
    #[arg(long, global = true, value_name = "URL")]
    #[arg(env = "QUORATE_ADMIN", hide_env_values = true)]
    pub(super) admin: Option<String>,

    /// Data directory of the node [env: QUORATE_NODE__DATA_DIR] [default: quorate-data]
    // The variable is not read through clap's `env`: `dev` has a `--dir` too, and must not pick up
    // a node's data directory from the environment.
    #[arg(long, global = true, value_name = "PATH")]
    pub(super) dir: Option<PathBuf>,

    /// When to use colour; `auto` respects NO_COLOR
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    pub(super) color: ColorChoice,
}

impl GlobalArgs {
    pub(super) fn data_dir(&self) -> PathBuf {
        let from_environment = || std::env::var_os(DATA_DIR_ENV_VAR).map(PathBuf::from);
        let configured = self.dir.clone().or_else(from_environment);
        configured.unwrap_or_else(|| PathBuf::from(DEFAULT_DATA_DIR))
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a local development cluster until Ctrl-C
    Dev(DevArgs),
    /// Start a node, check its health, or make it create, join or leave a cluster
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeCommand),
    /// Inspect the cluster and manage its membership
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),
    /// Create, list and revoke join tokens
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),
    /// List, inspect and disconnect MQTT clients
    #[command(subcommand, arg_required_else_help = true)]
    Client(ClientCommand),
    /// List, inspect and delete persistent sessions
    #[command(subcommand, arg_required_else_help = true)]
    Session(SessionCommand),
    /// Show subscribed topic filters and the nodes they route to
    #[command(subcommand, arg_required_else_help = true)]
    Route(RouteCommand),
    /// Ban client IDs, users and IP addresses
    #[command(subcommand, arg_required_else_help = true)]
    Ban(BanCommand),
    /// Validate, show and generate configuration
    #[command(subcommand, arg_required_else_help = true)]
    Config(ConfigCommand),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    // A `--dir` from an earlier run records that run's nodes, whose counts become the defaults.
    /// Number of cores [default: as stored in --dir, or 3]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=MAX_DEV_CORES))]
    pub(crate) cores: Option<u16>,
    /// Number of replicants [default: as stored in --dir, or 2]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=MAX_DEV_REPLICANTS))]
    pub(crate) replicants: Option<u16>,
    /// Keep the cluster's data here instead of in a temporary directory
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// MQTT port of the first replicant; the others use the following ports
    #[arg(long, default_value_t = 1883)]
    pub(crate) port: u16,
    /// Override a configuration key on all nodes; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum NodeCommand {
    /// Run a node in the foreground, logging to stderr
    Start(StartArgs),
    /// Create a new cluster with this node as its only member
    Init,
    /// Join this core to another core's cluster
    // Replicants need no such command: they join at start-up, with the credentials in their
    // configuration.
    Join(JoinArgs),
    /// Remove this node from its cluster
    Leave,
    /// Show the health checks; exits with an error if the node is not ready
    Health {
        /// Only check that the process responds
        #[arg(long)]
        live: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Configuration file
    #[arg(short, long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Override a configuration key; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Stop when stdin is closed, for example because the parent process died
    #[arg(long, hide = true)]
    pub(crate) until_stdin_closes: bool,
    /// The global `--dir`, if given.
    // Copied from `GlobalArgs` after parsing, when the command is dispatched.
    #[arg(skip)]
    pub(crate) dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(override_usage = "quorate node join --core <NAME@HOST[:PORT]> [OPTIONS]")]
pub(super) struct JoinArgs {
    /// A core of the cluster to join
    // Required, but checked by the command, which gives a better hint than clap.
    #[arg(long, value_name = "NAME@HOST[:PORT]")]
    pub(super) core: Option<String>,
    /// Join token from `quorate token create`; `-` reads it from stdin
    #[arg(long, env = "QUORATE_TOKEN", hide_env_values = true)]
    pub(super) token: Option<String>,
    /// Discard any data that this node stored as a single-node cluster
    #[arg(long)]
    pub(super) wipe: bool,
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the nodes, leader and quorum
    Status(StatusArgs),
    /// Remove a node that is down; it cannot rejoin with its old data
    ForceLeave {
        /// Node name (NAME@HOST), as shown by `quorate cluster status`
        name: String,
    },
    /// Show recent membership changes and which node requested them
    History(HistoryArgs),
    /// Inspect, enable or disable this node's discovery of cores
    #[command(subcommand, arg_required_else_help = true)]
    Discovery(DiscoveryCommand),
    /// Rotate the cluster's CA: run once to add a new CA, then again with --finish
    RotateCa {
        /// Finish the rotation: stop trusting the old CA
        #[arg(long)]
        finish: bool,
    },
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(super) enum DiscoveryCommand {
    /// Show the discovered addresses and any errors
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Enable discovery, even if this node has left its cluster
    Enable,
    /// Disable discovery; this does not remove the node from its cluster
    Disable,
}

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct StatusArgs {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Refresh every second until Ctrl-C
    #[arg(long)]
    pub(super) watch: bool,
}

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct HistoryArgs {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Number of most recent events to show
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) limit: u32,
}

#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create a join token; its secret is shown only once
    Create {
        /// Role of the node that will use the token
        #[arg(long)]
        role: Role,
        /// Lifetime of the token, such as 30m, 24h or 7d
        #[arg(long, default_value = "24h", allow_hyphen_values = true)]
        ttl: Ttl,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List join tokens, without their secrets
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Revoke a join token
    Revoke {
        /// Token ID, as shown by `quorate token list`
        id: String,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Role {
    Core,
    Replicant,
}

impl From<Role> for TokenRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Core => Self::Core,
            Role::Replicant => Self::Replicant,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Validate the configuration without starting a node
    Check {
        #[command(flatten)]
        sources: SourceArgs,
    },
    /// Show the effective configuration, without secrets
    Show {
        /// Show where each value came from
        #[arg(long)]
        origin: bool,
        #[command(flatten)]
        sources: SourceArgs,
    },
    /// Print an entry for the auth.scram_users file; reads the password from stdin
    User {
        /// MQTT user name
        name: String,
        /// SCRAM iteration count; must be the same for all users in the file
        #[arg(long, value_name = "N", default_value_t = 4096)]
        iterations: u32,
    },
    /// Print a commented example configuration
    Example {
        /// Kind of node to configure
        #[arg(default_value = "single")]
        kind: ExampleKind,
    },
}

/// Configuration sources other than the environment.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Configuration file
    #[arg(short, long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Override a configuration key; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(super) set: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ExampleKind {
    /// A core, which stores the cluster state
    Core,
    /// A replicant, which serves MQTT clients
    Replicant,
    /// A single node with both roles
    Single,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_options_are_accepted_in_any_position() {
        for line in [
            "quorate --dir /d cluster status",
            "quorate cluster --dir /d status",
            "quorate cluster status --dir /d",
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.global.data_dir(), PathBuf::from("/d"), "{line}");
        }
    }

    #[test]
    fn dev_parses_its_own_dir_option() {
        let cli = Cli::try_parse_from(["quorate", "dev", "--dir", "/d"]).unwrap();
        let Command::Dev(args) = cli.command else {
            panic!("{:?}", cli.command);
        };
        assert_eq!(args.dir, Some(PathBuf::from("/d")));
        assert_eq!((args.cores, args.replicants, args.port), (None, None, 1883));
    }
}
