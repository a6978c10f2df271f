//! `quorate node`: starts, checks or drains a node, or makes it create, join or leave a cluster.

use std::io::{self, Read};

use clap::{Args, Subcommand};
use quorate_admin::AdminClient;
use quorate_admin::api::{JoinRequest, Secret};
use quorate_conf::CoreAddress;

use super::drain::{self, DrainArgs};
use super::global::GlobalArgs;
use super::health::{self, HealthArgs};
use super::progress::wait_for_operation;
use super::prompt::Consent;
use super::status::name_and_id;
use crate::process::block_on;
use crate::start::{self, StartArgs};
use crate::terminal::{Failure, Output, one_line};

const JOIN_HINT: &str = "use `quorate node join --core NAME@HOST[:PORT]`, where NAME@HOST is a \
                         core listed by `quorate cluster status` on the cluster to join";

/// Limit on the input read from stdin. A real join token is a few hundred bytes at most.
const MAX_TOKEN_BYTES: u64 = 64 * 1024;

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
    /// Make a node unready, then move its clients to other nodes
    Drain(DrainArgs),
    /// Let a drained node accept clients again
    Undrain {
        /// Node to put back into service [default: the responding node]
        #[arg(long, value_name = "NAME@HOST")]
        node: Option<String>,
    },
    /// Show the health checks; exits with an error if the node is not ready
    Health(HealthArgs),
}

#[derive(Debug, Args)]
#[command(override_usage = "quorate node join --core <NAME@HOST[:PORT]> [OPTIONS]")]
pub(super) struct JoinArgs {
    /// A core of the cluster to join
    // Required, but checked by the command, which gives a better hint than clap.
    #[arg(long, value_name = "NAME@HOST[:PORT]")]
    core: Option<String>,
    /// Join token from `quorate token create`; `-` reads it from stdin
    #[arg(long, env = "QUORATE_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Discard any data that this node stored as a single-node cluster
    #[arg(long)]
    wipe: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) fn run(
    global: GlobalArgs,
    command: NodeCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        NodeCommand::Start(args) => start::run(&args, global.dir.as_deref(), output),
        NodeCommand::Init => block_on(init(global.client()?, output)),
        NodeCommand::Join(args) => block_on(join(global.client()?, args, output)),
        NodeCommand::Leave => block_on(leave(global.client()?, output)),
        NodeCommand::Drain(args) => block_on(drain::drain(&global, args, output)),
        NodeCommand::Undrain { node } => block_on(drain::undrain(global.client()?, node, output)),
        NodeCommand::Health(args) => block_on(health::run(&global, &args, output)),
    }
}

async fn init(client: AdminClient, output: &Output) -> Result<(), Failure> {
    client.init().await?;
    let status = client.status().await?;
    output.line(&format!(
        "{} created cluster {}",
        one_line(&status.this_node.name),
        name_and_id(&status)
    ))
}

async fn join(client: AdminClient, args: JoinArgs, output: &Output) -> Result<(), Failure> {
    let core = parse_core(args.core.as_deref())?;
    let request = JoinRequest {
        core: core.to_string(),
        token: args.token.map(resolve_token).transpose()?,
        wipe: args.wipe,
    };
    let send = async |client: &AdminClient| client.join(&request).await;
    args.consent.request(&client, output, send).await?;
    wait_for_operation(&client, "join", output).await
}

async fn leave(client: AdminClient, output: &Output) -> Result<(), Failure> {
    client.leave().await?;
    wait_for_operation(&client, "leave", output).await
}

fn parse_core(arg: Option<&str>) -> Result<CoreAddress, Failure> {
    let arg = arg.ok_or_else(|| Failure::usage("missing --core: the core to join", JOIN_HINT))?;
    arg.parse()
        .map_err(|error| Failure::usage(format!("--core {arg}: {error}"), JOIN_HINT))
}

/// `arg` is either the token itself, or `-` to read it from stdin.
fn resolve_token(arg: String) -> Result<Secret, Failure> {
    let token = if arg == "-" { read_token()? } else { arg };
    let token = token.trim();
    if token.is_empty() {
        let hint = "create one on a core of the cluster: quorate token create --role core";
        return Err(Failure::usage("the token is empty", hint));
    }
    Ok(Secret::new(token))
}

fn read_token() -> Result<String, Failure> {
    let mut token = String::new();
    let result = io::stdin().take(MAX_TOKEN_BYTES).read_to_string(&mut token);
    result
        .map_err(|error| Failure::internal(format!("cannot read the token from stdin: {error}")))?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use quorate_admin::api::{Code, Problem};

    use super::*;

    fn unwrap_problem(failure: Failure) -> Problem {
        match failure {
            Failure::Problem(problem) => problem,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn missing_or_invalid_core_is_a_usage_error() {
        for arg in [None, Some("10.0.0.1"), Some("core1@host:x")] {
            let problem = unwrap_problem(parse_core(arg).unwrap_err());
            assert_eq!(problem.code, Code::Usage);
            assert!(problem.hint.unwrap().contains("--core NAME@HOST[:PORT]"));
        }
        assert_eq!(parse_core(Some("a@h:1")).unwrap().to_string(), "a@h:1");
    }

    #[test]
    fn token_is_trimmed_and_must_not_be_empty() {
        assert_eq!(
            resolve_token("abc\n".to_owned()).unwrap(),
            Secret::new("abc")
        );
        assert_eq!(
            unwrap_problem(resolve_token(" ".to_owned()).unwrap_err()).code,
            Code::Usage
        );
    }
}
