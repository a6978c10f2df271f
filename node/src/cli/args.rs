//! The top level of the `quorate` command line. Doc comments on commands and arguments, here and in
//! each command's module, are the `--help` text.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

use super::acl::AclCommand;
use super::api_keys::ApiKeyCommand;
use super::audit::AuditCommand;
use super::backup::BackupCommand;
use super::bans::BanCommand;
use super::clients::ClientCommand;
use super::cluster::ClusterCommand;
use super::config_import::ConfigImportArgs;
use super::global::GlobalArgs;
use super::node::NodeCommand;
use super::objects::apply::ApplyArgs;
use super::objects::delayed::DelayedCommand;
use super::objects::queues::QueueCommand;
use super::objects::schemas::SchemaCommand;
use super::objects::sinks::SinkCommand;
use super::objects::sources::SourceCommand;
use super::objects::streams::StreamCommand;
use super::operators::OperatorCommand;
use super::prompt::Consent;
use super::pub_sub::publish::PubArgs;
use super::pub_sub::subscribe::SubArgs;
use super::retained::RetainedCommand;
use super::routes::RouteCommand;
use super::search::SearchArgs;
use super::sessions::SessionCommand;
use super::setup::SetupCommand;
use super::tenants::TenantCommand;
use super::tokens::TokenCommand;
use super::trace::TraceArgs;
use super::users::UserCommand;
use crate::dev::DevArgs;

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

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a local development cluster until Ctrl-C
    Dev(DevArgs),
    /// Set up a secured cluster on hosts that have the package installed
    #[command(subcommand, arg_required_else_help = true)]
    Setup(SetupCommand),
    /// Start, check or drain a node, or make it create, join or leave a cluster
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeCommand),
    /// Inspect the cluster and manage its membership
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),
    /// Create, list and revoke join tokens
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),
    /// Create, list and revoke keys for the admin API
    #[command(subcommand, arg_required_else_help = true)]
    ApiKey(ApiKeyCommand),
    /// Manage the accounts that can log in to the admin API
    #[command(subcommand, arg_required_else_help = true)]
    Operator(OperatorCommand),
    /// Manage tenants, each of which is like a broker of its own
    #[command(subcommand, arg_required_else_help = true)]
    Tenant(TenantCommand),
    /// Show the changes made through the admin API
    #[command(subcommand, arg_required_else_help = true)]
    Audit(AuditCommand),
    /// Find a client, retained topic, user, stream, queue, sink or source by name
    Search(SearchArgs),
    /// List, inspect and disconnect MQTT clients
    #[command(subcommand, arg_required_else_help = true)]
    Client(ClientCommand),
    /// List, inspect and delete persistent sessions
    #[command(subcommand, arg_required_else_help = true)]
    Session(SessionCommand),
    /// Show subscribed topic filters, shared groups and subscribers
    #[command(subcommand, arg_required_else_help = true)]
    Route(RouteCommand),
    /// List, show and delete retained messages
    #[command(subcommand, arg_required_else_help = true)]
    Retained(RetainedCommand),
    /// Manage and read streams, which keep messages for replay
    #[command(subcommand, arg_required_else_help = true)]
    Stream(StreamCommand),
    /// Manage work queues and their dead letters
    #[command(subcommand, arg_required_else_help = true)]
    Queue(QueueCommand),
    /// Deliver messages to webhooks, PostgreSQL, Kafka and other MQTT brokers
    #[command(subcommand, arg_required_else_help = true)]
    Sink(SinkCommand),
    /// Fetch messages from Kafka and other MQTT brokers
    #[command(subcommand, arg_required_else_help = true)]
    Source(SourceCommand),
    /// Manage the Protobuf schemas with which rules decode payloads
    #[command(subcommand, arg_required_else_help = true)]
    Schema(SchemaCommand),
    /// List, cancel and release the messages published to $delayed/SECONDS/TOPIC
    #[command(subcommand, arg_required_else_help = true)]
    Delayed(DelayedCommand),
    /// Create and update the streams, queues, sinks and sources that a file declares
    Apply(ApplyArgs),
    /// Print the streams, queues, sinks and sources as a file for `quorate apply`
    Export,
    /// Follow the packets, ACL decisions and drops of a client or topic on all nodes
    Trace(TraceArgs),
    /// Publish a message over MQTT
    Pub(PubArgs),
    /// Subscribe over MQTT and print the messages
    Sub(SubArgs),
    /// Add, import, list, revoke and remove MQTT users
    #[command(subcommand, arg_required_else_help = true)]
    User(UserCommand),
    /// Manage and check the rules that say which topics clients may use
    #[command(subcommand, arg_required_else_help = true)]
    Acl(AclCommand),
    /// Ban client IDs, users, IP addresses and address ranges
    #[command(subcommand, arg_required_else_help = true)]
    Ban(BanCommand),
    /// Back up the cluster, and verify and restore backups
    #[command(subcommand, arg_required_else_help = true)]
    Backup(BackupCommand),
    /// Validate, show, change and generate configuration
    #[command(subcommand, arg_required_else_help = true)]
    Config(ConfigCommand),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write a manual page for each command
    #[command(hide = true)]
    ManPages {
        /// Directory to write to
        out: PathBuf,
    },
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
        /// Fail unless a node is running; by default, its values are shown if it is
        #[arg(long, conflicts_with_all = ["config", "set"])]
        running: bool,
        /// With --running, the node to show [default: the responding node]
        #[arg(long, value_name = "NAME@HOST", requires = "running")]
        node: Option<String>,
        #[command(flatten)]
        sources: SourceArgs,
    },
    /// Set keys for all nodes of the cluster, without a restart
    #[command(override_usage = "quorate config set [OPTIONS] <KEY> <VALUE> [<KEY> <VALUE>]...")]
    Set {
        /// Keys, such as mqtt.max_inflight, each followed by its value
        #[arg(required = true, value_name = "KEY VALUE")]
        pairs: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Remove a cluster-wide value, so that each node uses its own again
    Unset {
        /// Key to remove, or a section such as listeners.tcp.NAME
        key: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Make a node read its configuration file, certificates and keys again, as SIGHUP does
    Reload {
        #[command(flatten)]
        consent: Consent,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a password_hash for the access file (auth.file); reads the password from stdin
    HashPassword,
    /// Print the equivalent of a mosquitto.conf, and list what cannot be converted
    Import(ConfigImportArgs),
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
            let dir = cli.global.data_dir(|| true).unwrap();
            assert_eq!(dir, PathBuf::from("/d"), "{line}");
        }
    }

    #[test]
    fn tenant_is_accepted_in_any_position() {
        for line in [
            "quorate --tenant acme user list",
            "quorate api-key create --role admin --tenant acme",
            "quorate sub --tenant acme a/b",
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.global.tenant().as_deref(), Some("acme"), "{line}");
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
