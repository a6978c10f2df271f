//! `quorate config`: validates, shows and changes the configuration, and generates examples and
//! password hashes.

use std::io::{BufRead, Read};

use quorate_admin::AdminClient;
use quorate_admin::api::{ClusterConfig, ConfigApplied, NodeConfig, Problem};
use quorate_conf::{LoadedConfig, REDACTED, example, is_sealed, masked};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use super::args::{ConfigCommand, ExampleKind};
use super::config_import;
use super::global::GlobalArgs;
use super::prompt::Consent;
use crate::access_file::{self, AccessFile};
use crate::config::{changed_credentials, credential_overrides, load};
use crate::declarations_file::DeclarationsFile;
use crate::mqtt;
use crate::process::block_on;
use crate::terminal::{Failure, Output, escape_controls, one_line};
use crate::watched_file;

pub(super) fn run(
    command: &ConfigCommand,
    global: &GlobalArgs,
    output: &Output,
) -> Result<(), Failure> {
    let dir = global.dir.as_deref();
    match command {
        ConfigCommand::Check { sources } => {
            let file = sources.config.as_deref();
            let mut overrides = file.map_or_else(Vec::new, |file| credential_overrides(file, None));
            overrides.extend_from_slice(&sources.set);
            let loaded = load(file, &overrides, dir)?;
            check_start(&loaded, output)?;
            access_file::check_strictly(&loaded.config)?;
            watched_file::check_strictly::<DeclarationsFile>(&loaded.config)?;
            output.line("configuration ok")
        }
        ConfigCommand::Show {
            origin,
            running,
            node,
            sources,
        } => {
            let client = global.client()?;
            let has_sources = sources.config.is_some() || !sources.set.is_empty();
            block_on(async {
                if !has_sources {
                    match client.config(node.as_deref()).await {
                        Ok(config) => return show_running(config, *origin, output),
                        Err(error) if *running || global.is_remote() => return Err(error.into()),
                        Err(_) => {}
                    }
                }
                let loaded = load(sources.config.as_deref(), &sources.set, dir)?;
                output.configuration_warnings(&loaded.warnings);
                let client = global.client_in(&loaded.config.node.data_dir)?;
                output.text(&with_cluster_values(loaded, &client).await.show(*origin))
            })
        }
        ConfigCommand::Set { pairs, consent } => {
            block_on(set(&global.client()?, pairs, *consent, output))
        }
        ConfigCommand::Unset { key, consent } => block_on(async {
            let send = async |client: &AdminClient| client.unset_config(key).await;
            report(
                &consent
                    .request_disruptive(&global.client()?, output, send)
                    .await?,
                output,
            );
            output.line(&format!(
                "{} is no longer set for the cluster",
                one_line(key)
            ))
        }),
        ConfigCommand::Reload { consent, json } => {
            if global.selects_service() {
                for file in changed_credentials() {
                    output.warning(&format!(
                        "{} has changed, but the node uses the old content until `systemctl \
                         restart quorate`",
                        file.display()
                    ));
                }
            }
            block_on(reload(&global.client()?, *consent, *json, output))
        }
        ConfigCommand::HashPassword => {
            let hash = quorate_auth::password::hash(read_password(output)?.as_bytes());
            output.line(hash.map_err(Problem::usage)?.reveal())
        }
        ConfigCommand::Import(args) => config_import::run(args, output),
        ConfigCommand::Example { kind } => output.text(&example(to_config_kind(*kind))),
    }
}

/// Prints the warnings, and checks the named files as a starting node does.
pub(super) fn check_start(loaded: &LoadedConfig, output: &Output) -> Result<(), Failure> {
    output.configuration_warnings(&loaded.warnings);
    mqtt::check_files(&loaded.config)?;
    watched_file::check::<AccessFile>(&loaded.config)?;
    watched_file::check::<DeclarationsFile>(&loaded.config)?;
    crate::start::load_admin_tls(&loaded.config)?;
    Ok(())
}

/// Adds the cluster-wide values, if the node is running.
async fn with_cluster_values(loaded: LoadedConfig, client: &AdminClient) -> LoadedConfig {
    let mut values = Vec::from_iter(client.cluster_config().await.unwrap_or_default().values);
    for (_, mask) in values.iter_mut().filter(|(key, _)| is_sealed(key)) {
        // Unlike the mask, this is valid as a secret. It is not shown.
        *mask = mask.replace(REDACTED, "secret");
    }
    loaded.with_valid_overrides(&values).0
}

async fn set(
    client: &AdminClient,
    arguments: &[String],
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    let (pairs, []) = arguments.as_chunks() else {
        let hint = "use `quorate config set KEY VALUE`, such as `mqtt.max_inflight 64`";
        return Err(Failure::usage("each key needs a value", hint));
    };
    let values = pairs
        .iter()
        .map(|[key, value]| (key.clone(), value.clone()));
    let request = ClusterConfig {
        values: values.collect(),
    };
    let send = async |client: &AdminClient| client.set_config(&request).await;
    report(
        &consent.request_disruptive(client, output, send).await?,
        output,
    );
    let mut values = request.values.iter();
    values.try_for_each(|(key, value)| {
        let value = masked(key, value);
        output.line(&one_line(&format!("{key} = {value} for the whole cluster")))
    })
}

fn report(applied: &ConfigApplied, output: &Output) {
    for warning in &applied.warnings {
        output.warning(warning);
    }
    if !applied.unconfirmed.is_empty() {
        output.warning(&format!(
            "these nodes have not confirmed the change, and will apply it when they have caught up \
             or are back in contact: {}",
            applied.unconfirmed.join(", ")
        ));
    }
}

async fn reload(
    client: &AdminClient,
    consent: Consent,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    let send = async |client: &AdminClient| client.reload_config().await;
    let reloaded = consent.request_disruptive(client, output, send).await?;
    if json {
        return output.json(&reloaded);
    }
    for warning in &reloaded.warnings {
        output.warning(warning);
    }
    output.line("configuration reloaded")?;
    let changed = reloaded
        .changed
        .iter()
        .map(|entry| format!("{} = {}", entry.key, entry.value));
    let overridden = reloaded
        .overridden
        .iter()
        .map(|key| format!("{key} is overridden for the whole cluster"));
    let pending = reloaded
        .needs_restart
        .iter()
        .map(|key| format!("{key} needs a restart"));
    changed
        .chain(overridden)
        .chain(pending)
        .try_for_each(|line| output.line(&one_line(&line)))
}

/// Prints the configuration as TOML with dotted keys.
fn show_running(config: NodeConfig, with_origin: bool, output: &Output) -> Result<(), Failure> {
    let mut text = String::new();
    for entry in config.entries {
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::terminal::ColorChoice;

    /// `setup renew` relies on this: a stricter check would let a healthy node's certificate expire.
    #[test]
    fn check_of_a_start_refuses_only_an_access_file_that_a_node_refuses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.toml");
        let rule = "[[rule]]\npermission = 'allow'\naction = 'all'\ntopic = '$stream/log/a'\n";
        fs::write(&path, rule).unwrap();
        let overrides = [format!("auth.file={}", path.display())];
        let loaded = load(None, &overrides, Some(dir.path())).unwrap();
        let output = Output::new(ColorChoice::Never);
        assert!(access_file::check_strictly(&loaded.config).is_err());
        check_start(&loaded, &output).unwrap();

        fs::write(&path, "[[rule]").unwrap();
        assert!(check_start(&loaded, &output).is_err());
    }
}
