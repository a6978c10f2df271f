//! `quorate config`: validates and shows the configuration, and generates examples and
//! password hashes. Only `config show --running` needs a running node.

use std::io::{BufRead, Read};

use quorate_admin::AdminClient;
use quorate_admin::api::Problem;
use quorate_conf::example;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use super::args::{ConfigCommand, ExampleKind};
use super::global::GlobalArgs;
use crate::config::load;
use crate::mqtt;
use crate::process::block_on;
use crate::terminal::{Failure, Output, escape_controls};

pub(super) fn run(
    command: &ConfigCommand,
    global: &GlobalArgs,
    output: &Output,
) -> Result<(), Failure> {
    let dir = global.dir.as_deref();
    match command {
        ConfigCommand::Check { sources } => {
            let loaded = load(sources.config.as_deref(), &sources.set, dir)?;
            output.configuration_warnings(&loaded.warnings);
            mqtt::check_files(&loaded.config)?;
            crate::access_file::check(&loaded.config)?;
            crate::start::load_admin_tls(&loaded.config)?;
            output.line("configuration ok")
        }
        ConfigCommand::Show {
            running: true,
            origin,
            node,
            ..
        } => {
            let client = global.client()?;
            block_on(show_running(&client, node.as_deref(), *origin, output))
        }
        ConfigCommand::Show {
            origin, sources, ..
        } => {
            let loaded = load(sources.config.as_deref(), &sources.set, dir)?;
            output.configuration_warnings(&loaded.warnings);
            output.text(&loaded.show(*origin))
        }
        ConfigCommand::HashPassword => {
            let hash = quorate_auth::password::hash(read_password(output)?.as_bytes());
            output.line(hash.map_err(Problem::usage)?.reveal())
        }
        ConfigCommand::Example { kind } => output.text(&example(to_config_kind(*kind))),
    }
}

/// Prints the configuration as TOML with dotted keys.
async fn show_running(
    client: &AdminClient,
    node: Option<&str>,
    with_origin: bool,
    output: &Output,
) -> Result<(), Failure> {
    let mut text = String::new();
    for entry in client.config(node).await?.entries {
        text.push_str(&format!("{} = {}", entry.key, entry.value));
        if with_origin {
            text.push_str(&format!("  # {}", entry.origin));
        }
        text.push('\n');
    }
    output.text(&escape_controls(text.as_bytes()))
}

/// Reads one line from stdin, with echo disabled if stdin is a terminal.
fn read_password(output: &Output) -> Result<String, Failure> {
    let mut input = std::io::stdin().lock();
    let original_termios = tcgetattr(&input).ok();
    if let Some(original_termios) = &original_termios {
        output.note("enter the password (input is hidden)");
        let mut no_echo = original_termios.clone();
        no_echo.local_modes.remove(LocalModes::ECHO);
        // Best effort: the password is read even if echo cannot be disabled.
        let _ = tcsetattr(&input, OptionalActions::Now, &no_echo);
    }
    let line = input.by_ref().lines().next();
    if let Some(original_termios) = &original_termios {
        let _ = tcsetattr(&input, OptionalActions::Now, original_termios);
    }
    match line {
        Some(Ok(password)) => Ok(password),
        Some(Err(error)) => Err(Failure::usage(
            format!("cannot read the password: {error}"),
            "provide it as one line of UTF-8 text on stdin",
        )),
        None => Err(Failure::usage(
            "no password given",
            "provide it as the first line of stdin",
        )),
    }
}

fn to_config_kind(kind: ExampleKind) -> quorate_conf::ExampleKind {
    match kind {
        ExampleKind::Core => quorate_conf::ExampleKind::Core,
        ExampleKind::Replicant => quorate_conf::ExampleKind::Replicant,
        ExampleKind::Single => quorate_conf::ExampleKind::Single,
    }
}
