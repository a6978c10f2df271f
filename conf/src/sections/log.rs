//! The `[log]` section.

use super::declare::section;
use crate::diagnostics::Problem;
use crate::value::log_filter::LogFilter;
use crate::value::syntax::{keywords, one_of, string, to_problem};

section! {
    /// Diagnostic logging.
    pub struct LogConfig {
        /// Log level: "off", "error", "warn", "info", "debug" or "trace". Add TARGET=LEVEL
        /// directives for individual modules, as in "info,quorate_core=debug".
        #[key(string(log_filter), default = "info", live = true)]
        pub level: LogFilter,

        /// Log format: "text" (human-readable) or "json".
        #[key(one_of(LogFormat::ALL, LogFormat::as_str), default = "text")]
        pub format: LogFormat,
    }
}

keywords! {
    pub enum LogFormat {
        Text = "text",
        Json = "json",
    }
}

fn log_filter(text: &str) -> Result<LogFilter, Problem> {
    LogFilter::new(text).map_err(|error| to_problem(&error).with_hint(error.hint()))
}
