//! CLI commands that change the cluster: `node init`, `node join`, `node leave`, `cluster
//! force-leave` and `cluster rotate-ca`. A node joins through an existing core (Raft member).
//!
//! The commands call the admin API of a running node. A join or leave continues in the background
//! on that node, so `wait_for_operation` polls it and shows its progress.

use std::io::{self, Read};

use quorate_admin::AdminClient;
use quorate_admin::api::{JoinRequest, Secret};
use quorate_conf::CoreAddress;
use quorate_model::cluster::node_name::NodeName;

use super::args::JoinArgs;
use super::progress::wait_for_operation;
use super::status::name_and_id;
use super::text::one_line;
use super::{Failure, Output};

const JOIN_HINT: &str = "use `quorate node join --core NAME@HOST[:PORT]`, where NAME@HOST is a \
                         core listed by `quorate cluster status` on the cluster to join";

/// Limit on the input read from stdin. A real join token is a few hundred bytes at most.
const MAX_TOKEN_BYTES: u64 = 64 * 1024;

pub(super) async fn init(client: AdminClient, output: &Output) -> Result<(), Failure> {
    client.init().await?;
    let status = client.status().await?;
    output.line(&format!(
        "{} created cluster {}",
        one_line(&status.this_node.name),
        name_and_id(&status)
    ))
}

pub(super) async fn join(
    client: AdminClient,
    args: JoinArgs,
    output: &Output,
) -> Result<(), Failure> {
    let core = parse_core(args.core.as_deref())?;
    let request = JoinRequest {
        core: core.to_string(),
        token: args.token.map(resolve_token).transpose()?,
        // Whether to discard any data that this node stored as a single-node cluster.
        wipe: args.wipe,
    };
    client.join(&request).await?;
    wait_for_operation(&client, "join", output).await
}

pub(super) async fn leave(client: AdminClient, output: &Output) -> Result<(), Failure> {
    client.leave().await?;
    wait_for_operation(&client, "leave", output).await
}

pub(super) async fn force_leave(
    client: AdminClient,
    name: String,
    output: &Output,
) -> Result<(), Failure> {
    let name = NodeName::new(name).map_err(|error| {
        Failure::usage(
            error.to_string(),
            "run `quorate cluster status` to see the node names",
        )
    })?;
    client.force_leave(name.as_str()).await?;
    output.line(&format!("removed {} from the cluster", name.as_str()))
}

/// Starts replacing the cluster's certificate authority or, with `finish`, retires the old one.
pub(super) async fn rotate_ca(
    client: AdminClient,
    finish: bool,
    output: &Output,
) -> Result<(), Failure> {
    if finish {
        client.finish_ca_rotation().await?;
        return output.line("CA rotation finished: only the new CA is trusted");
    }
    client.rotate_ca().await?;
    output
        .line("CA rotation started: both CAs are trusted while nodes renew their certificates")?;
    output.hint("once all nodes have renewed, run: quorate cluster rotate-ca --finish");
    Ok(())
}

fn parse_core(arg: Option<&str>) -> Result<CoreAddress, Failure> {
    let arg = arg.ok_or_else(|| Failure::usage("missing --core: the core to join", JOIN_HINT))?;
    arg.parse()
        .map_err(|error| Failure::usage(format!("--core {arg}: {error}"), JOIN_HINT))
}

/// Returns the join token, the credential that admits this node to the cluster. `arg` is the value
/// of `--token`: either the token itself, or `-` to read it from stdin.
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
