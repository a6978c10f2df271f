//! The crate's entry point: merges defaults, file, environment and flags (later ones win) into a
//! validated configuration.
//!
//! A `Layer` holds the settings from one or more of these sources, and the problems found while
//! reading them. An `Origin` says where a value came from.

use std::collections::BTreeSet;

use crate::checks::{check_node, secret_file_warnings};
use crate::client_checks::{check_clients, client_warnings};
use crate::config::Config;
use crate::layers::{defaults, defaults_for, environment, file, flags};
use crate::loaded::LoadedConfig;
use crate::merged::MergedLayers;
use crate::origin::Origin;
use crate::problem::ConfigError;
use crate::reader::Reader;
use crate::setting::Layer;
use crate::sources::Sources;

/// The listener that exists even if no source mentions it.
const DEFAULT_LISTENER: &str = "listeners.tcp.default";

/// Reads, merges and validates the configuration. The error lists every problem found.
pub fn load(sources: &Sources) -> Result<LoadedConfig, ConfigError> {
    let mut layers = defaults();
    let mut file_problem = None;
    match sources.file.as_deref().map(file) {
        Some(Ok(layer)) => layers.append(layer),
        Some(Err(problem)) => file_problem = Some(problem),
        None => {}
    }
    layers.append(environment(&sources.env));
    layers.append(flags(&sources.overrides));
    match file_problem {
        None => merge_and_validate(layers),
        // Without the file, validating values would give misleading results. Unknown keys in the
        // other layers are still reported.
        Some(problem) => {
            layers.problems.insert(0, problem);
            Err(ConfigError::new(layers.problems))
        }
    }
}

fn merge_and_validate(layers: Layer) -> Result<LoadedConfig, ConfigError> {
    // Listeners have user-chosen section names, so their defaults can be added only now. They go
    // first, to have the lowest precedence.
    let sections: BTreeSet<&str> = layers.named_sections.keys().map(String::as_str).collect();
    let listener_defaults = defaults_for(sections.into_iter().chain([DEFAULT_LISTENER]));
    let settings = listener_defaults
        .settings
        .into_iter()
        .chain(layers.settings);
    let merged = MergedLayers::new(settings, layers.named_sections);
    let mut problems = layers.problems;
    // The reader parses the merged values into a `Config`, collecting problems as it goes.
    let mut reader = Reader::new(&merged);
    let config = reader.config();
    problems.extend(reader.problems);
    let mut warnings = layers.warnings;
    warnings.extend(reader.warnings);
    let mut origins = merged.origins().clone();
    // The remaining checks need a complete `Config`, which the reader may have failed to build.
    if let Some(config) = &config {
        for (key, origin) in derived_origins(config) {
            if !origins.contains(&key) {
                origins.insert(key, origin);
            }
        }
        problems.extend(check_node(config, &origins));
        problems.extend(check_clients(config, &origins));
        warnings.extend(secret_file_warnings(config));
        warnings.extend(client_warnings(config, &origins));
    }
    match config {
        Some(config) if problems.is_empty() => Ok(LoadedConfig {
            config,
            warnings,
            origins,
        }),
        _ => Err(ConfigError::new(problems)),
    }
}

/// Lists the keys whose default is derived from other keys, each with the origin to report when it
/// is not set explicitly. `NAME_AND_BIND` stands for `node.name` and `transport.bind`.
fn derived_origins(config: &Config) -> Vec<(String, Origin)> {
    let mut origins = vec![
        ("transport.advertise".to_owned(), Origin::NAME_AND_BIND),
        (
            "mqtt.session_expiry_v3".to_owned(),
            Origin::derived_from("mqtt.session_expiry_max"),
        ),
    ];
    for listener in &config.listeners.enabled {
        let section = listener.id.section();
        if listener.websocket().is_some() {
            let origin = Origin::derived_from("mqtt.max_packet_size");
            origins.push((format!("{section}.max_message_size"), origin));
        }
        let client_ca = listener.tls().and_then(|tls| tls.client_certificates.ca());
        if client_ca.is_some() {
            let origin = Origin::derived_from(&format!("{section}.client_ca"));
            origins.push((format!("{section}.verify"), origin));
        }
    }
    origins
}
