//! The `quorate` command line: parses the arguments, runs the command and reports the result.
//!
//! - `args`, `client_args`, `ttl`: the clap definitions. `usage` rewords clap's errors.
//! - `client`, `config`, `discovery`, `health`, `history`, `membership`, `session`, `status`,
//!   `token`: the commands, most of which call a running node's admin API.
//! - `output`, `palette`, `table`, `text`: printing. `progress`, `watch`, `interrupt`: live output.
//! - `failure`: errors and exit codes.

mod args;
mod client;
mod client_args;
mod config;
mod discovery;
mod failure;
mod health;
mod history;
mod interrupt;
mod membership;
mod output;
mod palette;
mod progress;
mod session;
mod status;
mod table;
mod text;
mod token;
mod ttl;
mod usage;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem};

use self::args::{Cli, ClusterCommand, Command, GlobalArgs, NodeCommand};
pub(crate) use self::args::{DevArgs, StartArgs};
pub(crate) use self::failure::Failure;
pub(crate) use self::output::Output;
use self::palette::ColorChoice;
pub(crate) use self::table::{Align, Cell, Table};

/// File name of the admin socket in a data directory.
pub(crate) const ADMIN_SOCKET_FILE: &str = "admin.sock";

/// Runs the command given by `arguments`, which start with the program name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let (output, result) = match Cli::try_parse_from(&arguments) {
        Ok(cli) => {
            let output = Output::new(cli.global.color);
            let result = execute(cli, &output);
            (output, result)
        }
        Err(error) => {
            let output = Output::new(ColorChoice::Auto);
            let args = arguments.iter().skip(1).map(|arg| arg.to_string_lossy());
            let args: Vec<String> = args.map(Into::into).collect();
            let result = usage::handle_parse_error(&error, &args, &output);
            (output, result)
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(&output),
    }
}

fn execute(cli: Cli, output: &Output) -> Result<(), Failure> {
    let global = cli.global;
    match cli.command {
        Command::Dev(args) => crate::dev::run(&args, output),
        Command::Node(NodeCommand::Start(mut args)) => {
            args.dir = global.dir;
            crate::start::run(&args, output)
        }
        Command::Config(command) => config::run(&command, global.dir.as_deref(), output),
        Command::Completions { shell } => usage::write_completions(shell, output),
        Command::Node(NodeCommand::Init) => {
            with_client(&global, |client| membership::init(client, output))
        }
        Command::Node(NodeCommand::Join(args)) => {
            with_client(&global, |client| membership::join(client, args, output))
        }
        Command::Node(NodeCommand::Leave) => {
            with_client(&global, |client| membership::leave(client, output))
        }
        Command::Node(NodeCommand::Health { live }) => {
            with_client(&global, |client| health::run(client, live, output))
        }
        Command::Cluster(command) => run_cluster(&global, command, output),
        Command::Token(command) => {
            with_client(&global, |client| token::run(client, command, output))
        }
        Command::Client(command) => {
            with_client(&global, |admin| client::run(admin, command, output))
        }
        Command::Session(command) => {
            with_client(&global, |admin| session::run(admin, command, output))
        }
        Command::Route(command) => {
            with_client(&global, |admin| client::run_route(admin, command, output))
        }
        Command::Ban(command) => {
            with_client(&global, |admin| client::run_ban(admin, command, output))
        }
    }
}

fn run_cluster(
    global: &GlobalArgs,
    command: ClusterCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(args) => {
            with_client(global, |client| status::run(client, args, output))
        }
        ClusterCommand::History(args) => {
            with_client(global, |client| history::run(client, args, output))
        }
        ClusterCommand::ForceLeave { name } => with_client(global, |client| {
            membership::force_leave(client, name, output)
        }),
        ClusterCommand::Discovery(command) => {
            with_client(global, |client| discovery::run(client, command, output))
        }
        ClusterCommand::RotateCa { finish } => with_client(global, |client| {
            membership::rotate_ca(client, finish, output)
        }),
    }
}

/// Runs `action` with an admin API client, which connects to the `--admin` URL if one is given, and
/// otherwise to the Unix socket in the node's data directory (`--dir`).
fn with_client<F>(global: &GlobalArgs, action: impl FnOnce(AdminClient) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    let client = match &global.admin {
        Some(url) => {
            AdminClient::http(url).map_err(|error| Problem::new(Code::Usage, error.to_string()))?
        }
        None => AdminClient::unix(global.data_dir().join(ADMIN_SOCKET_FILE)),
    };
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("cannot start the async runtime: {error}")))?
        .block_on(action(client))
}
