//! Sets up the process-wide `tracing` subscriber, which logs to stderr as text or JSON.

use std::io::{self, IsTerminal};

use quorate_conf::{LogConfig, LogFilter, LogFormat};
use thiserror::Error;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{Layer, fmt, registry, reload};

use crate::terminal::ColorChoice;
use crate::terminal::stderr::Stderr;

#[derive(Debug, Error)]
pub(crate) enum LoggingError {
    #[error("invalid log.level: {0}")]
    Filter(#[from] ParseError),
    #[error("logging is already initialised")]
    AlreadySet(#[from] TryInitError),
}

/// Default levels for verbose dependencies. openraft logs an unreachable peer as an error many
/// times a second, so it is silenced; our own Raft code logs what operators need to know.
const LIBRARY_LEVELS: [(&str, &str); 5] = [
    ("openraft", "off"),
    ("quinn", "warn"),
    ("quinn_proto", "warn"),
    ("rustls", "warn"),
    ("sled", "warn"),
];

/// Changes the level of the installed subscriber.
pub(crate) type SetLevel = Box<dyn Fn(&LogFilter) + Send + Sync>;

/// Installs the global subscriber. Fails if called more than once.
pub(crate) fn init(config: &LogConfig) -> Result<SetLevel, LoggingError> {
    let targets: Targets = directives(&config.level).parse()?;
    let (filter, handle) = reload::Layer::new(targets);
    let output = fmt::layer()
        .with_writer(|| Stderr)
        // Otherwise a failed write to stderr is reported on stderr, which would panic.
        .log_internal_errors(false);
    let palette = ColorChoice::Auto.palette(io::stderr().is_terminal());
    let output = match config.format {
        LogFormat::Text => output.with_ansi(palette.enabled).boxed(),
        LogFormat::Json => output.json().flatten_event(true).boxed(),
    };
    registry().with(output).with(filter).try_init()?;
    Ok(Box::new(move |level| {
        // Every `LogFilter` parses, and a reload fails only once the subscriber is gone.
        if let Ok(targets) = directives(level).parse::<Targets>() {
            let _ = handle.reload(targets);
        }
    }))
}

/// Builds the filter directives. `LIBRARY_LEVELS` apply only when the default level is `info`, and
/// explicit directives override them.
fn directives(level: &LogFilter) -> String {
    let configured = level.as_str();
    let is_info = |directive: &str| directive.eq_ignore_ascii_case("info");
    if !configured.split(',').any(is_info) {
        return configured.to_owned();
    }
    let library_defaults = LIBRARY_LEVELS
        .iter()
        .map(|(library, level)| format!("{library}={level},"));
    // If two directives name the same target, the later one wins.
    library_defaults.chain([configured.to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directives_for(level: &str) -> String {
        directives(&LogFilter::new(level).unwrap())
    }

    #[test]
    fn library_defaults_apply_only_at_info_level() {
        let library_defaults = "openraft=off,quinn=warn,quinn_proto=warn,rustls=warn,sled=warn,";
        for level in ["info", "INFO", "info,openraft=debug"] {
            assert_eq!(directives_for(level), format!("{library_defaults}{level}"));
        }
        for level in ["off", "error", "debug", "quorate_core=info"] {
            assert_eq!(directives_for(level), level);
        }
    }

    #[test]
    fn valid_config_levels_parse_as_filters() {
        for level in [
            "info",
            "OFF",
            "warn,quorate_core::raft::group=trace",
            "quorate-x=debug",
        ] {
            assert!(directives_for(level).parse::<Targets>().is_ok(), "{level}");
        }
    }

    #[test]
    fn second_init_fails() {
        let config = LogConfig {
            level: LogFilter::new("off").unwrap(),
            format: LogFormat::Json,
        };
        assert!(init(&config).is_ok());
        let error = init(&config).err().unwrap();
        assert!(matches!(error, LoggingError::AlreadySet(_)), "{error}");
    }

    #[test]
    fn explicit_directive_overrides_a_library_default() {
        let targets: Targets = directives_for("info,openraft=debug").parse().unwrap();
        assert!(targets.would_enable("openraft::core", &tracing::Level::DEBUG));
        assert!(!targets.would_enable("sled", &tracing::Level::INFO));
    }
}
